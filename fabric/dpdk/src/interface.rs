//! What the kernel says about a network interface.

use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;
use std::{io, mem};

use fabric_netlink::{Netlink, attribute, encode};
use nix::libc;
use nix::net::if_::if_nametoindex;

/// A network interface of this host.
#[derive(Clone, Debug)]
pub(crate) struct Interface {
    pub(crate) name: String,
    pub(crate) index: u32,
}

/// The channels of an interface, as `ethtool -l` shows them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Channels {
    pub(crate) rx: u32,
    pub(crate) combined: u32,
}

impl Interface {
    pub(crate) fn find(name: &str) -> io::Result<Self> {
        Ok(Self { name: name.to_owned(), index: if_nametoindex(name)? })
    }

    /// Returns whether the interface is set up. It may have no carrier.
    pub(crate) fn is_up(&self) -> bool {
        self.has_flag(libc::IFF_UP)
    }

    /// Returns whether the interface is up, and has a carrier.
    pub(crate) fn is_running(&self) -> bool {
        self.has_flag(libc::IFF_RUNNING)
    }

    /// Lets Linux answer ARP on this interface only for the interface's own addresses. With `net_af_packet`, Linux gets each frame
    /// too. It would answer for the addresses of the host interface, with the wrong MAC address, and sooner than a worker.
    pub(crate) fn limit_arp(&self) {
        let setting = arp_ignore(&self.name);
        if is_zero(&setting) {
            // In a container, the setting may be read-only. `answers_all_arp` then stays true.
            _ = std::fs::write(&setting, "1");
        }
    }

    /// Returns whether Linux answers ARP on this interface for the addresses of other interfaces too.
    pub(crate) fn answers_all_arp(&self) -> bool {
        // Linux uses the higher of the two settings.
        !self.has_flag(libc::IFF_NOARP) && is_zero(&arp_ignore(&self.name)) && is_zero(&arp_ignore("all"))
    }

    /// Returns the MTU, or `None` if the interface is gone.
    pub(crate) fn mtu(&self) -> Option<u32> {
        let mut request = Request::new(&self.name);
        // SAFETY: this call follows no pointer in the request.
        if !unsafe { request.ask(libc::SIOCGIFMTU as _) } {
            return None;
        }
        // SAFETY: the call has written the MTU.
        Some(unsafe { request.0.ifr_ifru.ifru_mtu } as u32)
    }

    /// Removes the XDP program, if there is one.
    pub(crate) fn remove_xdp_program(&self) -> io::Result<()> {
        let output = Command::new("ip").args(["link", "set", "dev", &self.name, "xdp", "off"]).output()?;
        if !output.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
        }
        Ok(())
    }

    fn has_flag(&self, flag: i32) -> bool {
        let mut request = Request::new(&self.name);
        // SAFETY: this call follows no pointer in the request, and writes the flags.
        unsafe {
            request.ask(libc::SIOCGIFFLAGS as _) && i32::from(request.0.ifr_ifru.ifru_flags) & flag != 0
        }
    }

    /// Returns `None` if the driver does not tell.
    pub(crate) fn channels(&self) -> Option<Channels> {
        let mut channels = [GET_CHANNELS, 0, 0, 0, 0, 0, 0, 0, 0];
        // SAFETY: this is a `struct ethtool_channels`.
        let [.., rx, _, _, combined] = unsafe { self.ethtool(&mut channels) }.then_some(channels)?;
        Some(Channels { rx, combined })
    }

    /// Returns the number of queues that get packets, and their kind in the words of `ethtool -L`. `None` if the driver does not tell.
    pub(crate) fn receive_queues(&self) -> Option<(u32, &'static str)> {
        let Channels { rx, combined } = self.channels()?;
        // `ethtool -X` may have left some queues without flows.
        let mut table = vec![0; 2 + MAX_RSS_ENTRIES];
        table[..2].copy_from_slice(&[GET_RSS_TABLE, MAX_RSS_ENTRIES as u32]);
        // SAFETY: this is a `struct ethtool_rxfh_indir` with as many entries as it says.
        let last = unsafe { self.ethtool(&mut table) }.then(|| table[2..].iter().max().copied()).flatten();
        let queues = (rx + combined).min(last.map_or(u32::MAX, |last| last + 1));
        Some((queues, if combined > 0 { "combined" } else { "rx" }))
    }

    /// Returns whether the interface has `rxvlan on`. XDP then gets its frames without their tags.
    pub(crate) fn strips_vlan_tags(&self) -> bool {
        self.offload_flags() & RX_VLAN != 0
    }

    /// Turns `rxvlan` off, if the driver allows that.
    pub(crate) fn keep_vlan_tags(&self) {
        let flags = self.offload_flags();
        if flags & RX_VLAN != 0 {
            // SAFETY: this is a `struct ethtool_value`.
            unsafe { self.ethtool(&mut [SET_FLAGS, flags & !RX_VLAN]) };
        }
    }

    /// Turns checksum offload off, and with it segmentation offload, as `ethtool -K NAME tx off` does. Returns whether it succeeded.
    pub(crate) fn disable_transmit_offloads(&self) -> bool {
        // SAFETY: this is a `struct ethtool_value`.
        unsafe { self.ethtool(&mut [SET_TX_CHECKSUM, 0]) }
    }

    /// Turns `txvlan` off, so that the kernel writes VLAN tags into the frames. Returns whether it succeeded.
    pub(crate) fn send_vlan_tags(&self) -> bool {
        // SAFETY: this is a `struct ethtool_value`.
        unsafe { self.ethtool(&mut [SET_FLAGS, self.offload_flags() & !TX_VLAN]) }
    }

    fn offload_flags(&self) -> u32 {
        let mut value = [GET_FLAGS, 0];
        // SAFETY: this is a `struct ethtool_value`. If the call fails, it writes nothing.
        unsafe { self.ethtool(&mut value) };
        value[1]
    }

    /// Runs the ethtool command with which `data` begins. Returns whether it succeeded.
    ///
    /// # Safety
    /// `data` consists of integers, and is as long as the command's struct.
    unsafe fn ethtool<T>(&self, data: &mut [T]) -> bool {
        let mut request = Request::new(&self.name);
        request.0.ifr_ifru.ifru_data = data.as_mut_ptr().cast();
        // SAFETY: the caller's promise.
        unsafe { request.ask(libc::SIOCETHTOOL as _) }
    }

    /// Returns whether packets come from another kernel's memory and not from a wire. Their checksums may be unfinished.
    pub(crate) fn is_virtual(&self) -> bool {
        self.driver().is_none_or(|driver| VIRTUAL_DRIVERS.contains(&driver.as_str()))
    }

    pub(crate) fn is_veth(&self) -> bool {
        self.driver().is_some_and(|driver| driver == "veth")
    }

    /// Returns the name of the driver, or `None` if it does not tell.
    fn driver(&self) -> Option<String> {
        let mut info = [0_u8; DRIVER_INFO_BYTES];
        info[..4].copy_from_slice(&GET_DRIVER_INFO.to_ne_bytes());
        // SAFETY: `info` has as many bytes as this command writes.
        let is_known = unsafe { self.ethtool(&mut info) };
        if !is_known {
            return None;
        }
        let driver = info[4..].split(|byte| *byte == 0).next().unwrap_or_default();
        Some(String::from_utf8_lossy(driver).into_owned())
    }

    /// Returns whether the interface sends frames that an XDP program redirects to it. The kernel drops them silently if not: for instance on a
    /// virtual interface whose other end has neither GRO nor an XDP program.
    pub(crate) fn takes_redirected_frames(&self, features: Option<&mut Features>) -> bool {
        let features = features.and_then(|features| features.of(self));
        match features {
            Some(features) => features & SENDS_REDIRECTED != 0,
            None => self.is_known_card(),
        }
    }

    fn is_known_card(&self) -> bool {
        let driver = Path::new("/sys/class/net").join(&self.name).join("device/driver").read_link();
        driver.is_ok_and(|driver| CARDS.iter().any(|known| driver.ends_with(known)))
    }
}

/// Returns the path of an interface's setting `arp_ignore`.
fn arp_ignore(interface: &str) -> String {
    format!("/proc/sys/net/ipv4/conf/{interface}/arp_ignore")
}

fn is_zero(setting: &str) -> bool {
    std::fs::read_to_string(setting).is_ok_and(|value| value.trim() == "0")
}

/// The argument of an `ioctl` about an interface.
pub(crate) struct Request(pub(crate) libc::ifreq);

impl Request {
    pub(crate) fn new(name: &str) -> Self {
        // SAFETY: the struct has only integers and raw pointers.
        let mut request: libc::ifreq = unsafe { mem::zeroed() };
        let letters = request.ifr_name[..libc::IFNAMSIZ - 1].iter_mut().zip(name.bytes());
        letters.for_each(|(letter, byte)| *letter = byte as libc::c_char);
        Self(request)
    }

    /// # Safety
    /// `call` takes an `ifreq`. If it follows a pointer in the request, that pointer is valid for it.
    pub(crate) unsafe fn send(&mut self, file: impl AsFd, call: libc::Ioctl) -> io::Result<()> {
        // SAFETY: the caller's promise.
        let returned = unsafe { libc::ioctl(file.as_fd().as_raw_fd(), call, &raw mut self.0) };
        if returned < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// Sends the request through any socket. Returns whether it succeeded.
    ///
    /// # Safety
    /// As for [`send`](Self::send).
    unsafe fn ask(&mut self, call: libc::Ioctl) -> bool {
        // SAFETY: the caller's promise.
        UnixDatagram::unbound().and_then(|socket| unsafe { self.send(socket, call) }).is_ok()
    }
}

/// Asks the kernel what its interfaces can do for XDP.
pub(crate) struct Features {
    socket: Netlink,
    family: u16,
}

impl Features {
    /// Returns `None` before Linux 6.3, which does not tell.
    pub(crate) fn ask() -> Option<Self> {
        let mut socket = Netlink::open(libc::NETLINK_GENERIC).ok()?;
        let name = (libc::CTRL_ATTR_FAMILY_NAME as u16, &b"netdev\0"[..]);
        let reply =
            request_generic(&mut socket, libc::GENL_ID_CTRL as u16, libc::CTRL_CMD_GETFAMILY as u8, name)?;
        let family = u16::from_ne_bytes(*attribute(reply, libc::CTRL_ATTR_FAMILY_ID as u16)?.first_chunk()?);
        Some(Self { socket, family })
    }

    fn of(&mut self, interface: &Interface) -> Option<u64> {
        let index = interface.index.to_ne_bytes();
        let reply = request_generic(&mut self.socket, self.family, GET_DEVICE, (INTERFACE, &index))?;
        Some(u64::from_ne_bytes(*attribute(reply, FEATURES)?.first_chunk()?))
    }
}

/// Sends a command of generic netlink with one attribute. Returns the attributes of the reply, or `None` if the kernel refuses.
fn request_generic<'a>(
    socket: &'a mut Netlink,
    family: u16,
    command: u8,
    argument: (u16, &[u8]),
) -> Option<&'a [u8]> {
    // A `struct genlmsghdr` of version 1.
    let header = [command, 1, 0, 0];
    let payload = [&header[..], &encode(&[argument])].concat();
    socket.request(family, &payload, family).ok()??.get(header.len()..)
}

/// Drivers of network cards that can send redirected frames. They are listed because Linux before 6.3 does not tell.
const CARDS: [&str; 4] = ["i40e", "ice", "ixgbe", "mlx5_core"];

const VIRTUAL_DRIVERS: [&str; 8] =
    ["veth", "tun", "virtio_net", "vif", "bridge", "macvlan", "ipvlan", "netkit"];

// `ETHTOOL_GDRVINFO` and the size of `struct ethtool_drvinfo`, in which the driver's name follows the command.
const GET_DRIVER_INFO: u32 = 3;
const DRIVER_INFO_BYTES: usize = 196;

// `ETHTOOL_GCHANNELS` and `ETHTOOL_GRXFHINDIR`.
const GET_CHANNELS: u32 = 0x3c;
const GET_RSS_TABLE: u32 = 0x38;
const MAX_RSS_ENTRIES: usize = 4096;

// `ETHTOOL_GFLAGS`, `ETHTOOL_SFLAGS`, `ETH_FLAG_TXVLAN` and `ETH_FLAG_RXVLAN`.
const GET_FLAGS: u32 = 0x25;
const SET_FLAGS: u32 = 0x26;
const TX_VLAN: u32 = 1 << 7;
const RX_VLAN: u32 = 1 << 8;

// `ETHTOOL_STXCSUM`.
const SET_TX_CHECKSUM: u32 = 0x17;

// Of `linux/netdev.h`.
const GET_DEVICE: u8 = 1;
const INTERFACE: u16 = 1;
const FEATURES: u16 = 3;
const SENDS_REDIRECTED: u64 = 1 << 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_gives_the_same_answer_each_time() {
        let mut features = Features::ask();
        let loopback = Interface::find("lo").unwrap();
        let mut ask = || features.as_mut().map(|features| features.of(&loopback));
        let first = ask();
        assert_ne!(first, Some(None));
        (0..5000).for_each(|_| assert_eq!(ask(), first));
    }
}
