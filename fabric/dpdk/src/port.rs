//! What a port is and does, and why one could not be opened.

use crate::errno::Errno;

/// What a device is, as it was set up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortInfo {
    /// Its name: PCI address, or driver and number.
    pub name: String,
    /// Its MAC address.
    pub mac: [u8; 6],
    /// The longest payload of a frame, in bytes.
    pub mtu: u16,
    /// The MTU that its kernel interface had before, if the port has lowered it.
    pub lowered_from_mtu: Option<u32>,
    /// Queues in use, as many to receive as to transmit: one for each worker.
    pub queues: u16,
    /// Whether it receives frames to any address. Drivers that cannot be told receive what they are given.
    pub promiscuous: bool,
}

/// A NIC of a bond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its PCI address.
    pub device: String,
    /// Whether its link is up.
    pub has_link: bool,
    /// Whether it has a link, and LACP lets it carry traffic.
    pub is_active: bool,
}

/// What a port counted since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortStatistics {
    /// Packets received.
    pub rx_packets: u64,
    /// Bytes received.
    pub rx_bytes: u64,
    /// Packets lost because no worker took them out of the receive queue in time.
    pub rx_missed: u64,
    /// Packets received in error.
    pub rx_errors: u64,
    /// Packets lost because the pool was empty.
    pub rx_no_mbuf: u64,
    /// Packets dropped because they were longer than a buffer, or `net_af_packet` has cut them off; see
    /// [`PoolConfig::data_room_bytes`](crate::PoolConfig::data_room_bytes).
    pub rx_too_long: u64,
    /// Packets sent.
    pub tx_packets: u64,
    /// Bytes sent.
    pub tx_bytes: u64,
    /// Packets that the device failed to send.
    pub tx_errors: u64,
    /// Packets dropped because the transmit queue was full.
    pub tx_refused: u64,
    /// Packets dropped because they were of another pool than the port's.
    pub tx_foreign: u64,
}

impl std::ops::Add for PortStatistics {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            rx_packets: self.rx_packets + other.rx_packets,
            rx_bytes: self.rx_bytes + other.rx_bytes,
            rx_missed: self.rx_missed + other.rx_missed,
            rx_errors: self.rx_errors + other.rx_errors,
            rx_no_mbuf: self.rx_no_mbuf + other.rx_no_mbuf,
            rx_too_long: self.rx_too_long + other.rx_too_long,
            tx_packets: self.tx_packets + other.tx_packets,
            tx_bytes: self.tx_bytes + other.tx_bytes,
            tx_errors: self.tx_errors + other.tx_errors,
            tx_refused: self.tx_refused + other.tx_refused,
            tx_foreign: self.tx_foreign + other.tx_foreign,
        }
    }
}

/// A port could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("port {device}: {problem}")]
pub struct PortError {
    /// The device, as configured.
    pub device: String,
    /// Why not.
    pub problem: PortProblem,
}

/// Why a port could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PortProblem {
    /// The device is open already, here or in another list of ports.
    #[error("it is open already; is it named twice?")]
    InUse,
    /// [`PortsConfig::workers`](crate::PortsConfig::workers) is 0.
    #[error("there is no worker to serve it")]
    NoWorkers,
    /// No driver takes the device.
    #[error(
        "DPDK has no such device: {0}. For a PCI device, is it bound to vfio-pci (dpdk-devbind.py -s)? \
         For a virtual one, is its driver installed, is its interface there (ip link), and may this user open it? \
         DPDK says more on standard error"
    )]
    NoDevice(Errno),
    /// The kernel does not know the interface of a virtual device.
    #[error("this machine has no interface {0}; name one that `ip link` lists")]
    NoInterface(String),
    /// The interface of a port that is opened again is not back yet. The message begins like that of [`Self::NoInterface`], so that a
    /// reload recognizes a problem that the node already has.
    #[error("this machine has no interface {0}; the port opens when there is an interface {0}")]
    InterfaceGone(String),
    /// The interface of a port that is opened again is down.
    #[error("its new interface is down; run `ip link set {0} up`")]
    InterfaceDown(String),
    /// The pool has too few free buffers to open a port again.
    #[error(
        "too few packet buffers are free, because net_af_xdp has lost some in earlier attempts; restart the node (more `packet_buffers` last longer)"
    )]
    NoBuffers,
    /// The driver has refused the new interface of a port.
    #[error("{problem}. To try again, recreate {interface}, or restart the node")]
    NotReopened {
        /// The name of the interface.
        interface: String,
        /// The driver's reason.
        problem: Box<PortProblem>,
    },
    /// The TAP interface cannot be created.
    #[error(
        "cannot create the TAP interface: {0}; the node needs /dev/net/tun and CAP_NET_ADMIN, and a name that no interface has"
    )]
    NoTap(String),
    /// No card has the PCI address.
    #[error("this machine has no NIC at this address; name one that `lspci -D` lists")]
    NoCard,
    /// The device has fewer queues than there are workers.
    #[error("it has {offered} {direction} queues, {workers} workers need one each; {hint}")]
    TooFewQueues {
        /// `receive` or `transmit`.
        direction: &'static str,
        /// Queues that it has.
        offered: u16,
        /// Workers that want one.
        workers: u16,
        /// What may help.
        hint: &'static str,
    },
    /// The interface has fewer queues than the arguments of `net_af_xdp` ask for.
    #[error(
        "`queue_count` and `start_queue` need {wanted} queues, and net_af_xdp can use {usable}; {remedy}"
    )]
    MissingQueues {
        /// Queues that the arguments need.
        wanted: u32,
        /// Queues of the interface that the driver accepts.
        usable: u32,
        /// The command or the setting that helps.
        remedy: String,
    },
    /// Packets arrive in queues that no worker reads.
    #[error(
        "it receives in {queues} queues, and workers read only {workers}, so the flows of the others are lost; {remedy}"
    )]
    UnservedQueues {
        /// Queues that get packets.
        queues: u32,
        /// The number of workers.
        workers: u16,
        /// The command or the setting that helps.
        remedy: String,
    },
    /// DPDK lacks the driver of a virtual device.
    #[error("DPDK's driver {0} is not installed; install the package librte-meta-net")]
    NoDriver(String),
    /// The kernel has not given a NIC to DPDK.
    #[error("the NIC {nic} is bound to {driver}; run `driverctl set-override {nic} vfio-pci`")]
    NotBound {
        /// Its PCI address.
        nic: String,
        /// The kernel's driver.
        driver: String,
    },
    /// A NIC is bound to a UIO driver, or to `vfio-pci` in its no-IOMMU mode, and the node cannot read physical addresses.
    #[error(
        "the NIC {0} is bound without an IOMMU, for which the service lacks the rights; turn the IOMMU on and run \
         `driverctl set-override {0} vfio-pci`, or use net_af_xdp"
    )]
    NoIommu(String),
    /// The user may not open the IOMMU group of a NIC.
    #[error("the node may not open {0}; give it to the node's group, as the package's udev rule does")]
    NoAccess(String),
    /// The device cannot have this MTU.
    #[error("an MTU of {wanted} is out of its range of {least} to {most}; change `mtu`")]
    Mtu {
        /// The MTU asked for.
        wanted: u16,
        /// The least it can.
        least: u16,
        /// The most it can.
        most: u16,
    },
    /// The slots in the rings of `net_af_packet` are shorter than a frame of the MTU.
    #[error(
        "its rings cut off frames of an MTU of {mtu}; add `framesz={frame_bytes},blocksz={block_bytes}` to the device"
    )]
    SmallRingFrames {
        /// The configured MTU.
        mtu: u16,
        /// A size of slots that suffices.
        frame_bytes: u64,
        /// A size of blocks that suits such slots.
        block_bytes: u64,
    },
    /// The buffers that a port of `net_af_packet` needs are too large for `net_af_xdp`.
    #[error("its packet buffers must fit into a page, but another port has `framesz={0}`; lower that")]
    LargeRingFrames(u16),
    /// The pool is too small for the fill rings of `net_af_xdp`.
    #[error(
        "the queues of net_af_xdp take {taken} packet buffers when they open, and there are {packets}; raise or remove `packet_buffers`"
    )]
    TooFewBuffers {
        /// Buffers in the pool.
        packets: u32,
        /// Buffers that the queues take.
        taken: u32,
    },
    /// A frame of the MTU does not fit in one packet buffer.
    #[error(
        "frames of up to {frame_bytes} bytes do not fit in packet buffers of {data_room_bytes}: make those larger"
    )]
    SmallBuffers {
        /// The longest frame, VLAN tags and FCS included.
        frame_bytes: u32,
        /// What a buffer of the pool holds.
        data_room_bytes: u16,
    },
    /// A step of the set-up failed.
    #[error("cannot {step}: {errno}. DPDK says more on standard error")]
    Step {
        /// What was being done.
        step: &'static str,
        /// DPDK's reason.
        errno: Errno,
    },
}

impl PortProblem {
    /// Returns whether the port's NIC or interface is not there. It may appear later.
    pub(crate) fn is_absence(&self) -> bool {
        matches!(self, Self::NoCard | Self::NoInterface(_))
    }
}
