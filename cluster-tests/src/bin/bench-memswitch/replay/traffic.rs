//! The frames that are replayed. They are the same in each run.

use std::net::{Ipv4Addr, SocketAddrV4};

use cluster_tests::memcached::{RequestId, frame};
use cluster_tests::rack::{MEMCACHED_PORT, VIP};
use cluster_tests::random::Random;
use cluster_tests::wire::{Datagram, Ethernet, Mac, ethertype};

pub(super) const NODE_MAC: Mac = Mac([0x02, 0, 0, 0x77, 0, 0xfe]);
pub(super) const SERVERS_PER_POOL: u8 = 4;
pub(super) const SYSLOG_PORT: u16 = 514;
/// The number of keys in [`Traffic::Hits`].
pub(super) const HOT_KEYS: usize = 500;
/// The number of keys from which all other traffic draws.
const KEYS: usize = 100_000;
const FRAMES: u16 = 4096;
/// The last byte of the first client's addresses. The rack's own server has a lower one.
const FIRST_CLIENT: u8 = 21;
const CLIENTS: usize = 16;
const PORTS_PER_CLIENT: usize = 256;
/// The last byte of the addresses of a host behind port `out` that is no server.
const BYSTANDER: u8 = 201;

/// The length of keys.
#[derive(Clone, Copy)]
pub(crate) enum KeyLength {
    Bytes(usize),
    /// 20 to 60 bytes.
    Mixed,
}

impl KeyLength {
    /// Returns the key with this number.
    pub(super) fn key(self, number: usize) -> String {
        let bytes = match self {
            Self::Bytes(bytes) => bytes,
            Self::Mixed => 20 + number % 41,
        };
        format!("{number:0bytes$}")
    }
}

/// A kind of frames, and what the node has to do with them.
#[derive(Clone, Copy)]
pub(crate) enum Traffic {
    /// Gets that go on to the servers of the first pool.
    Redirects(KeyLength),
    /// Gets that the node answers from its cache.
    Hits { keys: KeyLength, value_bytes: usize },
    /// The servers' replies to gets, with keys of mixed length and values of 32 bytes.
    Replies,
    /// Gets for a host that is no server.
    Other,
    /// Lines of syslog, of which one in a hundred matches the filter.
    Syslog,
}

impl Traffic {
    /// Returns the name of the counter that has to count nearly all frames.
    pub(super) fn counter(self) -> &'static str {
        match self {
            Self::Redirects(_) => "redirected",
            Self::Hits { .. } => "hits",
            Self::Replies | Self::Other => "switched",
            Self::Syslog => "unmatched",
        }
    }

    pub(super) fn frames(self) -> Vec<Vec<u8>> {
        let mut random = Random::new(99);
        (0..FRAMES).map(|id| self.frame(id, &mut random)).collect()
    }

    fn frame(self, id: u16, random: &mut Random) -> Vec<u8> {
        let port = 20_000 + random.below(PORTS_PER_CLIENT) as u16;
        let client = Endpoint::host(FIRST_CLIENT + random.below(CLIENTS) as u8, port);
        let pool = Endpoint { mac: NODE_MAC, address: SocketAddrV4::new(VIP, MEMCACHED_PORT) };
        let number = random.below(KEYS);
        let framed = |text: String| frame(RequestId(id), 0, 1, text.as_bytes());
        let get = |key: String| framed(format!("get {key}\r\n"));
        match self {
            Self::Redirects(keys) => client.frame_to(pool, get(keys.key(number))),
            Self::Hits { keys, .. } => client.frame_to(pool, get(keys.key(number % HOT_KEYS))),
            Self::Replies => {
                let server =
                    Endpoint { mac: server_mac(random.below(SERVERS_PER_POOL.into()) as u8), ..pool };
                let reply = format!("VALUE {} 0 32\r\n{number:032}\r\nEND\r\n", KeyLength::Mixed.key(number));
                server.frame_to(Endpoint::host(BYSTANDER, port), framed(reply))
            }
            Self::Other => {
                let key = KeyLength::Bytes(16).key(number);
                client.frame_to(Endpoint::host(BYSTANDER, MEMCACHED_PORT), get(key))
            }
            Self::Syslog => {
                let level = if id % 100 == 7 { "error" } else { "debug" };
                let line =
                    format!("<14>Dec 22 12:00:00 web-1 checkout[{id}]: {level}: order {id} took 12 ms");
                client.frame_to(Endpoint::host(BYSTANDER, SYSLOG_PORT), line.into_bytes())
            }
        }
    }
}

/// Returns a frame of the bystander, from which the switch learns its port.
pub(super) fn greeting() -> Vec<u8> {
    Endpoint::host(BYSTANDER, 9).frame_to(Endpoint::host(FIRST_CLIENT, 9), b"hello".to_vec())
}

/// Returns the address of a server that exists only in the configuration.
pub(super) fn server_mac(server: u8) -> Mac {
    Mac([0x02, 0, 0, 0x77, 1, server])
}

#[derive(Clone, Copy)]
struct Endpoint {
    mac: Mac,
    address: SocketAddrV4,
}

impl Endpoint {
    fn host(last_byte: u8, port: u16) -> Self {
        let address = SocketAddrV4::new(Ipv4Addr::new(10, 77, 0, last_byte), port);
        Self { mac: Mac([0x02, 0, 0, 0x77, 0, last_byte]), address }
    }

    fn frame_to(self, to: Self, payload: Vec<u8>) -> Vec<u8> {
        let datagram = Datagram { from: self.address, to: to.address, id: 0, payload };
        Ethernet { to: to.mac, from: self.mac, vlan: None }.frame(ethertype::IPV4, &datagram.packet())
    }
}
