//! One opened device: attached, configured and started; stopped, closed and detached when dropped.

use crate::busy_poll;
use crate::congestion::{CopySocket, PacketSocket};
use crate::errno::Errno;
use crate::events::{is_unbound, packet_files};
use crate::files::CloseOnExec;
use crate::guest::{self, Guest};
use crate::interface::Interface;
use crate::lock::InterfaceLock;
use crate::mempool::Mempool;
use crate::port::{Member, PortInfo, PortProblem, PortStatistics};
use crate::ports::PortsConfig;
use crate::probe::{self, kernel_interface, queue_hint};
use crate::reset;
use crate::spec::{Bus, PortSpec};
use crate::xdp_socket::{self, UnboundSocket};
use fabric_dpdk_sys as sys;
use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::io::{self, Write as _};
use std::mem;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// What a frame has besides its payload: Ethernet header, two VLAN tags, FCS.
const FRAME_OVERHEAD_BYTES: u32 = sys::RTE_ETHER_HDR_LEN + 2 * 4 + sys::RTE_ETHER_CRC_LEN;

/// Packets in each queue, unless the device wants another number.
pub(crate) const DESCRIPTORS: u16 = 1024;

/// The DPDK port numbers that are open. They make a [`Device`] the only one of its port, hence a queue that of one worker.
/// Locked while devices come and go, which DPDK wants done one after another.
static OPEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

fn open_ports() -> MutexGuard<'static, BTreeSet<u16>> {
    OPEN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A DPDK port that is ours alone.
#[derive(Debug)]
pub(crate) struct Device {
    port: u16,
    bus: Bus,
    info: PortInfo,
    /// The NICs of a bond: their PCI addresses, and their numbers in DPDK.
    members: Vec<(String, u16)>,
    /// The open files that tell of packets, by queue. Empty for network cards.
    files: Vec<Vec<RawFd>>,
    /// By queue: the socket of `net_af_xdp` that the worker has to flush. Empty for other drivers.
    copy_sockets: Vec<Option<CopySocket>>,
    /// By queue: the socket of `net_af_packet`. Empty for other drivers.
    packet_sockets: Vec<Option<PacketSocket>>,
    /// The frames that have found a ring of the `packet_sockets` full. The kernel resets its own count at each read.
    packet_drops: AtomicU64,
    /// The other end of a `net_vhost` port.
    pub(crate) guest: Option<&'static Guest>,
    /// The kernel's interface behind a port of `net_af_packet` or `net_af_xdp`.
    interface: Option<Interface>,
    /// Keeps other nodes from removing the program of a port with `xdp_prog`.
    _program_lock: Option<InterfaceLock>,
    /// The pool of a port of `net_af_xdp` whose sockets each have a UMEM of their own.
    xdp_pool: Option<Mempool>,
    /// Whether received packets may be truncated, or lack a checksum because their sender left it to checksum offload.
    pub(crate) is_unfinished: bool,
    /// DPDK wants one control call on a port at a time.
    control: Mutex<()>,
}

impl Device {
    /// Attaches, configures and starts the device.
    pub(crate) fn open(spec: &PortSpec, config: &PortsConfig) -> Result<Self, PortProblem> {
        probe::device(spec, config.workers)?;
        let mut open = open_ports();
        let _files = CloseOnExec::begin();
        // These libraries warn of much that does no harm. Their warnings are shown only if the port cannot be opened.
        // SAFETY: `OPEN` is locked, and the libraries run only while a device is opened or closed.
        unsafe { sys::fabric_bpf_collect_warnings() };
        let interface = kernel_interface(spec).and_then(|name| Interface::find(name).ok());
        let is_xdp = spec.is_xdp();
        if is_xdp && let Some(interface) = &interface {
            interface.keep_vlan_tags();
        }
        let program_lock = match &interface {
            Some(interface) if is_xdp => lock_interface(interface, spec),
            _ => None,
        };
        let earlier_mtu = interface.as_ref().and_then(Interface::mtu);
        let earlier = packet_files(spec);
        let members = spec.nics().into_iter().filter(|_| spec.is_bond());
        let members = members
            .map(|nic| Ok((nic.name().to_owned(), attach(&nic, &open)?)))
            .collect::<Result<_, PortProblem>>()?;
        let port = attach(spec, &open)?;
        // From here on, dropping it undoes what was done.
        let mut device = Self {
            port,
            bus: spec.bus(),
            info: PortInfo { name: spec.name().to_owned(), queues: config.workers, ..PortInfo::default() },
            files: vec![Vec::new(); usize::from(config.workers)],
            members,
            copy_sockets: Vec::new(),
            packet_sockets: Vec::new(),
            packet_drops: AtomicU64::new(0),
            guest: None,
            xdp_pool: (is_xdp && spec.argument("shared_umem").is_none()).then_some(config.pool),
            is_unfinished: interface.as_ref().is_some_and(|interface| !is_xdp || interface.is_virtual()),
            interface,
            _program_lock: program_lock,
            control: Mutex::new(()),
        };
        open.extend(device.numbers());
        if !is_xdp && let Some(interface) = &device.interface {
            interface.limit_arp();
        }
        // `net_af_packet` opens the sockets of all queues at once, in their order.
        for (index, file) in packet_files(spec).difference(&earlier).enumerate() {
            device.files[index % usize::from(config.workers)].push(*file);
        }
        let resets = Vec::from_iter(device.numbers().filter(|port| reset::is_due(*port)));
        let result = device.set_up(spec, config);
        if result.is_err() {
            resets.into_iter().for_each(reset::request);
            // SAFETY: a C string, which nobody writes while `OPEN` is locked.
            _ = io::stderr().write_all(unsafe { CStr::from_ptr(sys::fabric_bpf_warnings()) }.to_bytes());
        }
        if device.interface.as_ref().and_then(Interface::mtu) < earlier_mtu {
            device.info.lowered_from_mtu = earlier_mtu;
        }
        // Dropping the device takes this lock.
        drop(open);
        result.map(|()| device)
    }

    /// Returns DPDK's numbers of the port and of its members.
    fn numbers(&self) -> impl Iterator<Item = u16> {
        self.members.iter().map(|(_, port)| *port).chain([self.port])
    }

    /// Returns whether the device needs a reset, its interface is gone, or another interface has that name now.
    pub(crate) fn is_lost(&self) -> bool {
        self.numbers().any(reset::is_due)
            || self.interface.as_ref().is_some_and(|own| {
                Interface::find(&own.name).is_ok_and(|found| found.index != own.index)
                    || self.files.iter().flatten().copied().any(is_unbound)
            })
    }

    /// DPDK's number of the port.
    #[inline]
    pub(crate) fn number(&self) -> u16 {
        self.port
    }

    /// Returns the open files that tell of packets in a queue. They stay open as long as the device.
    pub(crate) fn files(&self, queue: u16) -> &[RawFd] {
        self.files.get(usize::from(queue)).map_or(&[], Vec::as_slice)
    }

    /// Returns the socket that has to be flushed after a transmit by this queue, if there is one.
    #[inline]
    pub(crate) fn copy_socket(&self, queue: u16) -> Option<CopySocket> {
        *self.copy_sockets.get(usize::from(queue))?
    }

    /// Returns whether the driver might wait for its link if this queue got packets now.
    #[inline]
    pub(crate) fn would_wait(&self, queue: u16) -> bool {
        self.packet_sockets.get(usize::from(queue)).copied().flatten().is_some_and(PacketSocket::is_congested)
    }

    pub(crate) fn info(&self) -> &PortInfo {
        &self.info
    }

    pub(crate) fn is_up(&self) -> bool {
        if self.is_bond() {
            return self.members().iter().any(|member| member.is_active);
        }
        self.has_link(self.port) && self.interface.as_ref().is_none_or(Interface::is_running)
    }

    #[inline]
    pub(crate) fn is_bond(&self) -> bool {
        !self.members.is_empty()
    }

    pub(crate) fn members(&self) -> Vec<Member> {
        let describe = |(device, port): &(String, u16)| {
            let has_link = self.has_link(*port);
            // SAFETY: the bond is open, and this only reads its state.
            let is_active = has_link && unsafe { sys::fabric_bond_is_distributing(self.port, *port) } != 0;
            Member { device: device.clone(), has_link, is_active }
        };
        self.members.iter().map(describe).collect()
    }

    fn has_link(&self, port: u16) -> bool {
        let _control = self.control();
        let mut link = sys::fabric_link::default();
        // SAFETY: the port is open, and `link` is ours to write.
        unsafe { sys::fabric_link_get(port, &mut link) == 0 && link.up }
    }

    /// Returns the counters of the driver and of its sockets, or zeros if the driver has none.
    pub(crate) fn statistics(&self) -> PortStatistics {
        let _control = self.control();
        let mut counted = sys::rte_eth_stats::default();
        // SAFETY: the port is open, and `counted` is ours to write.
        if unsafe { sys::rte_eth_stats_get(self.port, &mut counted) } != 0 {
            return PortStatistics::default();
        }
        PortStatistics {
            rx_packets: counted.ipackets,
            rx_bytes: counted.ibytes,
            rx_missed: counted.imissed + self.ring_overflows(),
            rx_errors: counted.ierrors,
            rx_no_mbuf: counted.rx_nombuf,
            tx_packets: counted.opackets,
            tx_bytes: counted.obytes,
            // `net_af_xdp` counts only the packets that it refuses, and the workers count those too.
            tx_errors: if self.copy_sockets.is_empty() { counted.oerrors } else { 0 },
            ..PortStatistics::default()
        }
    }

    /// Returns the number of frames that have found the receive ring of a socket full. The drivers do not report them.
    fn ring_overflows(&self) -> u64 {
        for socket in self.packet_sockets.iter().flatten() {
            self.packet_drops.fetch_add(socket.take_drops(), Ordering::Relaxed);
        }
        let xdp_drops: u64 =
            self.files.iter().flatten().copied().filter_map(xdp_socket::ring_overflows).sum();
        xdp_drops + self.packet_drops.load(Ordering::Relaxed)
    }

    fn control(&self) -> MutexGuard<'_, ()> {
        self.control.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_up(&mut self, spec: &PortSpec, config: &PortsConfig) -> Result<(), PortProblem> {
        // SAFETY: the ports are ours, and no worker has their queues yet.
        self.numbers().try_for_each(|port| unsafe { reset::prepare(port) })?;
        if self.is_bond() {
            // A bond takes its members at its first configuration. Only then does it know its limits, and whether it has RSS.
            // SAFETY: the port is ours and stopped, and DPDK copies the configuration.
            step("add its members", unsafe {
                sys::rte_eth_dev_configure(self.port, 1, 1, &Default::default())
            })?;
        }
        let device = self.describe()?;
        self.check(spec, &device, config)?;
        let mtu = config.mtu.filter(|mtu| !leaves_mtu_to_kernel(spec, &device, *mtu));
        let mut ethernet = ethernet_config(&device, config.workers, mtu);
        if self.is_bond() {
            // Fast free needs one pool, and LACPDUs come from the driver's own.
            ethernet.txmode.offloads = 0;
        }
        if spec.is_vhost() {
            spec.listens_at().into_iter().for_each(guest::remove_stale_socket);
            self.guest = Some(Guest::follow(self.port)?);
            ethernet.intr_conf.set_rxq(1);
        }
        // SAFETY: the port is ours and stopped; DPDK copies the configuration, whose pointers are null.
        let returned =
            unsafe { sys::rte_eth_dev_configure(self.port, config.workers, config.workers, &ethernet) };
        step("configure it", returned)?;
        // The first queue of `net_af_xdp` attaches the XDP program, which drivers refuse while the interface has a jumbo MTU.
        // Other drivers may compare the MTU with the buffers of their queues.
        if spec.is_xdp() {
            self.set_mtu(mtu)?;
            self.set_up_queues(spec, &device, &ethernet, config)?;
        } else {
            self.set_up_queues(spec, &device, &ethernet, config)?;
            self.set_mtu(mtu)?;
        }
        // SAFETY: the port is ours.
        let promiscuous = unsafe { sys::rte_eth_promiscuous_enable(self.port) };
        unless_unsupported("receive frames to any address (promiscuous)", promiscuous)?;
        if !spec.nics().is_empty() {
            // The promiscuous mode of `iavf` is for unicast only. Drivers that refuse this call need none, or have neither mode.
            // SAFETY: the port is ours.
            unsafe { sys::rte_eth_allmulticast_enable(self.port) };
        }
        // SAFETY: the port is ours, configured, and all its queues are set up.
        step("start it", unsafe { sys::rte_eth_dev_start(self.port) })?;
        if spec.is_vhost() {
            for (queue, files) in (0..).zip(&mut self.files) {
                // SAFETY: the port is ours and started. The file stays the same while guests come and go.
                let file = unsafe { sys::rte_eth_dev_rx_intr_ctl_q_get_fd(self.port, queue) };
                files.extend((file >= 0).then_some(file));
            }
        }
        if spec.is_xdp() && spec.argument("busy_budget").is_none() {
            self.files.iter().flatten().for_each(|socket| busy_poll::allow_wakeups(*socket));
        }
        self.prepare_for_congestion(spec);
        self.fill_info()
    }

    /// Keeps the driver of a kernel interface from waiting for its link.
    fn prepare_for_congestion(&mut self, spec: &PortSpec) {
        if spec.is_xdp() {
            // SAFETY: the sockets are those of this port, and no worker has its queues yet.
            let take_over = |files: &Vec<RawFd>| unsafe { CopySocket::take_over(*files.first()?) };
            self.copy_sockets = self.files.iter().map(take_over).collect();
        } else if spec.ring_frame_bytes().is_some() {
            // SAFETY: the sockets are those of this port.
            let socket = |files: &Vec<RawFd>| Some(unsafe { PacketSocket::new(*files.first()?) });
            self.packet_sockets = self.files.iter().map(socket).collect();
        }
    }

    fn describe(&self) -> Result<sys::rte_eth_dev_info, PortProblem> {
        let mut device = sys::rte_eth_dev_info::default();
        // SAFETY: the port is ours, and `device` is ours to write.
        step("describe it", unsafe { sys::rte_eth_dev_info_get(self.port, &mut device) })?;
        Ok(device)
    }

    /// What DPDK would refuse with a bare error number, or not at all.
    fn check(
        &self,
        spec: &PortSpec,
        device: &sys::rte_eth_dev_info,
        config: &PortsConfig,
    ) -> Result<(), PortProblem> {
        let workers = config.workers;
        let queues = [("receive", device.max_rx_queues), ("transmit", device.max_tx_queues)];
        if let Some(&(direction, offered)) = queues.iter().find(|(_, offered)| *offered < workers) {
            return Err(PortProblem::TooFewQueues { direction, offered, workers, hint: queue_hint(spec) });
        }
        let (least, most) = (device.min_mtu, device.max_mtu);
        if let Some(wanted) = config.mtu.filter(|mtu| !(least..=most).contains(mtu)) {
            return Err(PortProblem::Mtu { wanted, least, most });
        }
        let mtu = u32::from(config.mtu.unwrap_or(DEFAULT_MTU));
        let frame_bytes = (mtu + FRAME_OVERHEAD_BYTES).max(device.min_rx_bufsize);
        let data_room_bytes = config.pool.config().data_room_bytes;
        if frame_bytes > u32::from(data_room_bytes) {
            return Err(PortProblem::SmallBuffers { frame_bytes, data_room_bytes });
        }
        Ok(())
    }

    fn set_up_queues(
        &mut self,
        spec: &PortSpec,
        device: &sys::rte_eth_dev_info,
        ethernet: &sys::rte_eth_conf,
        config: &PortsConfig,
    ) -> Result<(), PortProblem> {
        let (mut rx_descriptors, mut tx_descriptors) = (DESCRIPTORS, DESCRIPTORS);
        // SAFETY: the port is ours, and both numbers are ours to write.
        let returned = unsafe {
            sys::rte_eth_dev_adjust_nb_rx_tx_desc(self.port, &mut rx_descriptors, &mut tx_descriptors)
        };
        step("choose the length of its queues", returned)?;
        // SAFETY: the port is ours. -1, any node, stays so in the unsigned type that the queues take.
        let node = unsafe { sys::rte_eth_dev_socket_id(self.port) } as u32;
        let mut rx = device.default_rxconf;
        rx.offloads = ethernet.rxmode.offloads;
        let mut tx = device.default_txconf;
        tx.offloads = ethernet.txmode.offloads;
        let pool: Mempool = config.pool;
        let set_up_rx =
            if spec.is_xdp() { sys::fabric_xdp_rx_queue_setup } else { sys::rte_eth_rx_queue_setup };
        for queue in 0..config.workers {
            let earlier = packet_files(spec);
            // SAFETY: the port is ours and stopped, the queue is one of those configured, and the pool is never freed.
            // `OPEN` is locked.
            let returned = unsafe { set_up_rx(self.port, queue, rx_descriptors, node, &rx, pool.as_ptr()) };
            step("set up a receive queue", returned)?;
            self.files[usize::from(queue)].extend(packet_files(spec).difference(&earlier));
            // SAFETY: as above.
            let returned =
                unsafe { sys::rte_eth_tx_queue_setup(self.port, queue, tx_descriptors, node, &tx) };
            step("set up a transmit queue", returned)?;
        }
        Ok(())
    }

    /// Drivers that know no MTU (files, memory) take any frame.
    fn set_mtu(&self, mtu: Option<u16>) -> Result<(), PortProblem> {
        let Some(mtu) = mtu else { return Ok(()) };
        // SAFETY: the port is ours and stopped.
        unless_unsupported("set the MTU", unsafe { sys::rte_eth_dev_set_mtu(self.port, mtu) })
    }

    fn fill_info(&mut self) -> Result<(), PortProblem> {
        let mut mac = sys::rte_ether_addr::default();
        // SAFETY: the port is ours, and `mac` is ours to write.
        step("read its MAC address", unsafe { sys::rte_eth_macaddr_get(self.port, &mut mac) })?;
        let mut mtu = 0;
        // SAFETY: the port is ours, and `mtu` is ours to write.
        step("read its MTU", unsafe { sys::rte_eth_dev_get_mtu(self.port, &mut mtu) })?;
        // SAFETY: the port is ours.
        let promiscuous = unsafe { sys::rte_eth_promiscuous_get(self.port) } == 1;
        (self.info.mac, self.info.mtu, self.info.promiscuous) = (mac.addr_bytes, mtu, promiscuous);
        Ok(())
    }
}

impl Drop for Device {
    /// `net_af_xdp` frees neither its sockets nor the buffers in their rings. This does so if the interface is gone. Otherwise they are
    /// lost, because the kernel may still use them.
    fn drop(&mut self) {
        let mut open = open_ports();
        let description = self.describe();
        let mut unbound = Vec::new();
        if let Some(pool) = self.xdp_pool {
            unbound.extend(self.files.iter().flatten().copied().filter_map(UnboundSocket::new));
            // SAFETY: the sockets are those of this port, each once. Whoever can poll it keeps the device from being dropped.
            unbound.iter().for_each(|socket| unsafe { socket.free_buffers(pool) });
        }
        // SAFETY: the port is ours, and nobody can poll its queues any more: whoever can, keeps the device from being dropped.
        // Stopping a port that was not started does nothing. Errors leave nothing to do.
        unsafe { sys::rte_eth_dev_stop(self.port) };
        self.numbers().for_each(|port| _ = open.remove(&port));
        if reset::is_due(self.port) {
            return;
        }
        // SAFETY: the port is ours and stopped.
        unsafe { sys::rte_eth_dev_close(self.port) };
        if let (Bus::Vdev, Ok(description)) = (self.bus, description) {
            // SAFETY: the device was there before its port was closed, and only this removes it.
            unsafe { sys::rte_dev_remove(description.device) };
        }
        // SAFETY: the port is closed.
        unbound.into_iter().for_each(|socket| unsafe { socket.close() });
    }
}

/// The MTU of a device that is told none.
pub(crate) const DEFAULT_MTU: u16 = 1500;

/// What DPDK adds to an MTU to get a frame's length.
const HEADER_AND_FCS_BYTES: u32 = 18;

/// Locks the interface of an AF_XDP port. For a port with `xdp_prog`, this removes the program of a killed node, because the driver then
/// refuses an interface that has one. Returns `None`, and removes nothing, if a running node has the interface.
fn lock_interface(interface: &Interface, spec: &PortSpec) -> Option<InterfaceLock> {
    let lock = InterfaceLock::take(&interface.name).ok()??;
    if spec.argument("xdp_prog").is_some() {
        // If the program stays, the driver reports it.
        _ = interface.remove_xdp_program();
    }
    Some(lock)
}

/// Finds the device's port; makes the device if it is virtual or has not been probed yet.
fn attach(spec: &PortSpec, open: &BTreeSet<u16>) -> Result<u16, PortProblem> {
    let text = |text: &str| CString::new(text).expect("a PortSpec holds no control characters");
    let (name, device_string) = (text(spec.name()), text(spec.device_string()));
    let find = || {
        let mut port = 0;
        // SAFETY: a C string, and a number that is ours to write.
        let returned = unsafe { sys::rte_eth_dev_get_port_by_name(name.as_ptr(), &mut port) };
        Errno::check(returned).map(|_| port)
    };
    let port = find().or_else(|_| {
        // SAFETY: a C string, which DPDK copies; `OPEN` is locked, so devices come one after another.
        Errno::check(unsafe { sys::rte_dev_probe(device_string.as_ptr()) }).and_then(|_| find())
    });
    let port = port.map_err(PortProblem::NoDevice)?;
    if open.contains(&port) { Err(PortProblem::InUse) } else { Ok(port) }
}

/// Whether the MTU cannot be told to DPDK and is the kernel interface's alone: net_af_packet claims to take frames of
/// up to 1518 bytes, so that DPDK refuses a larger MTU, but takes whatever fits into its `framesz`.
fn leaves_mtu_to_kernel(spec: &PortSpec, device: &sys::rte_eth_dev_info, mtu: u16) -> bool {
    let frame = u32::from(mtu) + HEADER_AND_FCS_BYTES;
    spec.vdev_driver() == Some("net_af_packet") && frame > device.max_rx_pktlen
}

/// Everything else stays at the driver's defaults, all offloads but fast free off.
fn ethernet_config(device: &sys::rte_eth_dev_info, workers: u16, mtu: Option<u16>) -> sys::rte_eth_conf {
    let mut ethernet = sys::rte_eth_conf::default();
    ethernet.rxmode.mtu = u32::from(mtu.unwrap_or(0));
    ethernet.txmode.offloads = device.tx_offload_capa & sys::FABRIC_TX_FAST_FREE;
    let hashes = device.flow_type_rss_offloads & sys::FABRIC_RSS_HASHES;
    if workers > 1 && hashes != 0 {
        ethernet.rxmode.mq_mode = sys::RTE_ETH_MQ_RX_RSS;
        ethernet.rx_adv_conf.rss_conf.rss_hf = hashes;
    }
    ethernet
}

pub(crate) fn step(step: &'static str, returned: i32) -> Result<(), PortProblem> {
    Errno::check(returned).map(mem::drop).map_err(|errno| PortProblem::Step { step, errno })
}

pub(crate) fn unless_unsupported(what: &'static str, returned: i32) -> Result<(), PortProblem> {
    if returned == -Errno::ENOTSUP.0 { Ok(()) } else { step(what, returned) }
}
