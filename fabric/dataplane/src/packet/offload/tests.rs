use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const ACK: u8 = 0x10;

/// The headers of a packet. Its sequence number and its IPv4 id are about to wrap.
#[derive(Clone, Copy, Debug)]
struct Shape {
    is_ipv4: bool,
    is_tcp: bool,
    is_tagged: bool,
    id: u16,
    sequence: u32,
    flags: u8,
}

impl Shape {
    fn any() -> impl Strategy<Value = Self> {
        any::<[bool; 3]>().prop_map(|[is_ipv4, is_tcp, is_tagged]| {
            let flags = ACK | CWR | FIN_AND_PSH;
            Self { is_ipv4, is_tcp, is_tagged, id: u16::MAX, sequence: u32::MAX - 100, flags }
        })
    }

    /// Returns the frame as a kernel gives it to a NIC, and the place of its unfinished checksum.
    fn unfinished(self, payload: &[u8]) -> (Vec<u8>, Checksum) {
        let mut segment = vec![0x9c, 0x40, 0, 80];
        let (protocol, offset) = if self.is_tcp {
            segment.extend(self.sequence.to_be_bytes());
            segment.extend([0, 0, 0, 9, 0x60, self.flags, 1, 0, 0, 0, 0, 0, 1, 1, 1, 1]);
            (6, 16)
        } else {
            segment.extend((8 + payload.len() as u16).to_be_bytes());
            segment.extend([0, 0]);
            (17, 6)
        };
        segment.extend(payload);
        let len = segment.len() as u16;
        let addresses: Vec<u8> = (200..).take(if self.is_ipv4 { 8 } else { 32 }).collect();
        let pseudo = [&addresses[..], &[0, protocol], &len.to_be_bytes()].concat();
        set_word(&mut segment, offset, Sum::of(&pseudo).value());
        let mut frame = vec![2; 12];
        frame.extend(if self.is_tagged { &[0x81, 0, 0, 7][..] } else { &[] });
        if self.is_ipv4 {
            let [total, id] = [20 + len, self.id].map(u16::to_be_bytes);
            let mut ip = [&[0x45, 0], &total, &id, &[0x40, 0, 64, protocol, 0, 0][..], &addresses].concat();
            let checksum = Sum::of(&ip).checksum();
            set_word(&mut ip, 10, checksum);
            frame.extend([&[8, 0], &ip[..]].concat());
        } else {
            frame.extend(
                [&[0x86, 0xdd, 0x60, 0, 0, 0][..], &len.to_be_bytes(), &[protocol, 64], &addresses].concat(),
            );
        }
        let start = frame.len();
        ([frame, segment].concat(), Checksum { start, field: start + offset })
    }

    /// Returns the frame as it is on a wire.
    fn finished(self, payload: &[u8]) -> Vec<u8> {
        let (mut frame, Checksum { start, field }) = self.unfinished(payload);
        let checksum = or_all_ones(!Sum::of(&frame[start..]).value());
        set_word(&mut frame, field, checksum);
        frame
    }

    /// Returns what a TAP gives for a packet that is to be cut into pieces of `size` bytes, or not at all.
    fn of_tap(self, payload: &[u8], size: Option<u16>) -> Vec<u8> {
        let (frame, Checksum { start, field }) = self.unfinished(payload);
        let kind = match (size, self.is_tcp, self.is_ipv4) {
            (None, ..) => GSO_NONE,
            (_, false, _) => GSO_UDP,
            (_, true, true) => GSO_TCP_V4,
            (_, true, false) => GSO_TCP_V6,
        };
        let numbers = [0, size.unwrap_or(0), start as u16, (field - start) as u16].map(u16::to_ne_bytes);
        [&[NEEDS_CHECKSUM, kind], numbers.as_flattened(), &frame].concat()
    }
}

fn frames(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let packet = Offloaded::parse(bytes)?;
    let frame = |index| {
        let mut frame = vec![0; packet.frame_len(index)];
        packet.write(index, &mut frame);
        frame
    };
    Some((0..packet.frames()).map(frame).collect())
}

fn payload() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), 1..600)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn segments_are_the_frames_that_a_kernel_would_send(shape in Shape::any(), payload in payload(), size in 1_u16..700) {
        let pieces = payload.chunks(size.into());
        let last = pieces.len() - 1;
        let expected = pieces.enumerate().map(|(index, piece)| {
            let flags = ACK | if index == 0 { CWR } else { 0 } | if index == last { FIN_AND_PSH } else { 0 };
            let sequence = shape.sequence.wrapping_add(index as u32 * u32::from(size));
            Shape { id: shape.id.wrapping_add(index as u16), sequence, flags, ..shape }.finished(piece)
        });
        prop_assert_eq!(frames(&shape.of_tap(&payload, Some(size))), Some(expected.collect()));
    }

    #[test]
    fn a_single_frame_gets_its_checksum_or_stays_as_it_is(shape in Shape::any(), payload in payload()) {
        let finished = shape.finished(&payload);
        prop_assert_eq!(frames(&shape.of_tap(&payload, None)), Some(vec![finished.clone()]));
        prop_assert_eq!(frames(&[&[0; HEADER_LEN], &finished[..]].concat()), Some(vec![finished]));
    }

    #[test]
    fn only_unfinished_checksums_are_finished(shape in Shape::any(), payload in payload(), padding in 0_usize..4) {
        let padded = |frame: Vec<u8>| [frame, vec![7; padding]].concat();
        let (frame, Checksum { field, .. }) = shape.unfinished(&payload);
        let (mut frame, finished) = (padded(frame), padded(shape.finished(&payload)));
        let mut damaged = frame.clone();
        prop_assert_eq!(finish_checksum(&mut frame), Found::Unfinished);
        prop_assert_eq!(&frame, &finished);
        finish_checksum(&mut frame);
        prop_assert_eq!(&frame, &finished);
        damaged[field] ^= 1;
        prop_assert_eq!(finish_checksum(&mut damaged), Found::Nothing);
        let short = &mut frame[..finished.len() - padding - 1];
        prop_assert_eq!(finish_checksum(short), if shape.is_tcp { Found::CutOff } else { Found::Nothing });
    }

    #[test]
    fn damaged_packets_cause_no_panic(
        shape in Shape::any(),
        edits in prop::collection::vec((0_usize..90, prop_oneof![0_u8..64, any::<u8>()]), 0..5),
        len in 0_usize..300,
    ) {
        let mut bytes = shape.of_tap(&[1; 100], Some(30));
        edits.into_iter().for_each(|(at, value)| bytes[at] = value);
        bytes.truncate(len);
        prop_assert!(frames(&bytes).is_none_or(|frames| !frames.is_empty()));
        finish_checksum(&mut bytes[HEADER_LEN.min(len)..]);
    }
}

/// Returns the frames that a NIC makes of one large TCP packet.
fn segments(shape: Shape, payload: &[u8], size: u16) -> Vec<Vec<u8>> {
    let bytes = shape.of_tap(payload, Some(size));
    let packet = Offloaded::parse(&bytes).unwrap();
    let frame = |index| {
        let mut frame = vec![0; packet.frame_len(index)];
        packet.write(index, &mut frame);
        frame
    };
    (0..packet.frames()).map(frame).collect()
}

fn coalesce(frames: &[Vec<u8>], vlan: Option<u16>) -> Option<Coalesced> {
    Coalesced::new(&frames[0], frames[1..].iter().map(Vec::as_slice), vlan)
}

const DATA: Shape =
    Shape { is_ipv4: true, is_tcp: true, is_tagged: false, id: 1, sequence: u32::MAX - 100, flags: ACK };

#[test]
fn coalescing_stops_at_a_gap_at_a_short_segment_and_at_64_kib() {
    let run = |offset: u32, len| {
        segments(Shape { sequence: DATA.sequence.wrapping_add(offset), ..DATA }, &vec![7; len], 1400)
    };
    for (first, offset, expected) in
        [(2800, 2800, 32), (2800, 2801, 2), (2000, 2000, 2), (42_000, 42_000, 46)]
    {
        assert_eq!(coalesce(&[run(0, first), run(offset, 42_000)].concat(), None).unwrap().frames, expected);
    }
    assert!(coalesce(&run(0, 2800), Some(7)).is_none());
}

/// The servers of a pool send such segments, because they have `ip_no_pmtu_disc`.
#[test]
fn segments_that_may_be_fragmented_are_joined() {
    let mut frames = segments(DATA, &[7; 80], 20);
    for frame in &mut frames {
        let ip = &mut frame[14..34];
        set_word(ip, 6, 0);
        set_word(ip, 10, 0);
        set_word(ip, 10, Sum::of(ip).checksum());
    }
    assert_eq!(coalesce(&frames, None).unwrap().frames, 4);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn coalescing_undoes_segmentation(is_tagged: bool, payload in prop::collection::vec(any::<u8>(), 200..999), size in 20..200_u16) {
        let frames = segments(Shape { is_tagged, ..DATA }, &payload, size);
        let packet = coalesce(&frames, is_tagged.then_some(7)).unwrap();
        let mut joined = packet.headers.to_vec();
        frames[..packet.frames].iter().for_each(|frame| joined.extend(&frame[packet.payload..]));
        prop_assert_eq!(&joined[4..], &DATA.of_tap(&payload, Some(size))[4..]);
    }

    #[test]
    fn a_damaged_segment_is_never_joined(index in 0..4_usize, at in 0..78_usize, bit in 0..8_u8) {
        let mut frames = segments(DATA, &[7; 80], 20);
        frames[index][at] ^= 1_u8 << bit;
        prop_assert_eq!(coalesce(&frames, None).unwrap().frames, index.max(1));
    }
}
