//! TCP segments as values and as frames.

use std::net::{Ipv4Addr, SocketAddrV4};

use fabric_dataplane::packet::checksum::{Sum, pseudo_v4};

pub(super) const CLIENT: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 1), 40_000);
pub(super) const SERVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 2), 11_211);
pub(super) const RST: u8 = 4;
pub(super) const ACK: u8 = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct Segment {
    pub(super) is_from_client: bool,
    pub(super) seq: u32,
    pub(super) ack: u32,
    pub(super) flags: u8,
    pub(super) window: u16,
    pub(super) stamp: u32,
    pub(super) echo: u32,
    pub(super) sack: Option<[u32; 2]>,
    pub(super) data: Vec<u8>,
    /// It has an option of IP, and its options of TCP are at odd offsets.
    pub(super) is_unusual: bool,
}

fn tcp_sum(tcp: &[u8]) -> u16 {
    pseudo_v4(*CLIENT.ip(), *SERVER.ip(), 6, tcp.len() as u16).then_bytes(tcp).checksum()
}

impl Segment {
    pub(super) fn frame(&self) -> Vec<u8> {
        let (from, to) = if self.is_from_client { (CLIENT, SERVER) } else { (SERVER, CLIENT) };
        let pair = |numbers: [u32; 2]| numbers.map(u32::to_be_bytes).concat();
        let mut options = [vec![1, 1, 8, 10], pair([self.stamp, self.echo])].concat();
        options.extend(self.sack.iter().flat_map(|edges| [vec![1, 1, 5, 10], pair(*edges)].concat()));
        options.rotate_left(self.is_unusual.into());
        let mut tcp = [from.port(), to.port()].map(u16::to_be_bytes).concat();
        tcp.extend(pair([self.seq, self.ack]));
        tcp.extend([(20 + options.len() as u8) << 2, self.flags]);
        tcp.extend([&self.window.to_be_bytes()[..], &[0; 4], &options, &self.data].concat());
        let sum = tcp_sum(&tcp);
        tcp[16..18].copy_from_slice(&sum.to_be_bytes());

        let ip_len = if self.is_unusual { 24 } else { 20 };
        let [high, low] = ((ip_len + tcp.len()) as u16).to_be_bytes();
        let mut ip = vec![0x40 + ip_len as u8 / 4, 0, high, low, 0, 0, 0x40, 0, 64, 6, 0, 0];
        ip.extend([from.ip().octets(), to.ip().octets()].concat());
        ip.resize(ip_len, 1);
        let sum = Sum::of(&ip).checksum();
        ip[10..12].copy_from_slice(&sum.to_be_bytes());
        [&[2; 12][..], &[8, 0], &ip, &tcp].concat()
    }

    /// Reads a frame. `None` if the checksum of TCP is wrong.
    pub(super) fn parse(frame: &[u8]) -> Option<Self> {
        let (ip, tcp) = frame[14..].split_at(usize::from(frame[14] & 15) * 4);
        assert_eq!(Sum::of(ip).checksum(), 0);
        assert_eq!(usize::from(u16::from_be_bytes([ip[2], ip[3]])), frame.len() - 14);
        let number = |at: usize| u32::from_be_bytes(*tcp[at..].first_chunk().unwrap());
        let (len, is_unusual) = (usize::from(tcp[12] >> 2), ip.len() > 20);
        let option = |at: usize| number(at - usize::from(is_unusual));
        (tcp_sum(tcp) == 0).then(|| Self {
            is_from_client: ip[12..16] == CLIENT.ip().octets(),
            seq: number(4),
            ack: number(8),
            flags: tcp[13],
            window: number(12) as u16,
            stamp: option(24),
            echo: option(28),
            sack: (len > 32).then(|| [option(36), option(40)]),
            data: tcp[len..].to_vec(),
            is_unusual,
        })
    }
}
