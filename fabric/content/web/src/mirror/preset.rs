//! The kinds of servers that `--mirror` knows, and the well-known hosts of each.

use super::is_plain;
use crate::rules::{LINKED, matches};

const DOCKER_HUB: &str = "registry-1.docker.io";
/// The host of PyTorch's Python indexes. Each build has one, such as `/whl/cu130`.
pub(crate) const PYTORCH: &str = "download.pytorch.org";
/// The host of NVIDIA's Python index, which has no folder `simple`.
pub(crate) const NVIDIA: &str = "pypi.nvidia.com";

/// A kind of server. It chooses the `kind` of the origin and the settings for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preset {
    /// An OCI registry.
    Registry,
    /// A Hugging Face hub.
    HuggingFace,
    /// An index of Python packages.
    Pypi,
    /// An npm registry.
    Npm,
    /// A conda channel, or a server of channels.
    Conda,
    /// A repository of Helm charts.
    Helm,
    /// A sparse index of crates.
    Cargo,
    /// A proxy of Go modules.
    Go,
    /// A Maven repository.
    Maven,
    /// An archive of Debian packages.
    Apt,
    /// An S3 endpoint.
    S3,
    /// A Git LFS server.
    GitLfs,
    /// Any other HTTP server.
    Http,
}

impl Preset {
    /// All presets. The first one that knows a host gets it.
    pub const ALL: [Self; 13] = [
        Self::Registry,
        Self::HuggingFace,
        Self::Pypi,
        Self::Npm,
        Self::Conda,
        Self::S3,
        Self::Helm,
        Self::Cargo,
        Self::Go,
        Self::Maven,
        Self::Apt,
        Self::GitLfs,
        Self::Http,
    ];

    /// Returns its name on the command line, which is also the [`kind`](crate::kinds) of its origins.
    pub fn word(self) -> &'static str {
        match self {
            Self::Registry => "registry",
            Self::HuggingFace => "huggingface",
            Self::Pypi => "pypi",
            Self::Npm => "npm",
            Self::Conda => "conda",
            Self::Helm => "helm",
            Self::Cargo => "cargo",
            Self::Go => "go",
            Self::Maven => "maven",
            Self::Apt => "apt",
            Self::S3 => "s3",
            Self::GitLfs => "git-lfs",
            Self::Http => "http",
        }
    }

    /// Returns its well-known hosts. `*` stands for any text.
    pub(super) fn hosts(self) -> &'static [&'static str] {
        match self {
            Self::Registry => &[
                "docker.io",
                "*.docker.io",
                "ghcr.io",
                "quay.io",
                "gcr.io",
                "*.gcr.io",
                "*-docker.pkg.dev",
                "registry.k8s.io",
                "registry.gitlab.com",
                "mcr.microsoft.com",
                "*.azurecr.io",
                "public.ecr.aws",
                "*.dkr.ecr.*.amazonaws.com",
                "nvcr.io",
                "registry.ollama.ai",
            ],
            Self::HuggingFace => &["huggingface.co", "hf.co"],
            Self::Pypi => &["pypi.org", "test.pypi.org", PYTORCH, NVIDIA],
            Self::Npm => &["registry.npmjs.org"],
            Self::Conda => &["conda.anaconda.org", "repo.anaconda.com"],
            Self::Helm => &["charts.*", "helm.*"],
            Self::Cargo => &["index.crates.io", "crates.io"],
            Self::Go => &["proxy.golang.org"],
            Self::Maven => &["repo.maven.apache.org", "repo1.maven.org"],
            Self::Apt => &[
                "deb.debian.org",
                "security.debian.org",
                "archive.ubuntu.com",
                "*.archive.ubuntu.com",
                "security.ubuntu.com",
            ],
            Self::S3 => {
                &["s3.amazonaws.com", "s3.*.amazonaws.com", "*.s3.amazonaws.com", "*.s3.*.amazonaws.com"]
            }
            Self::GitLfs | Self::Http => &[],
        }
    }

    pub(super) fn named(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|preset| preset.word() == word)
    }

    pub(crate) fn of_host(host: &str) -> Self {
        Self::ALL.into_iter().find(|preset| preset.knows(host)).unwrap_or(Self::Http)
    }

    fn knows(self, host: &str) -> bool {
        self.hosts().iter().any(|pattern| matches(pattern, host))
    }

    /// Returns the host that serves what users know as `host`.
    pub(super) fn server(self, host: &str) -> &str {
        match (self, host) {
            (Self::Registry, "docker.io" | "index.docker.io") => DOCKER_HUB,
            (Self::HuggingFace, "hf.co") => "huggingface.co",
            (Self::Cargo, "crates.io") => "index.crates.io",
            // The origin of an endpoint also serves `BUCKET.ENDPOINT`.
            (Self::S3, _) if self.knows(host) => host.rfind(".s3.").map_or(host, |dot| &host[dot + 1..]),
            _ => host,
        }
    }

    /// Returns the name by which clients know a server.
    pub(super) fn name(self, server: &str) -> &str {
        if self == Self::Registry && server == DOCKER_HUB { "docker.io" } else { server }
    }

    /// Splits the path of a URL into that of the origin, and that of a Python index below it. `path` does not end with a slash.
    /// Returns `None` if the clients cannot use a path.
    pub(super) fn split_path<'p>(self, host: &str, path: &'p str) -> Option<(&'p str, String)> {
        let base = match (self, path.rsplit_once('/')) {
            (Self::Registry, _) if path == "/v2" => "",
            (Self::Registry | Self::S3, Some(_)) => return None,
            (Self::HuggingFace | Self::Npm, Some(_)) if self.knows(host) => return None,
            (Self::Pypi, None) if host == PYTORCH => return Some(("", "whl/BUILD/".to_owned())),
            (Self::Pypi, None) if host == NVIDIA => "",
            (Self::Pypi, None) => return Some(("", "simple/".to_owned())),
            // The pages of an index link to files beside it.
            (Self::Pypi, Some((base, last @ ("simple" | "+simple")))) => {
                return Some((base, format!("{last}/")));
            }
            // Links such as `/whl/triton-...` leave the index's folder, so clients read the index through a link to the whole host.
            // The origin stays the folder, because earlier releases printed the origin's root as the index.
            (Self::Pypi, Some(_)) if host == PYTORCH && path.split('/').all(is_plain) => {
                return Some((path, format!("{}{PYTORCH}{path}/", LINKED.trim_start_matches('/'))));
            }
            (Self::Pypi, Some(_)) if matches!(host, PYTORCH | NVIDIA) => path,
            (Self::Pypi, Some(_)) if self.knows(host) => return None,
            (Self::Maven, None) if self.knows(host) => "/maven2",
            _ => path,
        };
        Some((base, String::new()))
    }
}
