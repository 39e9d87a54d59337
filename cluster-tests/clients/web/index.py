"""Adds the tag 2 to the OCI layout of image.py: index.py FOLDER. It is an index that lists the image for linux/riscv64."""

import hashlib
import json
import pathlib
import sys

FOLDER = pathlib.Path(sys.argv[1])
KIND = "application/vnd.oci.image.index.v1+json"

layout = json.loads((FOLDER / "index.json").read_text())
image = layout["manifests"][0] | {"annotations": {}, "platform": {"os": "linux", "architecture": "riscv64"}}
index = json.dumps({"schemaVersion": 2, "mediaType": KIND, "manifests": [image]}).encode()
digest = hashlib.sha256(index).hexdigest()
(FOLDER / "blobs/sha256" / digest).write_bytes(index)
tag = {"org.opencontainers.image.ref.name": "2"}
layout["manifests"].append({"mediaType": KIND, "digest": f"sha256:{digest}", "size": len(index), "annotations": tag})
(FOLDER / "index.json").write_text(json.dumps(layout))
