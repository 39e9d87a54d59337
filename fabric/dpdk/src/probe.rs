//! Finds the problems of a port that show without DPDK. Opens nothing, because a running node may have the device.

use std::fs;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, eaccess};

use crate::interface::{Channels, Interface};
use crate::layout::LONGEST_ETHERNET_HEADER;
use crate::mempool::page_bytes;
use crate::port::PortProblem;
use crate::spec::PortSpec;

/// The DPDK drivers that use a network interface of the kernel, each with the name of its argument for the number of queues.
const ON_INTERFACES: [(&str, &str); 2] = [("net_af_packet", "qpairs"), ("net_af_xdp", "queue_count")];

/// How to give a virtual device more queues.
const QUEUE_HINTS: &[(&str, &str)] = &[
    ("net_af_packet", "set qpairs= to the number of workers"),
    (
        "net_af_xdp",
        "set queue_count= to the number of workers, and the interface's channels too (ethtool -L)",
    ),
    ("net_vhost", "set queues= to the number of workers"),
    ("net_virtio_user", "set queues= to the number of workers"),
    ("net_pcap", "give one rx_pcap= and tx_pcap= for each worker"),
];

/// The kernel's drivers that share their NIC with DPDK.
const BIFURCATED_DRIVERS: [&str; 3] = ["mlx4_core", "mlx5_core", "mana"];
/// The kernel's drivers that give a NIC to DPDK without an IOMMU.
const UIO_DRIVERS: [&str; 2] = ["igb_uio", "uio_pci_generic"];
/// The bytes of a slot in the rings of `net_af_packet` that the kernel's header and the Ethernet header take.
const RING_OVERHEAD_BYTES: u16 = 66 + LONGEST_ETHERNET_HEADER;

pub(crate) fn queue_hint(spec: &PortSpec) -> &'static str {
    let hint = QUEUE_HINTS.iter().find(|(driver, _)| spec.vdev_driver() == Some(driver));
    hint.map_or("run fewer workers", |(_, hint)| hint)
}

/// Returns the name of the existing kernel interface that a device uses.
pub(crate) fn kernel_interface(spec: &PortSpec) -> Option<&str> {
    spec.interface().filter(|_| ON_INTERFACES.iter().any(|(driver, _)| spec.vdev_driver() == Some(driver)))
}

/// Checks that the NICs or the interface of a port exist, and that `workers` would serve all its queues.
///
/// # Errors
/// The first problem.
pub fn device(spec: &PortSpec, workers: u16) -> Result<(), PortProblem> {
    if spec.nics().iter().any(|nic| !folder(nic).exists()) {
        return Err(PortProblem::NoCard);
    }
    let driver = ON_INTERFACES.iter().find(|(driver, _)| spec.vdev_driver() == Some(driver));
    let Some(((driver, queues), name)) = driver.zip(spec.interface()) else { return Ok(()) };
    let interface = Interface::find(name).map_err(|_| PortProblem::NoInterface(name.to_owned()))?;
    let offered = spec.argument(queues).unwrap_or("1").parse().unwrap_or(0);
    if offered < workers {
        return Err(PortProblem::TooFewQueues {
            direction: "receive",
            offered,
            workers,
            hint: queue_hint(spec),
        });
    }
    let (queues, remedy) = if *driver == "net_af_packet" {
        (offered.into(), queue_hint(spec).to_owned())
    } else {
        xdp_queues(spec, &interface, offered, workers)?;
        // With these arguments, the operator chooses the packets that the node gets.
        let is_steered = spec
            .argument("start_queue")
            .filter(|queue| *queue != "0")
            .or(spec.argument("xdp_prog"))
            .is_some();
        let Some((queues, kind)) = interface.receive_queues().filter(|_| !is_steered) else { return Ok(()) };
        (queues, format!("run `ethtool -L {name} {kind} {workers}`"))
    };
    if queues > workers.into() {
        Err(PortProblem::UnservedQueues { queues, workers, remedy })
    } else {
        Ok(())
    }
}

/// Checks that an interface has the `count` queues that `net_af_xdp` asks for, and those that the workers bind.
fn xdp_queues(spec: &PortSpec, interface: &Interface, count: u16, workers: u16) -> Result<(), PortProblem> {
    let channels = interface.channels();
    let first: u16 = spec.argument("start_queue").and_then(|queue| queue.parse().ok()).unwrap_or(0);
    let bound = u32::from(first) + u32::from(workers);
    // The driver compares `queue_count` with the combined channels only. Without any, as on a veth, it accepts one queue.
    let combined = channels.map_or(0, |channels| channels.combined);
    let (wanted, usable) = match channels {
        _ if u32::from(count) > combined.max(1) => (u32::from(count).max(bound), combined.max(1)),
        Some(Channels { rx, combined }) if bound > (rx + combined).max(1) => (bound, rx + combined),
        _ => return Ok(()),
    };
    let name = &interface.name;
    let remedy = if first > 0 && count == 1 {
        "lower `start_queue`".to_owned()
    } else if combined > 0 {
        format!("run `ethtool -L {name} combined {wanted}`")
    } else {
        format!(
            "{name} has no combined channels, so run one worker, or use net_af_packet with qpairs={workers}"
        )
    };
    Err(PortProblem::MissingQueues { wanted, usable, remedy })
}

/// Checks that DPDK's driver for a virtual device is installed, and that its rings hold frames of `mtu` bytes.
///
/// # Errors
/// The first problem.
pub fn driver(spec: &PortSpec, mtu: u16) -> Result<(), PortProblem> {
    let driver = match spec.vdev_driver() {
        Some(driver @ ("net_af_xdp" | "net_af_packet")) => driver,
        _ if spec.is_bond() => "net_bond",
        _ => return Ok(()),
    };
    let plug_ins = String::from_utf8_lossy(fabric_dpdk_sys::RTE_EAL_PMD_PATH);
    let is_driver = |file: fs::DirEntry| file.file_name().to_string_lossy().contains(driver);
    if fs::read_dir(plug_ins.trim_end_matches('\0')).is_ok_and(|files| !files.flatten().any(is_driver)) {
        return Err(PortProblem::NoDriver(driver.to_owned()));
    }
    let needed = mtu.saturating_add(RING_OVERHEAD_BYTES);
    if spec.ring_frame_bytes().is_some_and(|bytes| bytes < needed) {
        let (frame_bytes, block_bytes) = ring_sizes(needed.into(), page_bytes());
        return Err(PortProblem::SmallRingFrames { mtu, frame_bytes, block_bytes });
    }
    Ok(())
}

/// Returns `framesz` and `blocksz` for a ring of `net_af_packet` whose slots hold `needed_bytes`.
///
/// Linux wants blocks of whole pages, and DPDK wants the slots to fill a block. A slot as large as a page of 64 KiB would not fit
/// into a packet buffer.
fn ring_sizes(needed_bytes: u64, page_bytes: u64) -> (u64, u64) {
    let block_bytes = needed_bytes.next_multiple_of(page_bytes);
    (needed_bytes.next_power_of_two().min(block_bytes), block_bytes)
}

/// Checks that a NIC is bound to a driver for DPDK, and that this user may open it. Without an IOMMU, DPDK needs physical addresses,
/// which only a node that `is_privileged` can read.
///
/// # Errors
/// The first problem.
pub fn access(nic: &PortSpec, is_privileged: bool) -> Result<(), PortProblem> {
    let target = |link| Some(folder(nic).join(link).read_link().ok()?.file_name()?.to_str()?.to_owned());
    let driver = target("driver").unwrap_or_else(|| "no driver".to_owned());
    let group = target("iommu_group").unwrap_or_default();
    let noiommu_file = format!("/dev/vfio/noiommu-{group}");
    let is_noiommu = Path::new(&noiommu_file).exists();
    check_binding(nic.name(), &driver, is_noiommu, is_privileged)?;
    if driver != "vfio-pci" {
        return Ok(());
    }
    let file = if is_noiommu { noiommu_file } else { format!("/dev/vfio/{group}") };
    eaccess(&*file, AccessFlags::R_OK | AccessFlags::W_OK).map_err(|_| PortProblem::NoAccess(file))
}

fn check_binding(nic: &str, driver: &str, is_noiommu: bool, is_privileged: bool) -> Result<(), PortProblem> {
    let is_uio = UIO_DRIVERS.contains(&driver);
    if !is_uio && driver != "vfio-pci" && !BIFURCATED_DRIVERS.contains(&driver) {
        return Err(PortProblem::NotBound { nic: nic.to_owned(), driver: driver.to_owned() });
    }
    if (is_uio || is_noiommu) && !is_privileged {
        return Err(PortProblem::NoIommu(nic.to_owned()));
    }
    Ok(())
}

/// Returns the NUMA node of a port's first NIC, if the machine tells.
pub fn numa_node(spec: &PortSpec) -> Option<u16> {
    let of_interface = || Some(Path::new("/sys/class/net").join(kernel_interface(spec)?).join("device"));
    let device = spec.nics().first().map(folder).or_else(of_interface)?;
    fs::read_to_string(device.join("numa_node")).ok()?.trim().parse().ok()
}

fn folder(nic: &PortSpec) -> PathBuf {
    Path::new("/sys/bus/pci/devices").join(nic.name())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const NIC: &str = "0000:03:00.0";

    #[test]
    fn rings_for_jumbo_frames_suit_each_page_size() {
        assert_eq!(ring_sizes(9100, 4 << 10), (12 << 10, 12 << 10));
        assert_eq!(ring_sizes(9100, 16 << 10), (16 << 10, 16 << 10));
        assert_eq!(ring_sizes(9100, 64 << 10), (16 << 10, 64 << 10));
    }

    #[test]
    fn only_a_privileged_node_may_use_a_nic_without_an_iommu() {
        for (driver, is_noiommu) in [("igb_uio", false), ("uio_pci_generic", false), ("vfio-pci", true)] {
            assert_eq!(check_binding(NIC, driver, is_noiommu, true), Ok(()));
            assert_eq!(
                check_binding(NIC, driver, is_noiommu, false),
                Err(PortProblem::NoIommu(NIC.to_owned()))
            );
        }
        assert_eq!(check_binding(NIC, "vfio-pci", false, false), Ok(()));
        assert_eq!(check_binding(NIC, "mlx5_core", false, false), Ok(()));
        assert_matches!(check_binding(NIC, "e1000", false, true), Err(PortProblem::NotBound { .. }));
    }
}
