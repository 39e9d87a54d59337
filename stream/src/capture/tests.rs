use std::io::BufReader;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};

use fabric_dataplane::packet::udp4::{Udp4Spec, write_headers};
use fabric_dataplane::packet::{MacAddr, Sum};
use pcap_file::pcap::{PcapHeader, PcapTsResolution, PcapWriter, RawPcapPacket};
use pcap_file::pcapng::PcapNgWriter;
use pcap_file::pcapng::blocks::enhanced_packet::EnhancedPacketBlock;
use pcap_file::pcapng::blocks::interface_description::InterfaceDescriptionBlock;
use pcap_file::{DataLink, Endianness};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;

const SENDER: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 7);
const RECEIVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 1, 9), 514);
const ETHERNET: &[u8] = b"ddddddssssss\x08\x00";
/// Each link type, with a header that IPv4 follows.
const LINKS: [(DataLink, &[u8]); 8] = [
    (DataLink::ETHERNET, ETHERNET),
    (DataLink::ETHERNET, b"ddddddssssss\x81\x00\x00\x07\x08\x00"),
    (DataLink::LINUX_SLL, b"\0\0\0\x01\0\x06ssssss\0\0\x08\x00"),
    (DataLink::LINUX_SLL2, b"\x08\x00\0\0\0\0\0\x02\0\x01\0\x06ssssss\0\0"),
    (DataLink::NULL, b"\x02\0\0\0"),
    (DataLink::LOOP, b"\0\0\0\x02"),
    (DataLink::RAW, b""),
    (DataLink::IPV4, b""),
];

/// The way in which a capture is written.
#[derive(Clone, Copy, Debug)]
struct Writer {
    /// The resolution of pcap, or `None` for pcapng.
    resolution: Option<PcapTsResolution>,
    endianness: Endianness,
    link: DataLink,
    link_header: &'static [u8],
    snaplen: usize,
}

const TCPDUMP: Writer = Writer {
    resolution: Some(PcapTsResolution::MicroSecond),
    endianness: Endianness::Little,
    link: DataLink::ETHERNET,
    link_header: ETHERNET,
    snaplen: 262_144,
};

impl Writer {
    /// Returns a capture of IP packets.
    fn write(self, packets: &[Vec<u8>]) -> Vec<u8> {
        let Self { endianness, link, snaplen, .. } = self;
        let frames = packets.iter().map(|packet| {
            let frame = [self.link_header, packet].concat();
            (frame[..frame.len().min(snaplen)].to_vec(), frame.len() as u32)
        });
        let Some(ts_resolution) = self.resolution else {
            let mut writer = PcapNgWriter::with_endianness(Vec::new(), endianness).unwrap();
            for link in [DataLink::USB_LINUX, link] {
                writer.write_pcapng_block(InterfaceDescriptionBlock::new(link, 0)).unwrap();
            }
            for (data, original_len) in frames {
                let data = data.into();
                let block = EnhancedPacketBlock { interface_id: 1, original_len, data, ..Default::default() };
                writer.write_pcapng_block(block).unwrap();
            }
            return writer.into_inner();
        };
        let header = PcapHeader { datalink: link, ts_resolution, endianness, ..Default::default() };
        let mut writer = PcapWriter::with_header(Vec::new(), header).unwrap();
        for (data, orig_len) in frames {
            let incl_len = data.len() as u32;
            let packet = RawPcapPacket { ts_sec: 0, ts_frac: 0, incl_len, orig_len, data: data.into() };
            writer.write_raw_packet(&packet).unwrap();
        }
        writer.into_inner()
    }
}

fn writers() -> impl Strategy<Value = Writer> {
    let resolutions = vec![None, Some(PcapTsResolution::MicroSecond), Some(PcapTsResolution::NanoSecond)];
    (select(resolutions), select(vec![Endianness::Little, Endianness::Big]), select(LINKS.to_vec())).prop_map(
        |(resolution, endianness, (link, link_header))| Writer {
            resolution,
            endianness,
            link,
            link_header,
            ..TCPDUMP
        },
    )
}

fn payloads() -> impl Strategy<Value = Vec<Vec<u8>>> {
    vec(vec(any::<u8>(), 0..80), 1..6)
}

/// Returns an IPv4 packet with a UDP datagram.
fn ipv4(payload: &[u8]) -> Vec<u8> {
    let spec = Udp4Spec {
        dst_mac: MacAddr::BROADCAST,
        src_mac: MacAddr::BROADCAST,
        vlan: 0,
        src: SENDER.into(),
        dst: (*RECEIVER.ip()).into(),
        src_port: 4000,
        dst_port: RECEIVER.port(),
        ttl: 64,
        id: 0,
    };
    let mut headers = vec![0; spec.headers_len()];
    write_headers(&mut headers, &spec, payload.len(), Sum::of(payload));
    [&headers[ETHERNET.len()..], payload].concat()
}

fn capture(writer: Writer, payloads: &[Vec<u8>]) -> Vec<u8> {
    writer.write(&payloads.iter().map(|payload| ipv4(payload)).collect::<Vec<_>>())
}

fn datagram(payload: &[u8]) -> Entry<'_> {
    Entry::Packet(Packet::Datagram { sender: SENDER, receiver: RECEIVER, payload })
}

/// Reads an input, and checks that its entries are the `expected` ones.
#[track_caller]
fn read<'a>(input: &[u8], expected: impl IntoIterator<Item = Entry<'a>>) -> Result<(), ReadError> {
    let mut expected = expected.into_iter();
    let result = Recording::open(BufReader::with_capacity(7, input)).and_then(|recording| {
        recording.read(|entry| {
            assert_eq!(Some(entry), expected.next());
            ControlFlow::Continue(())
        })
    });
    assert_eq!(expected.next(), None, "{result:?}");
    result
}

#[test]
fn datagrams_that_a_worker_does_not_evaluate_have_their_reason() {
    let changed = |offset: usize, byte: u8| {
        let mut packet = ipv4(b"error");
        packet[offset] = byte;
        packet
    };
    let unfiltered = |bypass| Packet::Unfiltered { receiver: (*RECEIVER.ip()).into(), port: 514, bypass };
    let mut with_options = changed(0, 0x46);
    with_options[3] += 4;
    with_options.splice(20..20, [1; 4]);
    let address = Ipv6Addr::LOCALHOST;
    let ipv6 = [b"\x60\0\0\0\0\x0d\x11\x40", &address.octets()[..], &address.octets(), &ipv4(b"error")[20..]];
    let raw = Writer { link: DataLink::RAW, link_header: b"", ..TCPDUMP };
    let two_tags = Writer { link_header: b"ddddddssssss\x88\xa8\0\x01\x81\0\0\x07\x08\0", ..TCPDUMP };
    for (writer, packet, expected) in [
        (TCPDUMP, changed(6, 0x20), unfiltered(Bypass::Fragment)),
        (Writer { snaplen: 42, ..TCPDUMP }, changed(6, 0x20), unfiltered(Bypass::Fragment)),
        (TCPDUMP, changed(7, 1), Packet::Other),
        (TCPDUMP, changed(9, 6), Packet::Other),
        (Writer { snaplen: 42, ..TCPDUMP }, changed(9, 1), Packet::Other),
        (TCPDUMP, with_options, unfiltered(Bypass::Headers)),
        (two_tags, ipv4(b"error"), unfiltered(Bypass::Headers)),
        (
            raw,
            ipv6.concat(),
            Packet::Unfiltered { receiver: address.into(), port: 514, bypass: Bypass::Ipv6 },
        ),
    ] {
        read(&writer.write(&[packet]), [Entry::Packet(expected)]).unwrap();
    }
}

#[test]
fn any_input_without_the_magic_number_of_a_capture_is_lines() {
    for line in [&b"BZh is a host"[..], b"\x1f\x8b\x08\0", b"a\x01b"] {
        read(line, [Entry::Line(Line::Payload(line))]).unwrap();
    }
}

#[test]
fn unreadable_captures_are_refused_with_their_cause() {
    let mut endless = capture(TCPDUMP, &[vec![]]);
    endless[32..36].fill(0xff);
    endless.resize(2 * MAX_BLOCK_BYTES, 0);
    let wireless = capture(Writer { link: DataLink::IEEE802_11, ..TCPDUMP }, &[vec![]]);
    for (input, cause) in [(&wireless, "link type is IEEE802_11"), (&endless, "damaged")] {
        let error = read(input, []).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_line_that_no_datagram_can_hold_is_skipped() {
    let longest = vec![b'x'; MAX_PAYLOAD_BYTES];
    for excess in (1..8).chain([200_000]) {
        let input = ["\u{feff}".as_bytes(), &longest, b"\r\n", &longest, &vec![b'x'; excess], b"\n{}\0\n"];
        let expected = [Line::Payload(&longest), Line::TooLong, Line::Payload(b"{}\0")];
        read(&input.concat(), expected.map(Entry::Line)).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn lines_are_read_with_any_line_break(
        lines in vec("[ -~äß]{1,40}", 0..6),
        mark in select(vec!["", "\u{feff}"]),
        line_break in select(vec!["\n", "\r\n"]),
        has_last_break: bool,
    ) {
        let end = if has_last_break && !lines.is_empty() { line_break } else { "" };
        let input = format!("{mark}{}{end}", lines.join(line_break));
        read(input.as_bytes(), lines.iter().map(|line| Entry::Line(Line::Payload(line.as_bytes())))).unwrap();
    }

    #[test]
    fn each_format_and_link_type_gives_the_same_datagrams(writer in writers(), payloads in payloads()) {
        read(&capture(writer, &payloads), payloads.iter().map(|payload| datagram(payload))).unwrap();
    }

    #[test]
    fn a_capture_that_is_cut_off_gives_its_whole_packets(writer in writers(), payloads in payloads(), cut: Index) {
        let whole = &payloads[..payloads.len() - 1];
        let start = capture(writer, whole).len() + 1;
        let input = capture(writer, &payloads);
        let input = &input[..start + cut.index(input.len() - start)];
        let result = read(input, whole.iter().map(|payload| datagram(payload)));
        prop_assert!(matches!(result, Err(ReadError::CutOff)), "{result:?}");
    }

    #[test]
    fn a_truncated_datagram_is_never_evaluated(writer in writers(), payload in vec(any::<u8>(), 0..40), cut: Index) {
        let headers_len = writer.link_header.len() + ipv4(b"").len();
        let snaplen = cut.index(headers_len + payload.len());
        let receiver = if snaplen >= headers_len { Some(RECEIVER) } else { None };
        let input = capture(Writer { snaplen, ..writer }, &[payload]);
        read(&input, [Entry::Packet(Packet::Truncated { receiver })]).unwrap();
    }

    #[test]
    fn a_damaged_capture_causes_no_panic(
        writer in writers(),
        payloads in payloads(),
        changes in vec(any::<(Index, u8)>(), 1..8),
    ) {
        let mut input = capture(writer, &payloads);
        for (index, byte) in changes {
            *index.get_mut(&mut input) = byte;
        }
        _ = Recording::open(&input[..]).and_then(|recording| recording.read(|_| ControlFlow::Continue(())));
    }
}
