"""`apt-get update` and the download of packages from Debian's archive, over plain HTTP with pipelining."""

from ...rig.nginx import header, location
from ...rig.web.samples import sha256
from ..job import Client, Host, Job, Site, payloads

ARCHIVE = Host("deb.debian.org", scheme="http", has_http2=False)
COUNT, SIZE_KB = 30, 100
INDEX = "main/binary-amd64/Packages"


class Apt(Job):
    name, workload = "apt", f"{COUNT} packages of {SIZE_KB} KB"
    hosts = (ARCHIVE,)
    node_keys = "kind = 'packages'"

    def publish(self, site: Site) -> None:
        self.payloads, index = payloads(COUNT, SIZE_KB * 1000), b""
        for name, data in self.payloads.items():
            path = f"pool/main/p/{name}/{name}_1_all.deb"
            site.add(ARCHIVE, f"/debian/{path}", data)
            entry = f"Package: {name}\nVersion: 1\nArchitecture: all\nFilename: {path}\nSize: {len(data)}\nSHA256: {sha256(data)}\n\n"
            index += entry.encode()
        release = "Suite: stable\nDate: Tue, 14 Nov 2023 00:00:00 UTC\nArchitectures: amd64\nComponents: main\n"
        site.add(ARCHIVE, "/debian/dists/stable/Release", f"{release}SHA256:\n {sha256(index)} {len(index)} {INDEX}\n".encode())
        site.add(ARCHIVE, f"/debian/dists/stable/{INDEX}", index)
        site.configure(
            ARCHIVE,
            location("/debian/dists/", header("Cache-Control", "public, max-age=120")),
            location("/debian/pool/", header("Cache-Control", "public, max-age=2592000")),
        )

    def run(self, client: Client) -> None:
        # With a root folder of its own, apt reads none of the real machine's sources and settings.
        settings = 'APT { Architecture "amd64"; Sandbox::User "root"; }; Acquire { Retries "0"; EnableSrvRecords "false"; };'
        client.write("apt.conf", f'Dir "{client.home}";\n{settings}')
        # The archive is unsigned, so each update also gets 404 for `InRelease` and `Release.gpg`.
        client.write("etc/apt/sources.list", f"deb [trusted=yes] {client.url}/debian stable main")
        client.run("mkdir -p var/lib/apt/lists var/cache/apt etc/apt/preferences.d etc/apt/apt.conf.d")
        client.timed("export APT_CONFIG=apt.conf", "apt-get update --error-on=any", f"apt-get download {' '.join(self.payloads)}")
        client.expect_files("{}_1_all.deb", self.payloads)
