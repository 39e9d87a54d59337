//! The settings that point clients at a mirror.

use super::preset::PYTORCH;
use super::{Mirror, Preset, is_plain};
use crate::npm;
use crate::rules::LINKED;

/// The addresses at which EC2, ECS and EKS give out credentials. Requests for them must not go to a proxy.
const CREDENTIAL_HOSTS: &str = "169.254.169.254,169.254.170.2,169.254.170.23";

/// Where clients reach a mirror.
#[derive(Clone, Copy, Debug)]
pub struct Addresses<'a> {
    /// The node's host name or IP address, as it stands in a URL.
    pub host: &'a str,
    /// The node's main HTTP port, which serves each origin under its name.
    pub shared_port: u16,
    /// The origin's own port, if it [has one](super::with_own_port).
    pub own_port: Option<u16>,
}

/// The setting of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The client, and the file that takes the text unless it is for a shell.
    pub client: String,
    /// Commands for a shell, or the lines of a file. Words in capitals are for the user to replace.
    pub text: String,
}

fn setting(client: &str, text: String) -> Setting {
    Setting { client: client.to_owned(), text }
}

impl Mirror {
    /// Returns the value of `no_proxy` for clients of S3. It must not match the store, which clients would then reach directly and without
    /// TLS. Clients match an entry against the end of a host name.
    fn hosts_without_proxy(&self, node: &str) -> String {
        if self.host().ends_with(&node.to_ascii_lowercase()) {
            return CREDENTIAL_HOSTS.to_owned();
        }
        format!("{},{CREDENTIAL_HOSTS}", node.trim_matches(['[', ']']))
    }

    /// Returns the settings of the usual clients.
    pub fn settings(&self, addresses: Addresses<'_>) -> Vec<Setting> {
        let (name, host) = (&self.name, addresses.host);
        let node = format!("http://{host}:{}", addresses.shared_port);
        let url = addresses
            .own_port
            .map_or_else(|| format!("{node}/{name}"), |port| format!("http://{host}:{port}"));
        let (client, text) = match self.preset {
            Preset::Registry => return self.registry_settings(&node, &url),
            Preset::HuggingFace => ("huggingface_hub", format!("export HF_ENDPOINT={url}")),
            Preset::Pypi => return self.pypi_settings(host, &url),
            Preset::Npm => return self.npm_settings(host, &url),
            Preset::Conda => return self.conda_settings(&url),
            Preset::Helm => ("helm", format!("helm repo add {name} {url}")),
            Preset::Cargo => ("cargo, in ~/.cargo/config.toml", self.cargo_setting(&url)),
            // This proxy does not relay the checksum database, so go would ask the database directly.
            Preset::Go if self.authority() == "proxy.golang.org" => {
                ("go", format!("export GOPROXY={url} GOSUMDB=\"sum.golang.org {url}{LINKED}sum.golang.org\""))
            }
            Preset::Go => ("go", format!("export GOPROXY={url}")),
            Preset::Maven => (
                "Maven, in <mirrors> of ~/.m2/settings.xml",
                format!("<mirror><id>{name}</id><mirrorOf>central</mirrorOf><url>{url}</url></mirror>"),
            ),
            Preset::Apt => (
                "apt with http:// sources, in /etc/apt/apt.conf.d/90smartswitch",
                format!("Acquire::http::Proxy::{} \"{node}\";", self.host()),
            ),
            Preset::S3 => (
                "aws and boto3 only. Never export these: PyArrow and other clients ignore the proxy, and would reach S3 without TLS",
                format!(
                    "AWS_ENDPOINT_URL_S3=http://{} http_proxy={node} no_proxy={} COMMAND",
                    self.authority(),
                    self.hosts_without_proxy(host)
                ),
            ),
            Preset::GitLfs => ("git-lfs", format!("git config lfs.url {url}")),
            Preset::Http => ("curl", format!("curl -fO {url}/PATH")),
        };
        vec![setting(client, text)]
    }

    fn pypi_settings(&self, host: &str, url: &str) -> Vec<Setting> {
        let index = format!("{url}/{}", self.index);
        // PyTorch's instructions have `--index-url`, which overrides the variable.
        let pip = match (self.host(), self.url.path()) {
            (PYTORCH, "/") => "pip, in place of --index-url (BUILD is cpu, cu130 or the like)",
            (PYTORCH, _) => "pip, in place of --index-url",
            _ => "pip",
        };
        vec![
            setting(pip, format!("export PIP_INDEX_URL={index} PIP_TRUSTED_HOST={host}")),
            setting(
                "uv (an existing uv.lock names the hosts of its own index)",
                format!("export UV_DEFAULT_INDEX={index}"),
            ),
        ]
    }

    /// Returns one setting for each client, because pnpm 11 and Yarn 2 no longer read npm's variables.
    fn npm_settings(&self, host: &str, url: &str) -> Vec<Setting> {
        let mut for_npm = format!("export npm_config_registry={url}/");
        if self.name != npm::PUBLIC_REGISTRY {
            // The lock file would otherwise have the node's address.
            for_npm += " npm_config_omit_lockfile_registry_resolved=true";
        }
        vec![
            setting("npm, and pnpm up to version 10", for_npm),
            setting("pnpm 11 and later", format!("export pnpm_config_registry={url}/")),
            setting(
                "Yarn 2 and later",
                format!("export YARN_NPM_REGISTRY_SERVER={url} YARN_UNSAFE_HTTP_WHITELIST={host}"),
            ),
        ]
    }

    /// Returns settings that map the names of channels to the node. A list of channels, such as `CONDA_CHANNELS`, would lose against
    /// `-c conda-forge` and environment.yml. They are files, because micromamba ignores `CONDA_CHANNEL_ALIAS`.
    fn conda_settings(&self, url: &str) -> Vec<Setting> {
        let path = self.url.path().trim_matches('/');
        // Any other path may have a token, as in `t/TOKEN/CHANNEL`.
        let is_channel_name = self.authority() == "conda.anaconda.org" && is_plain(path);
        let channel = if is_channel_name { path } else { "CHANNEL" };
        let condarc = match (self.authority(), path) {
            ("conda.anaconda.org", "") => format!("channel_alias: {url}"),
            ("repo.anaconda.com", "") => format!("default_channels: [\"{url}/pkgs/main\", \"{url}/pkgs/r\"]"),
            _ => format!("custom_multichannels: {{\"{channel}\": [\"{url}\"]}}"),
        };
        let mut original = self.server();
        if !path.is_empty() {
            original.push('/');
            original += if is_channel_name { path } else { "PATH" };
        }
        vec![
            setting(
                "conda, mamba and micromamba, in ~/.condarc (for channels given by name, not by URL)",
                condarc,
            ),
            setting("pixi, in ~/.pixi/config.toml", format!("[mirrors]\n\"{original}\" = [\"{url}\"]")),
        ]
    }

    fn registry_settings(&self, node: &str, url: &str) -> Vec<Setting> {
        let (registry, own) = (self.preset.name(self.authority()), url.trim_start_matches("http://"));
        let mut settings = vec![
            setting(
                &format!("containerd, in /etc/containerd/certs.d/{registry}/hosts.toml"),
                format!("[host.\"{node}\"]\ncapabilities = [\"pull\", \"resolve\"]"),
            ),
            setting("skopeo", format!("skopeo copy --src-tls-verify=false docker://{own}/IMAGE dir:image")),
        ];
        // Docker takes mirrors for Docker Hub only.
        if registry == "docker.io" {
            let text = format!("{{\"registry-mirrors\": [\"http://{own}\"]}}");
            settings.push(setting("Docker, in /etc/docker/daemon.json", text));
        }
        settings
    }

    fn cargo_setting(&self, url: &str) -> String {
        let (name, index) = (self.name.replace('.', "-"), format!("\"sparse+{url}/\""));
        match self.authority() {
            "index.crates.io" => {
                format!("[source.crates-io]\nreplace-with = \"{name}\"\n[source.{name}]\nregistry = {index}")
            }
            _ => format!("[registries.{name}]\nindex = {index}"),
        }
    }
}
