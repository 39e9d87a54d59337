"""Packages in the formats of the package managers. Each has the version 1.0.0, and its payload as the file `data`."""

import bz2
import functools
import gzip
import io
import tarfile
import zipfile

from ..messages import to_json
from ..samples import payload


def tar(files: dict[str, bytes]) -> bytes:
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


def tar_gz(folder: str, files: dict[str, bytes]) -> bytes:
    return gzip.compress(tar({f"{folder}/{name}": data for name, data in files.items()}), 0, mtime=0)


def zipped(files: dict[str, bytes]) -> bytes:
    with zipfile.ZipFile(packed := io.BytesIO(), "w") as archive:
        for name, data in files.items():
            archive.writestr(zipfile.ZipInfo(name), data)
    return packed.getvalue()


def wheel_metadata(sample: str) -> bytes:
    return f"Metadata-Version: 2.1\nName: {sample}\nVersion: 1.0.0\n".encode()


def wheel(sample: str) -> bytes:
    facts = {"METADATA": wheel_metadata(sample), "WHEEL": b"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n", "RECORD": b""}
    return zipped({f"{sample}/data": payload(sample)} | {f"{sample}-1.0.0.dist-info/{name}": text for name, text in facts.items()})


def npm_package(sample: str) -> bytes:
    return tar_gz("package", {"package.json": to_json({"name": f"@team/{sample}", "version": "1.0.0"}), "data": payload(sample)})


def crate(sample: str) -> bytes:
    manifest = f'[package]\nname = "{sample}"\nversion = "1.0.0"\n'.encode()
    return tar_gz(f"{sample}-1.0.0", {"Cargo.toml": manifest, "src/lib.rs": b"", "data": payload(sample)})


def go_module(sample: str) -> bytes:
    return zipped({f"team.example/{sample}@v1.0.0/data": payload(sample)})


def jar(sample: str) -> bytes:
    return zipped({"data": payload(sample)})


def chart_facts(sample: str) -> dict[str, object]:
    return {"apiVersion": "v2", "name": sample, "version": "1.0.0"}


def chart(sample: str) -> bytes:
    return tar_gz(sample, {"Chart.yaml": to_json(chart_facts(sample)), "data": payload(sample)})


def conda_facts(sample: str) -> dict[str, object]:
    return {"name": sample, "version": "1.0.0", "build": "0", "build_number": 0, "depends": [], "noarch": "generic", "subdir": "noarch"}


@functools.cache
def conda_package(sample: str) -> bytes:
    return bz2.compress(tar({"info/index.json": to_json(conda_facts(sample)), "info/files": b"data\n", "data": payload(sample)}))
