"""Reads a file of a model as its users do: hub.py file|snapshot MODEL FILE. Prints the file's digest and length.

HF_ENDPOINT names the hub. `snapshot` lists the model and downloads all its files."""

import hashlib
import pathlib
import sys
import tempfile

from huggingface_hub import hf_hub_download, snapshot_download

way, model, file = sys.argv[1:]
with tempfile.TemporaryDirectory() as cache:
    if way == "snapshot":
        path = pathlib.Path(snapshot_download(model, cache_dir=cache), file)
    else:
        path = pathlib.Path(hf_hub_download(model, file, cache_dir=cache))
    data = path.read_bytes()
    print(hashlib.sha256(data).hexdigest(), len(data))
