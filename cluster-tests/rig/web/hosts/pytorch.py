"""The Python indexes of PyTorch and NVIDIA. Their pages and many of their wheels are `no-store` (astral-sh/uv#15481, astral-sh/uv#17164)."""

from ..messages import Host, Request, Response, static
from ..samples import sha256
from . import archives

NO_STORE = {"Cache-Control": "no-cache, no-store"}
# The folders to which PyTorch's pages link (pytorch/ci-infra#660). The end of a sample's name chooses one.
FOLDERS = {
    "r2": "https://download-r2.pytorch.org/whl/cu130/",
    "nvidia": "https://pypi.nvidia.com/cuda/",
    "pypi": "https://files.pythonhosted.org/packages/",
    "parent": "/whl/",
}


def page(sample: str, folder: str) -> Response:
    name = f"{sample}-1.0.0-py3-none-any.whl"
    link = f'<a href="{folder}{name}#sha256={sha256(archives.wheel(sample))}">{name}</a>'
    return static(link.encode(), NO_STORE | {"Content-Type": "text/html"})


def wheel(request: Request) -> Response:
    if not request.path.endswith(".whl"):
        return Response(404)
    return static(archives.wheel(request.sample), NO_STORE)


def pytorch(request: Request) -> Response:
    if request.path == f"/whl/cu130/{request.sample}/":
        for end, folder in FOLDERS.items():
            if request.sample.endswith(end):
                return page(request.sample, folder)
    return wheel(request)


def nvidia(request: Request) -> Response:
    """The index is the root of the host, and its links are relative."""
    if request.path == f"/{request.sample}/":
        return page(request.sample, "")
    return wheel(request)


HOSTS: dict[str, Host] = {"download.pytorch.org": pytorch, "download-r2.pytorch.org": wheel, "pypi.nvidia.com": nvidia}
