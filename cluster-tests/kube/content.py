"""Images and models at the origins, and the bytes that the origins have sent of them."""

import hashlib
import io
import itertools
import json
import os
import tarfile
import urllib.request
from dataclasses import dataclass
from pathlib import Path

from ..rig.expectations import expect
from .commands import run

# The registry behind all names in files/nginx.conf.
REGISTRY = "127.0.0.1:5000"
OCI = "application/vnd.oci.image."
USER, PASSWORD = "puller", "secret"
LAYERS = 3
LAYER_BYTES = 4 << 20
# Pooled disks split a file into segments of 16 MiB, so this model has three.
MODEL_BYTES = 48 << 20
MAX_COPIES = 1.2


@dataclass(frozen=True)
class Sample:
    """An image and a model with random bytes, so that no cache has them yet."""

    name: str
    layers: list[str]
    model_sha256: str

    @property
    def model_path(self) -> str:
        return f"/team/{self.name}/resolve/main/model.safetensors"


def send(method: str, url: str, data: bytes = b"", kind: str = "application/octet-stream") -> str:
    """Sends a request to the registry, and returns the response's Location."""
    with urllib.request.urlopen(urllib.request.Request(url, data, {"Content-Type": kind}, method=method)) as response:
        return str(response.headers["Location"])


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def layer(name: str, data: bytes) -> bytes:
    entry, archive = tarfile.TarInfo(name), io.BytesIO()
    entry.size, entry.mode = len(data), 0o755
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(entry, io.BytesIO(data))
    return archive.getvalue()


def push(name: str, layers: list[bytes], tag: str = "1") -> None:
    """Pushes an image with busybox and further layers."""
    base = f"http://{REGISTRY}/v2/{name}"

    def blob(data: bytes, kind: str) -> dict[str, object]:
        send("PUT", send("POST", f"{base}/blobs/uploads/") + f"&digest={digest(data)}", data)
        return {"mediaType": OCI + kind, "digest": digest(data), "size": len(data)}

    layers = [layer("bin/busybox", Path("/bin/busybox").read_bytes()), layer("bin/true", b"#!/bin/busybox sh\n"), *layers]
    config = {
        "architecture": run("dpkg", "--print-architecture").strip(),
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": ["busybox", "sleep", "86400"]},
        "rootfs": {"type": "layers", "diff_ids": list(map(digest, layers))},
    }
    manifest = {
        "schemaVersion": 2,
        "mediaType": OCI + "manifest.v1+json",
        "config": blob(json.dumps(config).encode(), "config.v1+json"),
        "layers": [blob(data, "layer.v1.tar") for data in layers],
    }
    send("PUT", f"{base}/manifests/{tag}", json.dumps(manifest).encode(), OCI + "manifest.v1+json")


class Origins:
    def __init__(self, folder: Path, image: Path) -> None:
        """Pushes the images that Kubernetes and the chart need. The chart's own image gets the tags 1 and 2."""
        self.folder = folder
        self.numbers = itertools.count(1)
        (folder / "passwords").write_text(f"{USER}:{{PLAIN}}{PASSWORD}\n")
        push("pause", [])
        push("e2e-test-images/busybox", [], "1.36.1-1")
        for tag in 1, 2:
            run("skopeo", "copy", "--dest-tls-verify=false", f"oci-archive:{image}", f"docker://{REGISTRY}/smartswitch:{tag}")

    def sample(self, is_slow: bool = False) -> Sample:
        """Publishes a new sample. A slow one takes eight seconds to pull, and its model is empty."""
        layers = [layer(f"data{number}", os.urandom(LAYER_BYTES)) for number in range(LAYERS)]
        model = os.urandom(0 if is_slow else MODEL_BYTES)
        sample = Sample(
            f"{'slow' if is_slow else 'app'}-{next(self.numbers)}", list(map(digest, layers)), hashlib.sha256(model).hexdigest()
        )
        push(sample.name, layers)
        file = self.folder / f"hub{sample.model_path}"
        file.parent.mkdir(parents=True)
        file.write_bytes(model)
        return sample

    def sent(self, *endings: str) -> int:
        """Returns the bytes of all responses whose paths have one of these endings."""
        rows = map(str.split, (self.folder / "origins.log").read_text().splitlines())
        return sum(int(size) for _, path, size, *_ in rows if path.endswith(endings))

    def expect_one_image(self, sample: Sample) -> None:
        copies = self.sent(*sample.layers) / (LAYERS * LAYER_BYTES)
        expect(1 <= copies <= MAX_COPIES, f"the registry sent {copies:.2f} copies")

    def expect_one_copy(self, sample: Sample, label: str) -> None:
        copies = self.sent(*sample.layers) / (LAYERS * LAYER_BYTES), self.sent(sample.model_path) / MODEL_BYTES
        text = f"{label}: the origins sent {copies[0]:.2f} copies of the image, and {copies[1]:.2f} of the model"
        expect(all(1 <= count <= MAX_COPIES for count in copies), text)
        print(f"     {text}")
