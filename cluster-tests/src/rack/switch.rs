//! The switch under test: SmartSwitch, or the kernel's bridge to compare it with.

use super::host::Host;
use super::ip_batch;
use super::process::Process;
use crate::config::NodeConfig;
use crate::{RackError, wait};
use std::path::PathBuf;

/// How DPDK reaches the switch's links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Driver {
    /// `net_af_xdp`: XDP sockets.
    AfXdp,
    /// `net_af_packet`: packet sockets with rings; the one for jumbo frames. It does not carry IPv4 fragments.
    AfPacket,
}

impl Driver {
    /// Whether IPv4 fragments pass. The af_packet driver has the kernel reassemble them (`PACKET_FANOUT_FLAG_DEFRAG`,
    /// which DPDK 22.11 cannot be told to leave out) and cuts off what is longer than a frame of its ring.
    pub fn carries_fragments(self) -> bool {
        self == Driver::AfXdp
    }

    /// The DPDK device of link `interface`, the `index`th of the switch.
    pub fn device(self, index: usize, interface: &str, mtu: u16) -> String {
        match self {
            Driver::AfXdp => format!("net_af_xdp{index},iface={interface}"),
            Driver::AfPacket if mtu <= 1500 => format!("net_af_packet{index},iface={interface}"),
            // A ring's frame holds a whole packet, and a block a whole number of frames (packet(7)).
            Driver::AfPacket => {
                format!("net_af_packet{index},iface={interface},blocksz=36864,framesz=9216,framecnt=512")
            }
        }
    }
}

/// What runs in the switch's namespace.
#[derive(Clone, Debug)]
pub enum SwitchProgram {
    /// The `smartswitch` program with this configuration.
    SmartSwitch {
        /// The configuration; its ports name the switch's links.
        config: Box<NodeConfig>,
    },
    /// The kernel's bridge: the rack without SmartSwitch. It knows no VIP.
    Bridge,
}

impl SwitchProgram {
    /// Starts the switch in namespace `host` between `ports` and waits until it forwards.
    pub(super) fn start(&self, host: &Host, ports: &[String]) -> Result<Option<Process>, RackError> {
        match self {
            SwitchProgram::SmartSwitch { config } => start_smartswitch(host, config).map(Some),
            SwitchProgram::Bridge => start_bridge(host, ports).map(|()| None),
        }
    }
}

/// Where the smartswitch program is: `SMARTSWITCH_BIN`, or beside the test's own build.
///
/// # Errors
/// [`RackError::NoSwitch`] that says how to build it.
pub fn smartswitch_binary() -> Result<PathBuf, RackError> {
    let named = std::env::var_os("SMARTSWITCH_BIN").map(PathBuf::from);
    let path = named.unwrap_or_else(beside_this_program);
    path.canonicalize().map_err(|_| RackError::NoSwitch { path })
}

/// Tests run from `target/PROFILE/build/PACKAGE/HASH/out`, and programs from `target/PROFILE`.
fn beside_this_program() -> PathBuf {
    let program = std::env::current_exe().unwrap_or_default();
    let is_test = program.parent().is_some_and(|folder| folder.ends_with("out"));
    let profile = program.ancestors().nth(if is_test { 5 } else { 1 });
    profile.unwrap_or(&program).join("smartswitch")
}

fn start_smartswitch(host: &Host, config: &NodeConfig) -> Result<Process, RackError> {
    let binary = smartswitch_binary()?;
    let file = host.directory.join("smartswitch.toml");
    std::fs::write(&file, config.to_toml()).map_err(RackError::io(format!("write {}", file.display())))?;
    let mut command = host.command(&binary.to_string_lossy())?;
    command.args(["run", "--config"]).arg(file);
    let mut process = Process::start("smartswitch", &host.directory, &mut command)?;
    // On an emulated CPU, the kernel takes half a minute to verify the eBPF programs.
    process.wait_line("ready:", 4 * wait::DEADLINE)?;
    Ok(process)
}

pub(super) fn start_bridge(host: &Host, ports: &[String]) -> Result<(), RackError> {
    let mut lines = vec!["link add br0 type bridge".to_owned(), "link set br0 up".to_owned()];
    lines.extend(ports.iter().map(|port| format!("link set {port} master br0")));
    ip_batch(&host.namespace, &lines)?;
    // Where br_netfilter is loaded, a bridge looks into IP packets and drops what is malformed.
    host.run(|| {
        for family in ["iptables", "ip6tables", "arptables"] {
            let _ = std::fs::write(format!("/proc/sys/net/bridge/bridge-nf-call-{family}"), "0");
        }
    });
    Ok(())
}
