//! The processes that have a port of this machine, as `/proc` shows them.

use std::fs;
use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;

/// The process that listens at `port`, such as `memcached (process 812)`. `None` if it is another user's: only root sees the
/// sockets of others. `protocol` is `tcp` or `udp`.
pub(super) fn owner(protocol: &str, port: u16) -> Option<String> {
    let sockets = sockets(protocol, port);
    let name = |process: fs::DirEntry| {
        let id: u32 = process.file_name().to_str()?.parse().ok()?;
        files(&id.to_string()).iter().find(|file| sockets.contains(file))?;
        let name = fs::read_to_string(process.path().join("comm")).ok()?;
        Some(format!("{} (process {id})", name.trim_end()))
    };
    fs::read_dir("/proc").ok()?.flatten().find_map(name)
}

/// Whether this process alone listens at `port` over TCP.
pub fn is_own_port(port: u16) -> bool {
    let (sockets, own) = (sockets("tcp", port), files("self"));
    !sockets.is_empty() && sockets.iter().all(|socket| own.contains(socket))
}

/// Returns who listens at `port` of all IPv4 addresses over TCP, if anybody does.
pub(crate) fn wildcard_owner(port: u16) -> Option<String> {
    // State 0A is "listen".
    let ([table, _], listener) = (tables("tcp"), format!(" 00000000:{port:04X} 00000000:0000 0A "));
    table
        .contains(&listener)
        .then(|| owner("tcp", port).unwrap_or_else(|| "another user's process".to_owned()))
}

/// Returns whether an interface of this machine has `address`.
pub fn is_own_address(address: IpAddr) -> bool {
    let own = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let mut own = own.filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip()));
    address.is_loopback() || address.is_unspecified() || own.any(|own| own == address)
}

/// Returns whether a TCP connection at one of these local addresses has bytes that its peer has not acknowledged. Connections that
/// this process has closed count, too.
pub fn has_unacknowledged(addresses: &[SocketAddrV4]) -> bool {
    let addresses: Vec<String> = addresses.iter().flat_map(|address| spellings((*address).into())).collect();
    let waits = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // Number, local address, remote address, state, and the bytes to send and to read.
        let [_, local, _, state, queues, ..] = fields[..] else { return false };
        state != "0A" && !queues.starts_with("00000000:") && addresses.iter().any(|address| address == local)
    };
    tables("tcp")[0].lines().any(waits)
}

/// Returns the user whose TCP connection goes from `client` to `server`. `None` if the client is not on this machine, or has closed.
pub fn local_user(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let (client, server) = (spellings(client), spellings(server));
    let user = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // State 01 is "established". The kernel shows closed sockets as those of root, and without an inode.
        let [_, from, to, "01", _, _, _, user, _, inode, ..] = fields[..] else { return None };
        let is_it =
            inode != "0" && client.iter().any(|end| end == from) && server.iter().any(|end| end == to);
        user.parse().ok().filter(|_| is_it)
    };
    // A table that changes while it is read may skip a line.
    (0..3).find_map(|_| tables("tcp").iter().flat_map(|table| table.lines()).find_map(user))
}

/// The ways in which the tables write an address. A socket for IPv6 may have an IPv4 address.
fn spellings(address: SocketAddr) -> Vec<String> {
    let spell = |octets: &[u8]| {
        let words = octets.as_chunks().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
        format!("{}:{:04X}", words.collect::<String>(), address.port())
    };
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => vec![spell(&ip.octets()), spell(&ip.to_ipv6_mapped().octets())],
        IpAddr::V6(ip) => vec![spell(&ip.octets())],
    }
}

/// The kernel's tables of sockets, for IPv4 and IPv6.
fn tables(protocol: &str) -> [String; 2] {
    ["", "6"].map(|version| fs::read_to_string(format!("/proc/net/{protocol}{version}")).unwrap_or_default())
}

/// The sockets that listen at `port`, as links to them are called.
fn sockets(protocol: &str, port: u16) -> Vec<PathBuf> {
    let port = format!(":{port:04X}");
    let listening = |line: &str| {
        // Number, local address, remote address, five others, inode.
        let fields: Vec<&str> = line.split_whitespace().collect();
        let listens = fields.get(1)?.ends_with(&port) && fields.get(2)?.ends_with(":0000");
        listens.then(|| PathBuf::from(format!("socket:[{}]", fields.get(9).unwrap_or(&""))))
    };
    tables(protocol).iter().flat_map(|table| table.lines().filter_map(listening)).collect()
}

/// What a process has open.
fn files(process: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    files.filter_map(|file| fs::read_link(file.path()).ok()).collect()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn a_connection_has_a_user_until_its_client_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = std::net::TcpStream::connect(server).unwrap();
        let client = stream.local_addr().unwrap();
        assert_eq!(local_user(client, server), Some(nix::unistd::geteuid().as_raw()));
        assert_eq!(local_user(SocketAddr::from(([127, 0, 0, 2], client.port())), server), None);
        drop(stream);
        assert_eq!(local_user(client, server), None);
    }

    #[test]
    fn the_owner_of_a_port_is_found() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("[::1]:0").or_else(|_| UdpSocket::bind("127.0.0.1:0")).unwrap();
        let own = format!("(process {})", std::process::id());
        for (protocol, port) in
            [("tcp", tcp.local_addr().unwrap().port()), ("udp", udp.local_addr().unwrap().port())]
        {
            assert!(owner(protocol, port).unwrap().ends_with(&own));
        }
        assert!(is_own_port(tcp.local_addr().unwrap().port()) && !is_own_port(0));
    }
}
