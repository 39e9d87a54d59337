//! The two switches.

use std::error::Error;
use std::path::PathBuf;
use std::process::Command;

use cluster_tests::rack::{self, Process, Rack, smartswitch_binary};

use super::{PATIENCE, Way};

const VSWITCHD: &str = "/usr/lib/openvswitch-switch-dpdk/ovs-vswitchd-dpdk";

/// The DPDK devices of the ports `in` and `out`, and the socket of the guest.
pub(super) struct Ports {
    pub(super) input: String,
    pub(super) output: String,
    pub(super) socket: PathBuf,
}

/// A running switch.
pub(super) struct Switch<'a> {
    pub(super) process: Process,
    /// Returns the packets that port `out` has sent.
    pub(super) delivered: Box<dyn Fn() -> Option<u64> + 'a>,
    _database: Option<Process>,
}

pub(super) type Start = for<'a> fn(&'a Rack, Way, &Ports) -> Result<Switch<'a>, Box<dyn Error>>;

pub(super) fn smartswitch<'a>(rack: &'a Rack, way: Way, ports: &Ports) -> Result<Switch<'a>, Box<dyn Error>> {
    let Ports { input, output, socket } = ports;
    let output = if way.ends_at_vm { format!("vm = {socket:?}") } else { format!("device = {output:?}") };
    let mut config = format!(
        "[dataplane]\ncores = [1]\nidle = \"poll\"\nhuge_pages = \"never\"\n\
         port = [{{ name = \"in\", device = {input:?} }}, {{ name = \"out\", {output} }}]\n"
    );
    if let Some(port) = way.rule {
        config += &format!(
            "[[function]]\nname = \"f\"\nsocket = {socket:?}\nmatch = [{{ protocol = \"udp\", port = {port} }}]\n"
        );
    }
    let file = rack.directory().join("node.toml");
    std::fs::write(&file, config)?;
    let mut command = rack.switch_host().command(&smartswitch_binary()?.to_string_lossy())?;
    let mut process = Process::start("node", rack.directory(), command.arg("--config").arg(file))?;
    process.wait_line("ready:", PATIENCE)?;
    let delivered = Box::new(|| rack.admin().status().ok()?["ports"][1]["tx_packets"].as_u64());
    Ok(Switch { process, delivered, _database: None })
}

/// Starts Open vSwitch with fixed flows from port to port, so it does not have to learn stations.
pub(super) fn open_vswitch<'a>(
    rack: &'a Rack,
    way: Way,
    ports: &Ports,
) -> Result<Switch<'a>, Box<dyn Error>> {
    let folder = rack.directory();
    run(rack, "ovsdb-tool create")?;
    let database =
        Process::start("ovsdb", folder, &mut command(rack, "ovsdb-server --remote=punix:db.sock")?)?;
    run(
        rack,
        "ovs-vsctl --retry --timeout=60 --no-wait init -- set Open_vSwitch . other_config:dpdk-init=true other_config:pmd-cpu-mask=2 \
         other_config:dpdk-extra='--no-huge --legacy-mem -m 1024 --no-pci --no-shconf --no-telemetry'",
    )?;
    let process = Process::start("ovs", folder, &mut command(rack, VSWITCHD)?)?;
    run(rack, "ovs-vsctl --timeout=60 add-br br -- set bridge br datapath_type=netdev fail_mode=secure")?;
    let add_port = |name: &str, kind: &str| {
        run(rack, &format!("ovs-vsctl --timeout=60 add-port br {name} -- set Interface {name} {kind}"))
    };
    let add_flow = |flow: &str| run(rack, &format!("ovs-ofctl add-flow br {flow}"));
    let device = |device: &str| format!("type=dpdk options:dpdk-devargs={device}");
    let guest = format!("type=dpdkvhostuserclient options:vhost-server-path={}", ports.socket.display());
    add_port("out", &if way.ends_at_vm { guest.clone() } else { device(&ports.output) })?;
    add_port("in", &device(&ports.input))?;
    if let Some(port) = way.rule {
        add_port("function", &guest)?;
        add_flow("in_port=function,actions=output:out")?;
        add_flow(&format!("in_port=in,udp,tp_dst={port},actions=output:function"))?;
    }
    add_flow("priority=0,in_port=in,actions=output:out")?;
    let delivered = Box::new(|| {
        let counters = run(rack, "ovs-ofctl dump-ports br out").ok()?;
        counters.split_once("tx pkts=")?.1.split(',').next()?.parse().ok()
    });
    Ok(Switch { process, delivered, _database: Some(database) })
}

/// Returns a command of Open vSwitch that has all its files and sockets in the rack's folder.
fn command(rack: &Rack, line: &str) -> Result<Command, Box<dyn Error>> {
    let mut command = rack.switch_host().command("sh")?;
    let folders = ["OVS_RUNDIR", "OVS_DBDIR", "OVS_LOGDIR"].map(|name| (name, rack.directory()));
    command.args(["-c", &format!("exec {line}")]).envs(folders);
    Ok(command)
}

fn run(rack: &Rack, line: &str) -> Result<String, Box<dyn Error>> {
    Ok(rack::run(&mut command(rack, line)?, "")?)
}
