"""An index like PyPI, for pip and uv. A second host has the wheels, and their metadata as separate files (PEP 658)."""

from ...rig.nginx import header
from ...rig.web.hosts.archives import wheel_metadata, zipped
from ...rig.web.messages import to_json
from ...rig.web.samples import sha256
from ..job import Host, Job, Site, payloads


class InstallWheels(Job):
    """A job that installs `count` wheels from the host `index`, which links to the host `files`."""

    def __init__(self, index: Host, files: Host, count: int, size_kb: int) -> None:
        self.workload = f"{count} wheels of {size_kb} KB"
        self.hosts = (index, files)
        self.node_keys = f"kind = 'packages'\nlinks = ['{files.url}']"
        self.count = count
        self.size_kb = size_kb

    def publish(self, site: Site) -> None:
        index, files = self.hosts
        self.payloads = payloads(self.count, self.size_kb * 1000)
        publish_wheels(site, index, files, self.payloads)


def publish_wheels(site: Site, index: Host, files: Host, contents: dict[str, bytes]) -> None:
    """Publishes a page and a wheel for each payload."""
    for name, data in contents.items():
        file, metadata = f"{name}-1.0.0-py3-none-any.whl", wheel_metadata(name)
        facts = {"METADATA": metadata, "WHEEL": b"Wheel-Version: 1.0\nRoot-Is-Purelib: true\n", "RECORD": b""}
        wheel = zipped({f"{name}/data": data} | {f"{name}-1.0.0.dist-info/{key}": text for key, text in facts.items()})
        digest = sha256(wheel)
        path = f"/packages/{digest[:2]}/{digest[2:4]}/{digest[4:]}/{file}"
        entry = {"filename": file, "url": files.url + path, "hashes": {"sha256": digest}, "core-metadata": {"sha256": sha256(metadata)}}
        site.add(index, f"/simple/{name}/index", to_json({"meta": {"api-version": "1.0"}, "name": name, "files": [entry]}))
        site.add(files, path, wheel)
        site.add(files, f"{path}.metadata", metadata)
    site.configure(index, "index index; default_type application/vnd.pypi.simple.v1+json;")
    site.configure(index, header("Cache-Control", "max-age=600, public"), header("Vary", "Accept-Encoding, Accept"))
    site.configure(files, header("Cache-Control", "max-age=365000000, immutable, public"))
