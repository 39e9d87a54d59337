//! `[[dataplane.port]]`, and the checks of its device.

#[cfg(feature = "dpdk")]
use fabric_dpdk::{PortProblem, PortSpec, probe};
use node_part::config::values::name;
use node_part::config::{Located, Reader};

use super::{Config, Port};
#[cfg(feature = "dpdk")]
use crate::rights;
use crate::socket;

const DEVICE: &str = "give a PCI address such as \"0000:03:00.0\"; a kernel interface such as eth1 is \
                      \"net_af_xdp0,iface=eth1\"";

/// Reads the port that follows those of `config`.
pub(super) fn read(mut table: Reader<'_, '_>, config: &Config, sockets: &mut Vec<String>) -> Option<Port> {
    let (others, workers) = (&config.ports, config.cores.len());
    let name = name(&mut table);
    let name = table.required("name", "\"sw1\"", name);
    let device = table.text("device").or(bond(&mut table, others.len()));
    if let Some(device) = &device {
        sockets.extend(check_device(&table, device, config));
    }
    let vm = socket::read(&mut table, "vm", sockets);
    if let [first, second, ..] =
        Vec::from_iter(["device", "bond", "vm"].into_iter().filter(|key| table.has(key)))[..]
    {
        let span = vm.as_ref().map_or(&table.span, |vm| &vm.span);
        table.error(span, format!("the port has both `{first}` and `{second}`"), "remove one of them");
    }
    let vm = vm.map(|vm| Located { value: socket::device("vm", others.len(), &vm.value, workers), ..vm });
    let device = if table.has("bond") {
        device
    } else {
        table.required("device", "\"net_af_xdp0,iface=sw1\"", device.or(vm))
    };
    table.finish_with(|table| {
        let (name, device) = (name?, device?);
        let taken = device_names(&device.value);
        if let Some(twice) = taken.iter().find(|name| taken.iter().filter(|other| other == name).count() > 1) {
            table.error(&device.span, format!("the bond has `{twice}` twice"), "name each NIC once");
        }
        for other in others {
            if other.name == name.value {
                let message = format!("two ports are called `{}`", name.value);
                table.error(&name.span, message, "give each its own name");
            }
            if let Some(device_name) = device_names(&other.device).iter().find(|name| taken.contains(name)) {
let message = format!("port `{}` already has the device `{device_name}`", other.name);
                let remedy = "give each port its own device; virtual ones differ in their number, as net_af_xdp0 and net_af_xdp1";
                table.error(&device.span, message, remedy);
            }
        }
        Some(Port { name: name.value, device: device.value })
    })
}

/// Reports the problems of a device. Returns its socket if it is of `net_vhost`.
#[cfg(feature = "dpdk")]
fn check_device(table: &Reader<'_, '_>, device: &Located<String>, config: &Config) -> Option<String> {
    use std::time::Duration;

    use fabric_dataplane::worker::Idle;
    use nix::unistd::AccessFlags;

    let workers = config.cores.len();

    let is_vhost = device.value.trim_start().starts_with("net_vhost");
    let remedy = if is_vhost { "write `vm = \"/path/of/the/socket\"` in place of `device`" } else { DEVICE };
    let refuse = |reason: &dyn std::fmt::Display| {
        table.error(&device.span, format!("`device` in [[dataplane.port]]: {reason}"), remedy)
    };
    let spec = device.value.parse::<PortSpec>().inspect_err(|error| refuse(&error.reason)).ok()?;
    if spec.is_bond() && matches!(config.idle, Idle::Backoff { max } if max > Duration::from_millis(100)) {
        table.error(&device.span, "a bond must be polled every 100 ms", "lower `idle_max_us`");
    }
    if !is_vhost {
        probe_machine(table, spec, workers as u16, config.mtu);
        return None;
    }
    if !spec.argument("queues").unwrap_or("1").parse().is_ok_and(|queues: usize| queues >= workers) {
        refuse(&format_args!("it needs queues={workers}, one for each worker"));
    }
    if let Some(path) = spec.listens_at() {
        socket::probe_folder(table, "device", path, AccessFlags::W_OK | AccessFlags::X_OK);
    }
    spec.interface().map(str::to_owned)
}

#[cfg(not(feature = "dpdk"))]
fn check_device(table: &Reader<'_, '_>, device: &Located<String>, _config: &Config) -> Option<String> {
    if device.value.trim().is_empty() {
        table.error(&device.span, "`device` in [[dataplane.port]]: the name is missing", DEVICE);
    }
    None
}

/// Has `check` try the driver, the rights and the queues of a device. A drop-in of the service may prepare these at each start.
#[cfg(feature = "dpdk")]
fn probe_machine(table: &Reader<'_, '_>, spec: PortSpec, workers: u16, mtu: u16) {
    let key = if table.has("bond") { "bond" } else { "device" };
    if spec.vdev_driver() == Some("net_af_xdp") && spec.argument("xdp_prog").is_none() {
        table.probe(key, check_xdp_rights);
    }
    table.probe(key, move || {
        let is_prepared = |name: &str| rights::has_drop_in("ExecStartPre", name);
        probe::driver(&spec, mtu)?;
        match probe::device(&spec, workers) {
            Err(PortProblem::UnservedQueues { .. } | PortProblem::MissingQueues { .. })
                if spec.interface().is_some_and(is_prepared) => {}
            outcome => outcome?,
        }
        // Only the rights of the package's own unit are known to be too few.
        let is_privileged =
            !rights::is_service() || rights::gets_sys_admin() || rights::has_drop_in("User", "root");
        let nics = spec.nics();
        nics.iter()
            .filter(|nic| !is_prepared(nic.name()))
            .try_for_each(|nic| probe::access(nic, is_privileged))
    });
}

/// Checks that the node may open a port of `net_af_xdp`.
#[cfg(feature = "dpdk")]
pub(super) fn check_xdp_rights() -> Result<(), &'static str> {
    if rights::gets_sys_admin() {
        return Ok(());
    }
    Err(
        "net_af_xdp needs CAP_SYS_ADMIN; run the node as root, or link /usr/share/smartswitch/af-xdp.conf into /etc/systemd/system/smartswitch.service.d",
    )
}

/// Reads `bond`, and returns its device.
#[cfg(feature = "dpdk")]
fn bond(table: &mut Reader<'_, '_>, number: usize) -> Option<Located<String>> {
    let Located { value: members, span } = table.parsed_list::<String>("bond", "a list of PCI addresses")?;
    let problem = match PortSpec::bond(number, members.iter().map(|member| member.value.trim())) {
        Ok(_) if members.is_empty() => "`bond` is empty".to_owned(),
        Ok(bond) => return Some(Located { value: bond.to_string(), span }),
        Err(member) => format!("`{member}` in `bond` is not a PCI address"),
    };
    table.error(&span, problem, "list its NICs, such as [\"0000:03:00.0\", \"0000:03:00.1\"]");
    None
}

#[cfg(not(feature = "dpdk"))]
fn bond(table: &mut Reader<'_, '_>, number: usize) -> Option<Located<String>> {
    let span = table.parsed_list::<String>("bond", "a list of PCI addresses")?.span;
    Some(Located { value: format!("net_bonding{number}"), span })
}

/// Returns the names of the DPDK ports that a device takes: its own, and those of a bond's members.
pub(super) fn device_names(device: &str) -> Vec<String> {
    #[cfg(feature = "dpdk")]
    if let Ok(spec) = device.parse::<PortSpec>() {
        let members = spec.nics().into_iter().filter(|_| spec.is_bond());
        return members.chain([spec.clone()]).map(|device| device.name().to_owned()).collect();
    }
    vec![device.split_once(',').map_or(device, |(name, _)| name).trim().to_owned()]
}
