"""`pip install` from PyPI. A second host has the wheels, and their metadata as separate files (PEP 658)."""

from urllib.parse import urlsplit

from hosts.archives import wheel_metadata, zipped
from job import PYTHON_PACKAGES, Client, Host, Job, Site, payloads
from messages import to_json
from nginx import header
from samples import sha256

INDEX, FILES = Host("pypi.org", has_links=True), Host("files.pythonhosted.org")
COUNT, SIZE_KB = 8, 200


class Pip(Job):
    name, workload = "pip", f"{COUNT} wheels of {SIZE_KB} KB"
    hosts = (INDEX, FILES)
    node_keys = f"kind = 'packages'\nlinks = ['{FILES.url}']"

    def publish(self, site: Site) -> None:
        self.payloads = payloads(COUNT, SIZE_KB * 1000)
        for name, data in self.payloads.items():
            file, metadata = f"{name}-1.0.0-py3-none-any.whl", wheel_metadata(name)
            facts = {"METADATA": metadata, "WHEEL": b"Wheel-Version: 1.0\nRoot-Is-Purelib: true\n", "RECORD": b""}
            wheel = zipped({f"{name}/data": data} | {f"{name}-1.0.0.dist-info/{key}": text for key, text in facts.items()})
            digest = sha256(wheel)
            path = f"/packages/{digest[:2]}/{digest[2:4]}/{digest[4:]}/{file}"
            entry = {"filename": file, "url": FILES.url + path, "hashes": {"sha256": digest}, "core-metadata": {"sha256": sha256(metadata)}}
            site.add(INDEX, f"/simple/{name}/index", to_json({"meta": {"api-version": "1.0"}, "name": name, "files": [entry]}))
            site.add(FILES, path, wheel)
            site.add(FILES, f"{path}.metadata", metadata)
        site.configure(INDEX, "index index; default_type application/vnd.pypi.simple.v1+json;")
        site.configure(INDEX, header("Cache-Control", "max-age=600, public"), header("Vary", "Accept-Encoding, Accept"))
        site.configure(FILES, header("Cache-Control", "max-age=365000000, immutable, public"))

    def run(self, client: Client) -> None:
        options = f"--disable-pip-version-check --retries 0 --target site --index-url {client.url}/simple"
        if client.url.startswith("http:"):
            options += f" --trusted-host {urlsplit(client.url).hostname}"
        client.timed(f"PYTHONPATH='{PYTHON_PACKAGES}' PIP_CONFIG_FILE=/dev/null python3 -m pip install {options} {' '.join(self.payloads)}")
        client.expect_files("site/{}/data", self.payloads)
