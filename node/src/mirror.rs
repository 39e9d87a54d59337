//! `smartswitch run --mirror`: the configuration of a pull-through cache without a file, and the settings for its clients.
//!
//! [`fabric_web::mirror`] reads the URLs and has the presets.

use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use fabric_web::mirror::{Addresses, Mirror, Preset, Setting, parse_all, with_own_port};
use ipnet::IpNet;
use node_part::config::values::loopback;
use node_part::config::{ByteSize, File, quote};
use node_part::node::Node;
use node_part::terminal::say_error;

use crate::cli::RunOptions;
use crate::telemetry::Format;

const GIB: u64 = 1 << 30;
/// The disk cache takes its space at the start, so the default is modest.
const DEFAULT_CAPACITY: u64 = 10 * GIB;

/// Options of `run` for a pull-through cache.
#[derive(Debug, Default, PartialEq, Args)]
pub struct MirrorOptions {
    /// Be a pull-through cache for this server on 127.0.0.1:9340, in place of memcached, and print the settings for its clients. May be
    /// given several times. Well-known hosts get their preset. For others, name one: registry, huggingface, pypi, npm, conda, helm, cargo,
    /// go, maven, apt, s3, git-lfs or http (the default).
    // clap would repeat a wrong value, with its password. So the value is parsed later.
    #[arg(long = "mirror", id = "mirror", value_name = "[PRESET=]URL", value_hint = ValueHint::Url, conflicts_with_all = ["config", "serve"])]
    pub urls: Vec<String>,
    /// With --mirror: the size of the disk cache, which is the folder `mirror` in --data. Default: 10GiB, or half of the free space
    /// if that is less.
    #[arg(long, value_name = "SIZE", requires = "mirror", conflicts_with_all = ["config", "serve"])]
    pub capacity: Option<ByteSize>,
    /// With --mirror: networks that may read besides this machine, such as 10.0.1.0/24. They also need --listen.
    #[arg(long, value_name = "NETWORK", value_delimiter = ',', requires = "mirror", conflicts_with_all = ["config", "serve"])]
    pub clients: Vec<IpNet>,
    /// With --mirror: revalidate every request. This is the default.
    #[arg(long, requires = "mirror", conflicts_with_all = ["config", "serve"])]
    pub revalidate: bool,
    /// With --mirror: serve public content for its lifetime, without revalidation. A withdrawn file is then served for up to a week.
    /// Use it if your servers never replace a released file.
    #[arg(long, requires = "mirror", conflicts_with_all = ["config", "serve", "revalidate"])]
    pub honor_max_age: bool,
}

/// The pull-through cache that a command line asks for.
pub(crate) struct Mirrors {
    mirrors: Vec<Mirror>,
    listen: SocketAddr,
    clients: Vec<IpNet>,
    memory: Option<ByteSize>,
    disk: PathBuf,
    capacity: ByteSize,
    honor_max_age: bool,
}

impl Mirrors {
    /// Returns `None` without `--mirror`.
    pub(crate) fn new(options: &RunOptions) -> Result<Option<Self>, String> {
        let MirrorOptions { urls, capacity, clients, honor_max_age, .. } = &options.mirror;
        if urls.is_empty() {
            return Ok(None);
        }
        let mirrors = parse_all(urls).map_err(|(index, error)| match urls.len() {
            1 => format!("--mirror: {error}"),
            _ => format!("--mirror number {}: {error}", index + 1),
        })?;
        let data = options.data.clone().or_else(|| Node::default().data());
        let data = data.ok_or("there is no home folder for the disk cache; give a folder with --data")?;
        let disk = std::path::absolute(data.join("mirror")).map_err(|error| format!("--data: {error}"))?;
        let default = content_part::Config::default();
        Ok(Some(Self {
            mirrors,
            listen: options.listen.unwrap_or(default.listen),
            clients: clients.clone(),
            honor_max_age: *honor_max_age,
            memory: options.memory,
            capacity: capacity.unwrap_or_else(|| default_capacity(usable_bytes(&disk))),
            disk,
        }))
    }

    /// Returns the configuration. Origins that need a port of their own get those after the shared one.
    pub(crate) fn file(&self) -> Result<File, String> {
        let Self { listen, memory, capacity, .. } = self;
        let disk = quote(&self.disk.to_str().ok_or("--data: the path must be UTF-8")?.into());
        let clients: Vec<String> = loopback().iter().chain(&self.clients).map(ToString::to_string).collect();
        let memory = memory.map(|size| format!("memory = '{size}'\n")).unwrap_or_default();
        let mut text = format!(
            "[content]\nlisten = '{listen}'\nclients = {clients:?}\n{memory}disk = {disk}\ncapacity = '{capacity}'\n"
        );
        let with_port = with_own_port(&self.mirrors);
        for mirror in &self.mirrors {
            let url = quote(&mirror.secret_url().into());
            let kind = mirror.preset.word();
            text += &format!("[[origin]]\nname = '{}'\nurl = {url}\nkind = '{kind}'\n", mirror.name);
            if self.honor_max_age {
                text += "honor_max_age = true\n";
            }
            if let Some(index) = with_port.iter().position(|other| *other == mirror) {
                let mut own = *listen;
                let port = own.port().checked_add(if own.port() == 0 { 0 } else { index as u16 + 1 });
                own.set_port(port.ok_or("--listen: some mirrors take the next ports, so give a lower one")?);
                text += &format!("listen = '{own}'\n");
            }
        }
        Ok(File::new("the configuration of --mirror", &text))
    }

    /// Prints the settings for clients to standard error. `serves` are the words of the `ready:` line, which have the ports.
    /// `memory` is the size of the cache.
    pub(crate) fn explain(&self, serves: &[String], memory: ByteSize, format: Format) {
        let lines = self.explanation(serves, memory);
        match format {
            Format::Text => lines.iter().for_each(say_error),
            Format::Json => tracing::info!(settings = lines.join("\n"), "settings for clients"),
        }
    }

    fn explanation(&self, serves: &[String], memory: ByteSize) -> Vec<String> {
        let port = |name: &str| {
            let address = serves.iter().find_map(|words| words.strip_prefix(name)?.strip_prefix(" http://"));
            address.and_then(|address| address.trim_end_matches('/').rsplit(':').next()?.parse().ok())
        };
        let (host, mut lines) = (self.host(), Vec::new());
        for mirror in &self.mirrors {
            lines.push(format!(
                "A pull-through cache for {} (preset {}):",
                mirror.server(),
                mirror.preset.word()
            ));
            let addresses = Addresses {
                host: &host,
                shared_port: port("files").unwrap_or(0),
                own_port: port(&mirror.name),
            };
            for Setting { client, text } in mirror.settings(addresses) {
                lines.push(format!("  # {client}"));
                lines.extend(text.lines().map(|line| format!("  {line}")));
            }
            lines.push(String::new());
        }
        if self.mirrors.iter().filter(|mirror| mirror.preset != Preset::Registry).count() > 1 {
            lines.push("Put a password into its mirror's URL at the client. One in .netrc would reach each mirror that asks for a password.".to_owned());
        }
        let Self { capacity, disk, .. } = self;
        lines.push(format!("The cache has {memory} of memory, and {capacity} in {}.", disk.display()));
        if self.clients.is_empty() || self.listen.ip().is_loopback() {
            lines.push("Only this machine may read. For others, give both --listen 0.0.0.0:9340 and --clients NETWORK.".to_owned());
        }
        lines
    }

    /// Returns the host by which clients call the node.
    fn host(&self) -> String {
        let ip = self.listen.ip();
        if ip.is_unspecified() {
            let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
            name.filter(|_| !self.clients.is_empty()).unwrap_or_else(|| Ipv4Addr::LOCALHOST.to_string())
        } else if ip.is_ipv6() {
            format!("[{ip}]")
        } else {
            ip.to_string()
        }
    }
}

/// Returns the bytes that a cache in `folder` may take. Its own files count as free, so that a restart finds the same space.
fn usable_bytes(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let files: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    fabric_store::space::usable(folder, &files.iter().map(String::as_str).collect::<Vec<_>>(), None)
        .unwrap_or(0)
}

/// Returns half of the `usable` bytes in whole GiB, from the least that a disk cache takes to the default.
fn default_capacity(usable: u64) -> ByteSize {
    ByteSize((usable / 2 / GIB * GIB).clamp(GIB, DEFAULT_CAPACITY))
}

/// Shortens an argument that is a URL with credentials, so that a message about a wrong command line may repeat it.
pub(crate) fn hide_credentials(argument: OsString) -> OsString {
    match argument.to_string_lossy().split_once("://") {
        Some((start, rest)) if rest.contains(['@', '?']) => format!("{start}://...").into(),
        _ => argument.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::check_text;

    fn mirrors(urls: &[&str], listen: &str) -> Mirrors {
        let mirror = MirrorOptions {
            urls: urls.iter().map(ToString::to_string).collect(),
            ..MirrorOptions::default()
        };
        let (listen, data) = (listen.parse().ok(), Some("/data/${HOME}'".into()));
        Mirrors::new(&RunOptions { mirror, listen, data, ..RunOptions::default() }).unwrap().unwrap()
    }

    #[test]
    fn each_preset_gives_a_valid_configuration_and_is_in_the_help() {
        let named = Preset::ALL.map(|preset| format!("{0}={0}.example", preset.word()));
        let mut urls =
            vec!["docker.io", "pypi.org", "test.pypi.org", "crates.io", "proxy.golang.org", "a:${B}@c/?'"];
        urls.extend(["download.pytorch.org", "download.pytorch.org/whl/cpu", "pypi.nvidia.com"]);
        urls.extend(named.iter().map(String::as_str));
        for listen in ["127.0.0.1:0", "[::]:9340"] {
            assert_eq!(check_text(&mirrors(&urls, listen).file().unwrap()), []);
        }
        let help = crate::cli::command_line().term_width(0).render_help().to_string();
        let list = help.split_once("name one:").unwrap().1.split_once("(the default)").unwrap().0;
        assert!(Preset::ALL.iter().all(|preset| list.contains(preset.word())), "{list}");
    }

    #[test]
    fn registries_take_the_next_ports_and_then_indexes_that_would_share_one() {
        let ports = |names: &[&str]| {
            let file = mirrors(names, "").file().unwrap();
            let config = content_part::Config::read(&file.document()).unwrap();
            Vec::from_iter(names.iter().map(|name| match &config.origins[*name] {
                content_part::config::Place::Web(web) => web.listen.map(|listen| listen.port()),
                content_part::config::Place::Folder(_) => None,
            }))
        };
        assert_eq!(ports(&["docker.io", "pypi.org", "ghcr.io"]), [Some(9341), None, Some(9342)]);
        assert_eq!(ports(&["pypi.org", "ghcr.io", "test.pypi.org"]), [9342, 9341, 9343].map(Some));
        assert_eq!(ports(&["download.pytorch.org", "pypi.org"]), [None, Some(9341)]);
        assert!(mirrors(&["docker.io"], "127.0.0.1:65535").file().is_err());
    }

    fn honors_max_age(mirrors: &Mirrors) -> bool {
        let file = mirrors.file().unwrap();
        let origins = content_part::Config::read(&file.document()).unwrap().origins;
        origins
            .values()
            .any(|place| matches!(place, content_part::config::Place::Web(web) if web.rules.honor_max_age))
    }

    #[test]
    fn only_a_flag_turns_revalidations_off() {
        for url in ["docker.io", "pypi.org", "hf.co", "crates.io", "pypi=pypi.example", "s3.amazonaws.com"] {
            assert!(!honors_max_age(&mirrors(&[url], "")), "{url}");
            assert!(honors_max_age(&Mirrors { honor_max_age: true, ..mirrors(&[url], "") }), "{url}");
        }
    }

    #[test]
    fn the_default_capacity_leaves_half_of_a_small_disk() {
        assert_eq!([0, 5, 19, 1000].map(|gib| default_capacity(gib * GIB).0 / GIB), [1, 2, 9, 10]);
    }
}
