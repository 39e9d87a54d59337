"""nginx as the cache to compare with. It has a virtual server for each public host, and points links and redirects at those."""

import contextlib
import shutil

from ..rig import nginx
from ..rig.sandbox import Sandbox, Shell
from .job import Host, Job

# The key has no query, because the signature in a CDN's URL changes with each redirect.
COMMON = """
    access_log off;
    proxy_cache_path cache keys_zone=cache:10m inactive=7d use_temp_path=off;
    proxy_cache cache; proxy_cache_key $host$uri$slice_range; proxy_cache_lock on; proxy_cache_revalidate on;
    proxy_ignore_headers Set-Cookie; proxy_hide_header Set-Cookie;
    proxy_http_version 1.1; proxy_buffer_size 64k; proxy_buffers 16 256k;
    proxy_ssl_protocols TLSv1.3; proxy_ssl_server_name on; proxy_ssl_verify on;
    sub_filter_types application/json application/vnd.pypi.simple.v1+json; sub_filter_once off;
    server { listen 127.0.0.1:80 default_server; return 404; }
"""
# A cached redirect outlasts its signature. It still works as long as nginx has its target, whose key has no signature.
IMMUTABLE = "proxy_ignore_headers Set-Cookie Cache-Control; proxy_cache_valid 200 206 302 307 7d;"


def mirror_name(host: Host) -> str:
    return f"{host.name}.nginx.example"


class Proxy(Shell):
    def __init__(self, sandbox: Sandbox, jobs: list[Job]) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.sandbox, self.jobs = sandbox, jobs

    def url(self, host: Host) -> str:
        return f"{'https' if host.needs_http2 else 'http'}://{mirror_name(host)}"

    def running(self) -> contextlib.AbstractContextManager[None]:
        """Runs nginx. Its cache outlasts the block."""
        servers = "".join(self._server(job, host) for job in self.jobs for host in job.hosts)
        return nginx.running(self.sandbox, self, f"{COMMON} proxy_ssl_trusted_certificate {self.sandbox.ca};\n{servers}")

    def delete_cache(self) -> None:
        shutil.rmtree(self.home / "cache", ignore_errors=True)

    def _server(self, job: Job, host: Host) -> str:
        forward = f"proxy_pass {host.url};"
        lines = [
            f"listen 127.0.0.1:{'443 ssl http2' if host.needs_http2 else 80}; server_name {mirror_name(host)};",
            "proxy_set_header Connection '';",
            *(f"proxy_redirect {other.url}/ {self.url(other)}/;" for other in job.hosts),
            nginx.location("/", forward),
        ]
        if host.immutable_paths:
            lines.append(nginx.location(f"~ '{host.immutable_paths}'", forward, IMMUTABLE))
        if host.has_links:
            lines += ["proxy_set_header Accept-Encoding '';", *(f"sub_filter {other.url} {self.url(other)};" for other in job.hosts)]
            # With sendfile, each piece between two links would cost system calls of its own.
            lines.append("sendfile off; output_buffers 2 256k;")
        if host.has_gzip:
            # The node also uses its fastest level.
            lines.append("gzip on; gzip_types application/json; gzip_comp_level 1;")
        if host.is_sliced:
            lines.append("slice 1m; proxy_set_header Range $slice_range;")
        upstream = f"upstream {host.name} {{ server {host.name}:{443 if host.scheme == 'https' else 80}; keepalive 128; }}"
        return "\n".join([upstream, "server {", *lines, "}\n"])
