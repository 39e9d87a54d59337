"""The origin: one nginx behind the link, which serves all public hosts and counts their requests."""

import contextlib

from ..rig import nginx
from ..rig.link import FAR_HTTP1, FAR_HTTP2, Link
from ..rig.sandbox import Sandbox
from .job import Host, Job, Site


def address_of(host: Host) -> str:
    return FAR_HTTP2 if host.has_http2 else FAR_HTTP1


class Origin:
    def __init__(self, sandbox: Sandbox, link: Link, jobs: list[Job]) -> None:
        self.sandbox, self.link, self.site = sandbox, link, Site(sandbox)
        self.hosts = [host for job in jobs for host in job.hosts]
        self.counted = 0
        for job in jobs:
            job.publish(self.site)

    def running(self) -> contextlib.AbstractContextManager[None]:
        directives = """
            log_format short '$msec $connection $host "$request" $http_range $status $body_bytes_sent';
            access_log requests short;
            types {} default_type application/octet-stream;
            server { listen 80 default_server; return 404; }
        """
        return nginx.running(self.sandbox, self.site, directives + "".join(map(self._server, self.hosts)), self.link.far)

    def new_requests(self) -> list[str]:
        """Returns the host name of each request that has ended since the last call."""
        lines = self.site.read("requests").splitlines()[self.counted :]
        self.counted += len(lines)
        return [line.split()[2] for line in lines]

    def _server(self, host: Host) -> str:
        listen = "80" if host.scheme == "http" else f"{address_of(host)}:443 ssl {'http2' if host.has_http2 else ''}"
        return f"server {{ listen {listen}; server_name {host.name}; root {host.name}; {self.site.directives.get(host, '')} }}\n"
