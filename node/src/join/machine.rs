//! This machine as `init` and `join` find it: its configuration, its folders and its addresses.

use std::net::IpAddr;
use std::path::{Path, PathBuf, absolute};

use clap::{Args, ValueHint};
use fabric_quic::Files;
use ipnet::IpNet;
use naming::Rack;
use naming_directory_part::JoinedFiles;
use naming_directory_part::cli::{SERVICE_CONFIG, default_config};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use nix::unistd::{User, gethostname};
use node_part::BoxError;
use node_part::config::{ByteSize, File, Severity};
use node_part::node::Node;
use toml::{Table, Value};

use super::address::Address;
use crate::{config, service};

/// The data folder of the service that the Debian package installs.
const SERVICE_DATA: &str = "/var/lib/smartswitch";
/// The default size of the disk cache. The cache leaves some space free on a smaller disk.
const CAPACITY: ByteSize = ByteSize(10 << 30);

/// The options that `init` and `join` share.
#[derive(Debug, Args)]
pub(super) struct MachineOptions {
    /// The rack, best as site/row/rack. Files come from the nearest rack by this name. Default: the host name.
    #[arg(long, value_name = "NAME")]
    pub(super) rack: Option<Rack>,
    /// The IP address or DNS name at which other nodes reach this machine, also through NAT. Default for `init`: the address of the
    /// default route. For `join`: the one that reaches the first node.
    #[arg(long, value_name = "HOST")]
    pub(super) address: Option<Address>,
    /// The configuration. If it exists, it stays as it is, and conf.d/fabric.toml beside it gets the new sections. Default:
    /// /etc/smartswitch/node.toml for root, else ~/.config/smartswitch/node.toml.
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    config: Option<PathBuf>,
    /// The folder for keys, the directory and the cache. Default: as for `smartswitch run`.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    data: Option<PathBuf>,
    /// The size of the disk cache, which the node allocates at its start. 0 caches in memory alone. Default: 10GiB.
    #[arg(long, value_name = "SIZE", value_parser = capacity)]
    capacity: Option<ByteSize>,
}

fn capacity(text: &str) -> Result<ByteSize, &'static str> {
    let size = text.parse::<ByteSize>().ok();
    size.filter(|size| size.0 == 0 || size.0 >= 1 << 30).ok_or("give 0, or at least 1GiB, such as 200GiB")
}

pub(super) struct Machine {
    /// The file that the node is started with.
    pub(super) config: PathBuf,
    /// The values of the configuration that exists.
    pub(super) existing: Table,
    /// `[node]` as it is, with the defaults of these commands.
    pub(super) node: Node,
    pub(super) data: PathBuf,
    /// The size of the disk cache in a new `[content]`, if it has one.
    pub(super) capacity: Option<ByteSize>,
    /// The user of the package's service, if that will run the node.
    pub(super) service: Option<User>,
}

impl Machine {
    pub(super) fn find(options: &MachineOptions) -> Result<Self, BoxError> {
        let config = absolute(options.config.clone().or_else(default_config).ok_or("give --config FILE")?)?;
        let file = if config.exists() { File::open(&config)? } else { File::new("", "") };
        let (existing, mut node) = (file.document().values(), Node::read(&file.document()));
        if node.has_auto_id {
            return Err(format!(
                "{} has `id = \"auto\"`; remove it, because this command chooses the id",
                config.display()
            )
            .into());
        }
        let is_set = |key| existing.get("node").is_some_and(|node| node.get(key).is_some());
        let (data, rack) = (options.data.as_ref().map(absolute).transpose()?, options.rack.clone());
        for (key, differs) in [
            ("data", data.is_some() && data != node.data),
            ("rack", rack.as_ref().is_some_and(|rack| *rack != node.rack)),
        ] {
            if differs && is_set(key) {
                let config = config.display();
                return Err(format!(
                    "{config} has another `{key}` in [node]; change it there, and leave --{key} out"
                )
                .into());
            }
        }
        if options.capacity.is_some() && existing.contains_key("content") && !existing.contains_key("fabric")
        {
            let remedy = "set `capacity` there, and leave --capacity out";
            return Err(format!("{} has a [content] already; {remedy}", config.display()).into());
        }
        let capacity = Some(options.capacity.unwrap_or(CAPACITY)).filter(|size| size.0 > 0);
        let host = host_name();
        if !is_set("rack") {
            node.rack = rack.or_else(|| host.as_ref()?.parse().ok()).unwrap_or_default();
        }
        if let Some(host) = host.filter(|_| !is_set("name")) {
            node.name = host;
        }
        let service = service::user_of(&config);
        let data =
            data.or_else(|| node.data.clone()).or_else(|| service.as_ref().map(|_| SERVICE_DATA.into()));
        let data = data.or_else(|| node.data()).ok_or("give --data DIR")?;
        Ok(Self { config, existing, node, data, capacity, service })
    }

    /// Returns a value of the configuration that exists.
    pub(super) fn value(&self, section: &str, key: &str) -> Option<&Value> {
        self.existing.get(section)?.get(key)
    }

    /// Returns the folder with the keys. By default it is with the data, because the service cannot write to `/etc`.
    pub(super) fn pki(&self) -> PathBuf {
        let ca = self.files().ca;
        ca.parent().unwrap_or(&ca).to_owned()
    }

    pub(super) fn files(&self) -> Files {
        let default = JoinedFiles::in_data(&self.data).files;
        Files {
            ca: self.path("ca").unwrap_or(default.ca),
            certificate: self.path("certificate").unwrap_or(default.certificate),
            key: self.path("key").unwrap_or(default.key),
        }
    }

    pub(super) fn peers_file(&self) -> PathBuf {
        self.path("peers_file").unwrap_or_else(|| JoinedFiles::in_data(&self.data).peers_file)
    }

    /// Returns a path in the `[fabric]` that exists.
    fn path(&self, key: &str) -> Option<PathBuf> {
        Some(self.value("fabric", key)?.as_str()?.into())
    }

    /// Returns the errors in the text of the configuration, as it is on disk now.
    pub(super) fn check(&self) -> Result<(), BoxError> {
        let problems = config::check_text(&File::open(&self.config)?);
        let errors = problems.iter().filter(|problem| problem.severity == Severity::Error);
        let errors: Vec<String> = errors.map(ToString::to_string).collect();
        if errors.is_empty() {
            Ok(())
        } else {
            Err(format!("the configuration would have errors\n{}", errors.join("\n")).into())
        }
    }

    /// Returns the command that starts the node.
    pub(super) fn start_command(&self) -> String {
        if self.service.is_some() && self.config == Path::new(SERVICE_CONFIG) {
            return "systemctl restart smartswitch".to_owned();
        }
        format!("smartswitch run --config {}", shell_word(&self.config))
    }
}

/// Quotes a path for a shell, if it needs that.
pub(super) fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_plain = text.chars().all(|sign| sign.is_ascii_alphanumeric() || "/._-".contains(sign));
    if is_plain { text.into_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Returns the host name, if it can be the name of a node and of a rack.
fn host_name() -> Option<String> {
    gethostname().ok()?.into_string().ok().filter(|name| name.parse::<Rack>().is_ok() && !name.contains('/'))
}

/// Returns the addresses of the interfaces that are up, each with the name of its interface.
fn interfaces() -> Vec<(String, IpNet)> {
    let ip = |address: Option<SockaddrStorage>| {
        let address = address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    };
    let up = getifaddrs().into_iter().flatten().filter(|found| found.flags.contains(InterfaceFlags::IFF_UP));
    up.filter_map(|found| {
        Some((found.interface_name, IpNet::with_netmask(ip(found.address)?, ip(found.netmask)?).ok()?))
    })
    .collect()
}

/// Returns the network of one of this machine's addresses, if it is a private one. Neighbours in a public network may be strangers.
pub(super) fn private_network(address: IpAddr) -> Option<IpNet> {
    let is_private = match address {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    let mut networks = interfaces().into_iter().map(|(_, network)| network);
    networks.find(|network| is_private && network.addr() == address).map(|network| network.trunc())
}

/// Returns the address at which other machines most likely reach this one. Sends nothing.
pub(super) fn default_address() -> Result<IpAddr, String> {
    choose(&interfaces(), &std::fs::read_to_string("/proc/net/route").unwrap_or_default())
}

/// Chooses the first address on the interface of the default route, or else the only address. `routes` is `/proc/net/route`.
fn choose(interfaces: &[(String, IpNet)], routes: &str) -> Result<IpAddr, String> {
    let default = routes.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [interface, "00000000", _, _, _, _, _, "00000000", ..] => Some(interface),
        _ => None,
    });
    let is_usable = |address: &IpAddr| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    };
    let all = interfaces.iter().map(|(name, network)| (name.as_str(), network.addr()));
    let usable: Vec<(&str, IpAddr)> = all.filter(|(_, address)| is_usable(address)).collect();
    match (usable.iter().find(|(name, address)| Some(*name) == default && address.is_ipv4()), &usable[..]) {
        (Some((_, address)), _) | (None, [(_, address)]) => Ok(*address),
        (None, []) => {
            Err("this machine has no address that others can reach; --address 127.0.0.1 works for a trial"
                .into())
        }
        (None, several) => {
            let several: Vec<String> = several.iter().map(|(_, address)| address.to_string()).collect();
            Err(format!(
                "this machine has several addresses; give one of {} with --address",
                several.join(", ")
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_that_of_the_default_route_or_the_only_one() {
        let all = [
            ("lo", "127.0.0.1/8"),
            ("eth0", "fe80::1/64"),
            ("br0", "172.17.0.1/16"),
            ("eth0", "10.0.1.5/24"),
        ];
        let all = all.map(|(name, network)| (name.to_owned(), network.parse().unwrap()));
        let routes = "br0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\neth0\t00000000\t0101000A\t0003\t0\t0\t0\t00000000\t0\n";
        assert_eq!(choose(&all, routes).unwrap().to_string(), "10.0.1.5");
        assert_eq!(choose(&all[..3], "").unwrap().to_string(), "172.17.0.1");
        assert!(choose(&all, "").unwrap_err().contains("172.17.0.1, 10.0.1.5"));
        assert!(choose(&all[..2], routes).is_err());
    }
}
