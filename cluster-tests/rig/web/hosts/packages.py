"""The hosts of package managers."""

import base64
import hashlib
import secrets

from ..messages import MIN_GZIP_BYTES, Host, Request, Response, static, to_json
from ..samples import payload, sha256
from . import archives

IMMUTABLE = {"Cache-Control": "public, max-age=31536000, immutable"}


def behind_cloudflare(host: Host) -> Host:
    """Adds Cloudflare's cookie against bots for each client that does not return it (conda/conda#13475 has a capture)."""

    def answer(request: Request) -> Response:
        response = host(request)
        if "__cf_bm=" not in request.header("cookie"):
            attributes = f"path=/; domain=.{request.host.partition('.')[2]}; HttpOnly; Secure; SameSite=None"
            response.headers["Set-Cookie"] = f"__cf_bm={secrets.token_hex(8)}; {attributes}"
        return response

    return answer


def json_index(value: object, media_type: str) -> Response:
    """Returns an index as a CDN does. It is padded, so that it comes with gzip as a real one would."""
    headers = {"Content-Type": media_type, "Cache-Control": "public, max-age=600", "Vary": "Accept-Encoding, Accept"}
    return static(to_json(value).ljust(MIN_GZIP_BYTES), headers, compresses=True)


def pypi(request: Request) -> Response:
    """The index is JSON (PEP 691). A second host has the wheels, and their metadata as separate files (PEP 658)."""
    sample, name = request.sample, f"{request.sample}-1.0.0-py3-none-any.whl"
    if request.path != f"/simple/{sample}/":
        return Response(404)
    file = {
        "filename": name,
        "url": f"https://files.pythonhosted.org/packages/{name}",
        "hashes": {"sha256": sha256(archives.wheel(sample))},
        "core-metadata": {"sha256": sha256(archives.wheel_metadata(sample))},
    }
    return json_index({"meta": {"api-version": "1.0"}, "name": sample, "files": [file]}, "application/vnd.pypi.simple.v1+json")


def pypi_files(request: Request) -> Response:
    build = archives.wheel_metadata if request.path.endswith(".metadata") else archives.wheel
    return static(build(request.sample), IMMUTABLE)


def own_python_index(request: Request) -> Response:
    """The index is HTML, and its relative link leaves the folder `simple`."""
    name = f"{request.sample}-1.0.0-py3-none-any.whl"
    if request.path == f"/simple/{request.sample}/":
        page = f'<a href="../../{name}">{name}</a>'.encode()
        return static(page.ljust(MIN_GZIP_BYTES), {"Content-Type": "text/html"}, compresses=True)
    return static(archives.wheel(request.sample) if request.path == f"/{name}" else None)


def npm(request: Request) -> Response:
    name, package = f"@team/{request.sample}", archives.npm_package(request.sample)
    tarball = f"/{name}/-/{request.sample}-1.0.0.tgz"
    # `npm install` ends with a POST, which asks for security advisories.
    if request.method == "POST":
        return Response(200, b"{}", {"Content-Type": "application/json"})
    if request.path != f"/{name}":
        return static(package if request.path == tarball else None, IMMUTABLE)
    integrity = "sha512-" + base64.b64encode(hashlib.sha512(package).digest()).decode()
    version = {"name": name, "version": "1.0.0", "dist": {"tarball": f"https://{request.host}{tarball}", "integrity": integrity}}
    # pnpm and Yarn hold back versions that are new.
    times = {"1.0.0": "2024-01-01T00:00:00.000Z"}
    return json_index({"name": name, "dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": version}, "time": times}, "application/json")


def own_npm_registry(request: Request) -> Response:
    """Its packuments have neither a validator nor a media type."""
    response = npm(request)
    return response if request.path.endswith(".tgz") else Response(response.status, response.body)


def crates_index(request: Request) -> Response:
    sample = request.sample
    entry = {"name": sample, "vers": "1.0.0", "deps": [], "cksum": sha256(archives.crate(sample)), "features": {}, "yanked": False}
    config = {"dl": "https://static.crates.io/crates", "api": "https://crates.io"}
    files = {"/config.json": to_json(config), f"/sa/mp/{sample}": to_json(entry)}
    return static(files.get(request.path), {"Cache-Control": "public,max-age=600"})


def go_proxy(request: Request) -> Response:
    """Redirects the archive of a module to a signed URL. It answers 404 below `/sumdb/`, so go turns to the checksum database itself."""
    module = f"team.example/{request.sample}"
    suffix = request.path.removeprefix(f"/{module}/@v/v1.0.0")
    if suffix == ".zip":
        return Response(302, b"", {"Location": f"https://storage.googleapis.com/{request.sample}.zip?Signature={secrets.token_hex(6)}"})
    return static({".info": to_json({"Version": "v1.0.0"}), ".mod": f"module {module}\n".encode()}.get(suffix))


def maven_central(request: Request) -> Response:
    """Has an empty jar for each artifact that is no sample, because Maven adds plexus-utils to an extension."""
    if not request.path.startswith("/maven2/"):
        return Response(404)
    *group, artifact, version, name = request.path.split("/")[2:]
    if ".pom" in name:
        coordinates = f"<groupId>{'.'.join(group)}</groupId><artifactId>{artifact}</artifactId><version>{version}</version>"
        body = f"<project><modelVersion>4.0.0</modelVersion>{coordinates}</project>".encode()
    else:
        body = archives.jar(request.sample) if request.sample else archives.zipped({})
    return static(hashlib.sha1(body).hexdigest().encode() if name.endswith(".sha1") else body)


def debian(request: Request) -> Response:
    """Each sample is a flat archive without a signature. So apt gets 404 for `InRelease`, and needs the same answer in an outage."""
    sample, package = request.sample, payload(request.sample)
    index = f"Package: {sample}\nVersion: 1\nArchitecture: all\nFilename: 1.deb\nSize: {len(package)}\nSHA256: {sha256(package)}\n"
    release = f"Date: Mon, 01 Jan 2024 00:00:00 UTC\nSHA256:\n {sha256(index.encode())} {len(index)} Packages\n"
    return static({"Release": release.encode(), "Packages": index.encode(), "1.deb": package}.get(request.path.rpartition("/")[2]))


def charts(request: Request) -> Response:
    """Each sample is a repository, whose index has an absolute link."""
    sample, chart = request.sample, archives.chart(request.sample)
    path = f"/{sample}/{sample}-1.0.0.tgz"
    facts = "".join(f"    {key}: {value}\n" for key, value in archives.chart_facts(sample).items())
    index = f"apiVersion: v1\nentries:\n  {sample}:\n  - urls:\n    - https://{request.host}{path}\n{facts}"
    return static({f"/{sample}/index.yaml": index.encode(), path: chart}.get(request.path))


def anaconda(request: Request) -> Response:
    """Each sample is a channel."""
    sample, package = request.sample, archives.conda_package(request.sample)
    name = f"{sample}-1.0.0-0.tar.bz2"
    if not request.path.endswith("/repodata.json"):
        return static(package if request.path == f"/{sample}/noarch/{name}" else None)
    subdir, entry = request.path.split("/")[2], archives.conda_facts(sample) | {"sha256": sha256(package), "size": len(package)}
    return json_index({"info": {"subdir": subdir}, "packages": {name: entry} if subdir == "noarch" else {}}, "application/json")


HOSTS: dict[str, Host] = {
    "pypi.org": pypi,
    "files.pythonhosted.org": pypi_files,
    "python.corp.example": own_python_index,
    "registry.npmjs.org": behind_cloudflare(npm),
    "registry.yarnpkg.com": behind_cloudflare(npm),
    "npm.corp.example": own_npm_registry,
    "index.crates.io": crates_index,
    "static.crates.io": lambda request: static(archives.crate(request.sample), IMMUTABLE),
    "proxy.golang.org": go_proxy,
    "storage.googleapis.com": lambda request: static(archives.go_module(request.sample)),
    "repo.maven.apache.org": maven_central,
    "deb.debian.org": debian,
    "charts.example": charts,
    "conda.anaconda.org": behind_cloudflare(anaconda),
}
