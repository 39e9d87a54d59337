"""The table. A new preset needs a row here, a mock in rig/web/hosts, and a function in rig/web/clients."""

from dataclasses import dataclass, field

from ...rig.web.clients import Client, files, images, models, packages
from ...rig.web.clients.models import HuggingfaceHub
from ...rig.web.hosts.files import ACCESS_KEY
from ...rig.web.hosts.hub import TOKEN
from ...rig.web.hosts.registries import LOGIN
from ...rig.web.nodes import Mirror
from ...rig.web.samples import sample_for


@dataclass
class Row:
    name: str
    mirror: Mirror
    client: Client
    # The path for `smartswitch get`, with `{}` for the sample. It is empty if that command cannot fetch all that the client needs.
    prefetch: str = ""
    # Environment variables of the client and of `smartswitch get`.
    credentials: dict[str, str] = field(default_factory=dict)
    # If the client must fail in an outage by design, this is a regular expression for its message.
    outage_error: str = ""
    # A client without credentials, which checks after each pull that it gets nothing private.
    stranger: Client | None = None
    # Whether only `make test-all` runs the row.
    is_long: bool = False


def conda_channel(row: str, suffix: str) -> Mirror:
    """Returns a mirror of the one channel that has a row's sample."""
    return Mirror(f"conda.anaconda.org/{sample_for(row)}", suffix)


DOCKER_HUB = Mirror("docker.io")
PUBLIC_REGISTRIES = [DOCKER_HUB, *(Mirror(host) for host in ["ghcr.io", "quay.io", "registry.k8s.io", "public.ecr.aws"])]
PRIVATE_REGISTRIES = [Mirror(f"registry=https://{LOGIN}@{name}.corp.example") for name in ["registry", "images"]]
HUB = Mirror("huggingface.co")
PYPI = Mirror("pypi.org")
TORCH = Mirror("download.pytorch.org")
TORCH_BUILD = Mirror("pypi=https://download.pytorch.org/whl/cu130", "-2")
NPM = Mirror("registry.npmjs.org")
GO = Mirror("proxy.golang.org")
ANACONDA = Mirror("conda.anaconda.org")
S3 = Mirror("s3.eu-west-1.amazonaws.com")

IMAGE = "team/{}:1"
NO_INDEX = "No matching distribution"
HF_TOKEN = {"HF_TOKEN": TOKEN}
AWS_KEYS = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": "made-up", "AWS_REGION": "eu-west-1"}

ROWS = [
    *(Row(f"skopeo-{mirror.name}", mirror, images.skopeo, IMAGE, is_long=mirror != DOCKER_HUB) for mirror in PUBLIC_REGISTRIES),
    *(Row(f"containerd-{mirror.name}", mirror, images.containerd, IMAGE, is_long=mirror != DOCKER_HUB) for mirror in PUBLIC_REGISTRIES),
    Row("containerd-baggage", DOCKER_HUB, images.containerd_with_baggage, IMAGE, is_long=True),
    Row("like-docker-baggage", DOCKER_HUB, images.like_docker, IMAGE),
    # The node has the password. Its clients have none, and the firewall keeps them from the token server.
    *(Row(f"skopeo-{mirror.name}", mirror, images.skopeo, IMAGE, stranger=images.gets_no_operator_token) for mirror in PRIVATE_REGISTRIES),
    *(Row(f"containerd-{mirror.name}", mirror, images.containerd, IMAGE, is_long=True) for mirror in PRIVATE_REGISTRIES),
    Row("hub-snapshot", HUB, HuggingfaceHub(), "team/{}"),
    Row("hub-main", HUB, HuggingfaceHub(by_file=True), "team/{}", is_long=True),
    Row("hub-second-start", HUB, HuggingfaceHub(by_file=True, starts=2), "team/{}", is_long=True),
    # The hub tells all users to send a token (hub-docs, rate-limits.md).
    Row("hub-token", HUB, HuggingfaceHub(), "team/{}", HF_TOKEN, is_long=True),
    Row("hub-empty-file", HUB, HuggingfaceHub("empty"), "empty/{}", is_long=True),
    Row("hub-tree-folder", HUB, HuggingfaceHub("plants"), "plants/{}", is_long=True),
    # Only the hub can tell who may read a gated file.
    Row("hub-gated", HUB, HuggingfaceHub("gated"), "gated/{}", HF_TOKEN, "Server error '(503|522)", models.gets_no_gated_file),
    Row("hub-javascript", HUB, models.javascript, "team/{}"),
    Row("pip", PYPI, packages.pip),
    Row("pip-own-index", Mirror("pypi=https://python.corp.example/simple/"), packages.pip, is_long=True),
    Row("uv", PYPI, packages.uv),
    # The pages of these indexes are `no-store`, so only the wheels are cached. The end of a name says where PyTorch's page links to.
    Row("torch-nvidia", TORCH, packages.pip, outage_error=NO_INDEX),
    Row("torch-pypi", TORCH, packages.pip, outage_error=NO_INDEX, is_long=True),
    Row("torch-build-parent", TORCH_BUILD, packages.pip, outage_error=NO_INDEX),
    Row("torch-old-url-r2", TORCH_BUILD, packages.pip_at_mirror_root, outage_error=NO_INDEX, is_long=True),
    Row("nvidia", Mirror("pypi.nvidia.com"), packages.pip, outage_error=NO_INDEX, is_long=True),
    Row("npm", NPM, packages.npm),
    Row("pnpm", NPM, packages.pnpm),
    Row("yarn", NPM, packages.yarn),
    Row("npm-own-registry", Mirror("npm=npm.corp.example"), packages.npm, is_long=True),
    Row("cargo", Mirror("index.crates.io"), packages.cargo),
    Row("go", GO, packages.go),
    Row("maven", Mirror("repo.maven.apache.org/maven2"), packages.maven),
    Row("apt", Mirror("deb.debian.org"), packages.apt),
    Row("helm", Mirror(f"charts.example/{sample_for('helm')}"), packages.helm, is_long=True),
    Row("conda", ANACONDA, packages.conda, is_long=True),
    Row("micromamba", ANACONDA, packages.micromamba, is_long=True),
    Row("pixi", ANACONDA, packages.pixi, is_long=True),
    Row("micromamba-channel", conda_channel("micromamba-channel", "-2"), packages.micromamba, is_long=True),
    Row("pixi-channel", conda_channel("pixi-channel", "-3"), packages.pixi, is_long=True),
    # The object may have changed.
    Row("s3-anonymous", S3, files.anonymous_aws, "public/{}/", outage_error=r"An error occurred \((503|522)\)"),
    # Only S3 can check a signature.
    Row("s3-signed", S3, files.boto3, "private/{}/", AWS_KEYS, r"An error occurred \((503|522)\)", files.gets_no_private_object),
    # Each download begins with a POST, which the node cannot answer.
    Row(
        "git-lfs",
        Mirror(f"git-lfs=lfs.example/{sample_for('git-lfs')}"),
        files.git_lfs,
        outage_error="batch response: .*Server error",
    ),
    Row("curl", Mirror("files.example"), files.curl, "{}"),
]
