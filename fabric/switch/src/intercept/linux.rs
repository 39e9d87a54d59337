//! The kernel's half of interception: rules of nftables, the route for marked packets, and the machine's bridges.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead as _, BufReader, PipeReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Stdio};

use fabric_dataplane::intercept::nftables::{self, Bridge, MARK};
use fabric_dataplane::packet::MacAddr;
use ipnet::Ipv4Net;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};

use super::queries;
use crate::programs::{self, ip};

/// The routing table that delivers all packets to the host's sockets.
const TABLE: u32 = 21_335;
/// The number of rules in [`routing`].
const ROUTING_RULES: usize = 2;
/// A command that changes nothing, and the beginning of its answer. It tells that `nft` has finished the command before it.
const FENCE: (&str, &str) = ("describe meta mark", "meta expression");

/// The node's rules in the kernel. They belong to a child process, `nft --interactive`, which ends when its input closes. So they
/// end with the node, also after `kill -9`.
pub(super) struct Netfilter {
    nft: Child,
    output: BufReader<PipeReader>,
    /// The rules that the kernel has. Empty until the route is there.
    ruleset: String,
}

impl Netfilter {
    pub(super) fn open() -> io::Result<Self> {
        let (output, writer) = io::pipe()?;
        let mut command = programs::command("nft");
        // Ctrl-C must reach only the node, which drains first.
        command.arg("--interactive").process_group(0).stdin(Stdio::piped());
        let nft = command.stdout(writer.try_clone()?).stderr(writer).spawn().map_err(missing_nft)?;
        Ok(Self { nft, output: BufReader::new(output), ruleset: String::new() })
    }

    /// Puts the rules in force for some seconds.
    pub(super) fn apply(&mut self, ruleset: String) -> io::Result<()> {
        let (renewal, fence) = (nftables::renewal(), FENCE.0);
        if ruleset == self.ruleset && queries::routing_rules()? >= ROUTING_RULES {
            // nft adds each line to its history unless it repeats the last one, so a fence of its own would leak memory.
            // In the same line it answers before the kernel does, and the next call gets the kernel's error.
            return self.run(&format!("{renewal}; {fence}"));
        }
        // This fails if another node has the tables. Its route must then stay.
        self.run(&format!("{}{ruleset}\n{fence}", nftables::cleanup(&self.ruleset)))?;
        if std::mem::replace(&mut self.ruleset, ruleset).is_empty() {
            // Removes the routing rules that a killed node may have left behind.
            remove_routing();
            routing("add").iter().try_for_each(|line| ip(line)).map_err(io::Error::other)?;
        } else {
            // Another program may have removed some. Those that are there are refused.
            routing("add").iter().for_each(|line| _ = ip(line));
        }
        self.run(&format!("{renewal}\n{fence}"))
    }

    /// Runs commands that end with the [`FENCE`]. After an error, this object must be dropped.
    fn run(&mut self, commands: &str) -> io::Result<()> {
        let input = self.nft.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(format!("{commands}\n").as_bytes())?;
        for line in (&mut self.output).lines() {
            match line? {
                line if line.starts_with(FENCE.1) => return Ok(()),
                line if line.contains("Error: ") => return Err(io::Error::other(format!("nft: {line}"))),
                _ => {}
            }
        }
        Err(io::Error::other("nft has ended"))
    }
}

impl Drop for Netfilter {
    fn drop(&mut self) {
        _ = self.nft.kill();
        _ = self.nft.wait();
        if !self.ruleset.is_empty() {
            remove_routing();
        }
    }
}

/// Returns the arguments of `ip` for the route and its rules.
///
/// The first rule is for the host's own packets, which have the mark with `tcp_fwmark_accept`, and for the reverse path filter with
/// `src_valid_mark`. systemd-networkd removes the rules and routes of other programs, unless they have the protocol `kernel`.
fn routing(verb: &str) -> [String; 3] {
    [
        format!("route {verb} local default dev lo table {TABLE}"),
        format!("rule {verb} priority {} fwmark {MARK} iif lo lookup main", MARK - 1),
        format!("rule {verb} priority {MARK} fwmark {MARK} lookup {TABLE}"),
    ]
    .map(|line| format!("-4 {line} protocol kernel"))
}

fn remove_routing() {
    routing("delete").iter().rev().for_each(|line| _ = ip(line));
}

/// Tries whether `nft` is installed.
pub(super) fn find_nft() -> io::Result<()> {
    programs::command("nft").arg("--version").output().map(drop).map_err(missing_nft)
}

fn missing_nft(error: io::Error) -> io::Error {
    io::Error::other(format!("`nft` cannot be started: {error}; install the package nftables"))
}

/// Returns the IPv4 addresses of the machine's Linux bridges.
pub(super) fn bridges() -> Vec<Bridge> {
    let folder = Path::new("/sys/class/net");
    let bridge = |interface: InterfaceAddress| {
        let [address, mask] =
            [interface.address?, interface.netmask?].map(|one| Some(one.as_sockaddr_in()?.ip()));
        // An address may have a label, such as `br0:1`.
        let name = interface.interface_name.split(':').next()?.to_owned();
        let own = folder.join(&name);
        let port = |port: fs::DirEntry| {
            let name = port.file_name();
            Some((read(&folder.join(&name).join("ifindex"))?, name.to_string_lossy().into_owned()))
        };
        let ports: BTreeMap<_, _> = fs::read_dir(own.join("brif")).ok()?.flatten().filter_map(port).collect();
        let (address, mac) =
            (Ipv4Net::with_netmask(address?, mask?).ok()?, read::<MacAddr>(&own.join("address"))?);
        (!ports.is_empty()).then_some(Bridge {
            name,
            index: read(&own.join("ifindex"))?,
            address,
            mac,
            ports,
        })
    };
    getifaddrs().into_iter().flatten().filter_map(bridge).collect()
}

/// Returns whether the machine is a router.
pub(super) fn forwards() -> bool {
    read(Path::new("/proc/sys/net/ipv4/ip_forward")) == Some(1)
}

/// Returns whether packets that cross the machine can pass the firewall's families `ip` and `inet`. Returns `true` if that is unknown.
pub(super) fn passes_ip_hooks(bridges: &[Bridge]) -> bool {
    // This folder exists only while `br_netfilter` is loaded.
    if !bridges.is_empty() && fs::exists("/proc/sys/net/bridge").unwrap_or(true) {
        return true;
    }
    // A single interface can forward although `ip_forward` is 0.
    let Ok(mut interfaces) = fs::read_dir("/proc/sys/net/ipv4/conf") else { return true };
    !interfaces.all(|interface| {
        interface.is_ok_and(|interface| read::<i32>(&interface.path().join("forwarding")) == Some(0))
    })
}

fn read<T: std::str::FromStr>(file: &Path) -> Option<T> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}
