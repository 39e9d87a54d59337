"""Runs nginx with the settings that the origin and the cache have in common."""

import contextlib

from .sandbox import Sandbox, Shell


def running(sandbox: Sandbox, shell: Shell, directives: str, prefix: str = "", workers: int = 1) -> contextlib.AbstractContextManager[None]:
    """Runs nginx in the shell's home, with `directives` in its `http` block, and with `prefix` before its command.

    Workers do not share their idle connections to an upstream, so a single worker needs the fewest handshakes.
    """
    folders = " ".join(f"{kind}_temp_path {kind};" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    configuration = f"""
        daemon off; user root; pid pid; error_log stderr notice;
        worker_processes {workers}; worker_rlimit_nofile 16384;
        events {{ worker_connections 4096; }}
        http {{
            {folders}
            sendfile on; keepalive_requests 100000; server_names_hash_bucket_size 128;
            ssl_certificate {sandbox.certificate}; ssl_certificate_key {sandbox.key}; ssl_protocols TLSv1.2 TLSv1.3;
            {directives}
        }}
    """
    shell.write("nginx.conf", configuration)
    return shell.serve(["sh", "-c", f'exec {prefix} nginx -e stderr -p "$HOME" -c nginx.conf'], ready="start worker process ")


def header(name: str, value: object) -> str:
    return f"add_header {name} '{value}';"


def location(match: str, *directives: str) -> str:
    return f"location {match} {{ {' '.join(directives)} }}"


def etag(tag: str) -> str:
    """Returns directives for an ETag other than nginx's own, which has the file's time and length."""
    return f"etag off; if ($http_if_none_match ~ {tag}) {{ return 304; }} " + header("ETag", f'"{tag}"')
