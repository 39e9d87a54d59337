"""Makes an image with one layer of random bytes: image.py FOLDER. The folder then is an OCI layout with the tag 1."""

import hashlib
import io
import json
import os
import pathlib
import sys
import tarfile

FOLDER = pathlib.Path(sys.argv[1])
KIND = "application/vnd.oci.image."
SIZE = 8_000_000


def blob(kind, data):
    digest = hashlib.sha256(data).hexdigest()
    (FOLDER / "blobs/sha256" / digest).write_bytes(data)
    return {"mediaType": KIND + kind, "digest": f"sha256:{digest}", "size": len(data)}


(FOLDER / "blobs/sha256").mkdir(parents=True)
archive = io.BytesIO()
with tarfile.open(fileobj=archive, mode="w") as tar:
    file = tarfile.TarInfo("data")
    file.size = SIZE
    tar.addfile(file, io.BytesIO(os.urandom(SIZE)))
layer = blob("layer.v1.tar", archive.getvalue())
system = {"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}}
config = blob("config.v1+json", json.dumps(system).encode())
manifest = {"schemaVersion": 2, "mediaType": KIND + "manifest.v1+json", "config": config, "layers": [layer]}
listed = blob("manifest.v1+json", json.dumps(manifest).encode())
listed["annotations"] = {"org.opencontainers.image.ref.name": "1"}
(FOLDER / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [listed]}))
(FOLDER / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
