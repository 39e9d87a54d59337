//! One client port, two server ports, a worker with the function, and a clock that the test moves.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::function::{NetworkFunction, WorkerId};
use fabric_dataplane::io::{PacketBuf, PortId};
use fabric_dataplane::memory::{MemoryIo, MemoryPacket};
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::packet::checksum::Sum;
use fabric_dataplane::packet::udp4::{self, Udp4, Udp4Spec};
use fabric_dataplane::stations::{Stations, StationsConfig};
use fabric_dataplane::time::Nanos;
use fabric_dataplane::worker::{Mailboxes, Worker};
use memcached_bridge::hashing::Placement;
use memcached_bridge::hot::CacheLimits;
use memcached_bridge::members::Probing;
use memcached_bridge::protocol::udp::Frame;

use crate::kernel::KernelPool;
use crate::pool::{NodeAddress, Pool, Server};
use crate::{MemcachedSwitch, PoolState};

pub(super) const CLIENTS: PortId = PortId(0);
pub(super) const VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 100);
pub(super) const NODE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 254);
pub(super) const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
pub(super) const STRANGER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
pub(super) const NODE_MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 0xfe]);
pub(super) const CLIENT_MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);
/// A client that is bound to no port.
pub(super) const NEIGHBOUR_MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 2]);
pub(super) const CLIENT_PORT: u16 = 40_000;
pub(super) const SERVICE: u16 = 11_211;
pub(super) const UPSTREAM: u16 = 20_000;
pub(super) const START: Nanos = Nanos(1_000_000_000);
pub(super) const LEASE: Duration = Duration::from_secs(1);

pub(super) fn server_mac(index: usize) -> MacAddr {
    MacAddr([2, 0, 0, 0, 1, index as u8])
}

pub(super) fn server_port(index: usize) -> PortId {
    PortId(1 + index as u16)
}

/// A datagram that left the switch.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) dst_mac: MacAddr,
    pub(super) src_mac: MacAddr,
    pub(super) udp: Udp4,
    pub(super) frame: Frame,
    pub(super) body: Vec<u8>,
}

impl Sent {
    pub(super) fn read(packet: &MemoryPacket) -> Option<Self> {
        let bytes = packet.bytes();
        let udp = Udp4::parse(bytes)?;
        assert!(udp.checksums_ok(bytes), "checksums of {udp:?}");
        let (frame, body) = Frame::parse(&bytes[udp.payload..udp.end])?;
        let mac = |at: usize| MacAddr(*bytes[at..].first_chunk().unwrap());
        Some(Self { dst_mac: mac(0), src_mac: mac(6), udp, frame, body: body.to_vec() })
    }

    pub(super) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }
}

/// A worker with one function, and the state that the function shares.
pub(super) struct Switch<S> {
    pub(super) worker: Worker<MemoryIo>,
    pub(super) state: S,
    pub(super) now: Nanos,
}

/// A switch in front of servers.
pub(super) type Rig = Switch<Arc<PoolState>>;

impl<S> Switch<S> {
    /// Starts a worker with one port for the client, and one more port for each of `others`.
    pub(super) fn start(
        state: S,
        function: impl NetworkFunction<MemoryPacket> + 'static,
        others: &[MacAddr],
    ) -> Self {
        let stations = Arc::new(Stations::new(StationsConfig::default()));
        for (port, mac) in (0..).zip([&[CLIENT_MAC], others].concat()) {
            stations.pin(0, mac, PortId(port)).unwrap();
        }
        let io = MemoryIo::new(1 + others.len() as u16);
        let worker = Worker::new(WorkerId(0), io, stations, Mailboxes::new(1, 64), vec![Box::new(function)]);
        let mut switch = Self { worker, state, now: START };
        switch.step();
        switch
    }

    pub(super) fn step(&mut self) {
        self.worker.step(self.now);
    }

    /// Lets time pass, a tick at a time.
    pub(super) fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + Duration::from_millis(1);
            self.step();
        }
    }

    pub(super) fn arrive(&mut self, port: PortId, frame: &[u8]) {
        assert!(self.worker.io().arrive(port, frame));
        self.step();
    }

    /// Everything that left `port`, in order.
    pub(super) fn sent(&mut self, port: PortId) -> Vec<Sent> {
        std::iter::from_fn(|| self.worker.io().take_sent(port))
            .filter_map(|packet| Sent::read(&packet))
            .collect()
    }

    pub(super) fn sent_raw(&mut self, port: PortId) -> Vec<Vec<u8>> {
        std::iter::from_fn(|| self.worker.io().take_sent(port))
            .map(|packet| packet.bytes().to_vec())
            .collect()
    }
}

fn server(index: usize) -> Server {
    Server { name: format!("mc{index}"), mac: server_mac(index), is_identified: true, port: None, weight: 1 }
}

pub(super) fn pool(servers: usize, cache: bool) -> Pool {
    Pool {
        name: "web".into(),
        vip: VIP,
        service_port: SERVICE,
        vlan: None,
        servers: (0..servers).map(server).collect(),
        placement: Placement::default(),
        clients: vec!["10.0.0.0/24".parse().unwrap()],
        tracks_tcp: false,
        cache: cache.then_some(CacheLimits { capacity_bytes: 1 << 20, lease: LEASE, hot_threshold: 2 }),
        shared: false,
        probing: Probing {
            interval: Duration::from_secs(3600),
            failures: 3,
            auto_eject: true,
            flush_on_return: false,
        },
        node: NodeAddress { mac: NODE_MAC, ip: NODE, kernel_answers_arp: false },
        upstream_port: UPSTREAM,
    }
}

impl Rig {
    pub(super) fn new(servers: usize, cache: bool) -> Self {
        Self::with(pool(servers, cache))
    }

    pub(super) fn with(pool: Pool) -> Self {
        Self::with_kernel(pool, None)
    }

    /// A worker that shares its tables with the kernel.
    pub(super) fn with_kernel(pool: Pool, kernel: Option<KernelPool>) -> Self {
        let servers = pool.servers.len();
        let state = PoolState::new(pool, 1, 7, kernel).unwrap();
        let function = MemcachedSwitch::new(Arc::clone(&state), WorkerId(0));
        let mut rig = Self::start(state, function, &Vec::from_iter((0..servers).map(server_mac)));
        // The first probes, which no test waits for.
        for index in 0..servers {
            rig.sent(server_port(index));
        }
        rig
    }

    /// Replaces the pool's servers by those with these numbers, and runs one tick.
    pub(super) fn reload(&mut self, servers: &[usize]) {
        self.state.replace_servers(servers.iter().copied().map(server).collect(), None, self.now).unwrap();
        self.pass(Duration::from_millis(1));
    }

    /// A request of the client.
    pub(super) fn ask(&mut self, request_id: u16, body: &str) {
        let frame = request(CLIENT, Frame::single(request_id), body.as_bytes());
        self.arrive(CLIENTS, &frame);
    }

    /// A server's reply to what was `asked` of it.
    pub(super) fn reply(&mut self, server: usize, asked: &Sent, body: &str) {
        self.reply_frame(server, asked, Frame::single(asked.frame.request_id), body.as_bytes());
    }

    pub(super) fn reply_frame(&mut self, server: usize, asked: &Sent, frame: Frame, body: &[u8]) {
        let from = (server_mac(server), asked.udp.dst.into(), asked.udp.dst_port);
        let to = (asked.src_mac, asked.udp.src.into(), asked.udp.src_port);
        self.arrive(server_port(server), &datagram(from, to, frame, body));
    }

    /// What the client got, as `(request id, text)`.
    pub(super) fn got(&mut self) -> Vec<(u16, String)> {
        self.sent(CLIENTS).into_iter().map(|sent| (sent.frame.request_id, sent.text().to_string())).collect()
    }

    /// The index of the server of `key`.
    pub(super) fn home(&self, key: &str) -> usize {
        usize::from(self.state.servers().members().ring().locate(key.as_bytes()).0)
    }

    /// The `n`-th key of server `server`.
    pub(super) fn key_of(&self, server: usize, n: usize) -> String {
        (0..).map(|i| format!("key{i}")).filter(|key| self.home(key) == server).nth(n).unwrap()
    }

    /// Makes `key` hot: asks for it until the node fetches it, and answers with `value`. Forgets what the client got so far.
    pub(super) fn heat(&mut self, key: &str, value: &str, cas: u64, ttl: i64) {
        let server = self.home(key);
        let fill = self.cause_fill(key).expect("a fill was sent");
        assert_eq!(fill.text(), format!("mg {key} v f c t k\r\n"));
        self.reply(server, &fill, &format!("VA {} f5 c{cas} t{ttl} k{key}\r\n{value}\r\n", value.len()));
        self.sent(CLIENTS);
    }

    /// Asks for `key` often enough to make it hot. Returns the fill, if the node sends one.
    pub(super) fn cause_fill(&mut self, key: &str) -> Option<Sent> {
        for _ in 0..2 {
            self.ask(99, &format!("get {key}\r\n"));
        }
        self.take_fill(self.home(key))
    }

    /// The fill that was sent to `server`, if one was; what else was sent there is forgotten.
    pub(super) fn take_fill(&mut self, server: usize) -> Option<Sent> {
        self.sent(server_port(server)).into_iter().find(|sent| sent.body.starts_with(b"mg "))
    }

    pub(super) fn counter(&mut self, name: &str) -> u64 {
        self.worker.publish();
        let (published, _) = self.state.of_worker(WorkerId(0));
        published.read().find(|(counter, ..)| *counter == name).map(|(.., value)| value).expect("a counter")
    }
}

/// A request datagram from `ip` to the virtual address.
pub(super) fn request(ip: Ipv4Addr, frame: Frame, body: &[u8]) -> Vec<u8> {
    request_from(ip, CLIENT_PORT, frame, body)
}

pub(super) fn request_from(ip: Ipv4Addr, port: u16, frame: Frame, body: &[u8]) -> Vec<u8> {
    datagram((CLIENT_MAC, ip, port), (NODE_MAC, VIP, SERVICE), frame, body)
}

/// A reply to the client from the virtual address, sent by the station `mac`.
pub(super) fn reply_from(mac: MacAddr, port: u16) -> Vec<u8> {
    let body = b"VALUE k 0 16\r\n0123456789abcdef\r\nEND\r\n";
    datagram((mac, VIP, port), (CLIENT_MAC, CLIENT, CLIENT_PORT), Frame::single(3), body)
}

/// The sender or the receiver of a datagram.
type End = (MacAddr, Ipv4Addr, u16);

fn datagram(
    (src_mac, src, src_port): End,
    (dst_mac, dst, dst_port): End,
    frame: Frame,
    body: &[u8],
) -> Vec<u8> {
    let (src, dst) = (src.into(), dst.into());
    let spec = Udp4Spec { dst_mac, src_mac, vlan: 0, src, dst, src_port, dst_port, ttl: 64, id: 0 };
    let payload = [&frame.to_bytes()[..], body].concat();
    let mut bytes = vec![0; spec.headers_len()];
    udp4::write_headers(&mut bytes, &spec, payload.len(), Sum::of(&payload));
    bytes.extend(payload);
    bytes
}

/// Puts the right checksum into the IPv4 header of an untagged frame.
pub(super) fn write_header_checksum(frame: &mut [u8]) {
    let header = 14..14 + usize::from(frame[14] & 0xf) * 4;
    frame[24..26].fill(0);
    let sum = Sum::of(&frame[header]).checksum();
    frame[24..26].copy_from_slice(&sum.to_be_bytes());
}

/// The fragments of an untagged frame, each with at most `size` bytes of IP payload (a multiple of eight).
pub(super) fn fragments(frame: &[u8], size: usize) -> Vec<Vec<u8>> {
    let (headers, payload) = frame.split_at(34);
    let count = payload.len().div_ceil(size);
    payload
        .chunks(size)
        .enumerate()
        .map(|(index, chunk)| {
            let mut fragment = [headers, chunk].concat();
            let more = u16::from(index + 1 < count) << 13;
            fragment[16..18].copy_from_slice(&(20 + chunk.len() as u16).to_be_bytes());
            fragment[20..22].copy_from_slice(&(more | (index * size / 8) as u16).to_be_bytes());
            write_header_checksum(&mut fragment);
            fragment
        })
        .collect()
}
