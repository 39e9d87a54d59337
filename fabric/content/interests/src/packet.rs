//! NDN packets: [Packet Format 0.3](https://docs.named-data.net/NDN-packet-spec/0.3/) with the link headers of NDNLPv2.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::packet::Sum;
use naming::tlv::{self, NAME, read_element, write_number};
use ring::digest::{Context, SHA256};

/// Types of a name's components.
pub(crate) const IMPLICIT_DIGEST: u64 = 1;
pub(crate) const SEGMENT: u64 = 50;

const INTEREST: u64 = 0x05;
const CAN_BE_PREFIX: u64 = 0x21;

const DATA: u64 = 0x06;
const META_INFO: u64 = 0x14;
const FRESHNESS_PERIOD: u64 = 0x19;
const FINAL_BLOCK_ID: u64 = 0x1a;
const CONTENT: u64 = 0x15;
/// SignatureInfo with the type DigestSha256.
const SIGNED_BY_DIGEST: [u8; 5] = [0x16, 3, 0x1b, 1, 0];
const SIGNATURE_VALUE: u64 = 0x17;

const LINK_PACKET: u64 = 0x64;
const FRAGMENT: u64 = 0x50;
const FRAGMENT_COUNT: u64 = 0x53;
const PIT_TOKEN: u64 = 0x62;
const NACK: u64 = 0x0320;
const NACK_REASON: u64 = 0x0321;
/// Reason of a Nack: there is no such content here.
const NO_ROUTE: u64 = 150;

/// The longest token that NDNLPv2 allows.
const MAX_TOKEN: usize = 32;
/// The longest Data packet. It fits a datagram of 1472 bytes with a token.
pub const MAX_DATA: usize = 1400;

/// A request for content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interest<'a> {
    /// The components of the name as NDN encodes them. They are not checked yet.
    pub name: &'a [u8],
    /// Whether the content may have a longer name.
    pub can_be_prefix: bool,
    /// A token of the client that the answer repeats. Empty if there is none.
    pub token: &'a [u8],
    /// The whole Interest, without the link headers around it.
    pub packet: &'a [u8],
}

impl<'a> Interest<'a> {
    /// Reads the payload of a datagram. `None` if it is damaged, a fragment, or another kind of packet.
    #[inline]
    pub fn read(datagram: &'a [u8]) -> Option<Self> {
        match only_element(datagram)? {
            (INTEREST, body) => Self::read_body(body, datagram, &[]),
            (LINK_PACKET, mut fields) => {
                let (mut token, mut packet): (&[u8], &[u8]) = (&[], &[]);
                while !fields.is_empty() {
                    let (kind, value, rest) = element(fields)?;
                    match kind {
                        PIT_TOKEN if value.len() <= MAX_TOKEN => token = value,
                        FRAGMENT => packet = value,
                        FRAGMENT_COUNT if value == [1] => {}
                        PIT_TOKEN | FRAGMENT_COUNT | NACK => return None,
                        _ => {}
                    }
                    fields = rest;
                }
                let (kind, body) = only_element(packet)?;
                (kind == INTEREST).then(|| Self::read_body(body, packet, token))?
            }
            _ => None,
        }
    }

    #[inline]
    fn read_body(body: &'a [u8], packet: &'a [u8], token: &'a [u8]) -> Option<Self> {
        let (kind, name, mut fields) = element(body)?;
        let mut can_be_prefix = false;
        while !fields.is_empty() {
            let (kind, _, rest) = element(fields)?;
            can_be_prefix |= kind == CAN_BE_PREFIX;
            fields = rest;
        }
        (kind == NAME).then_some(Self { name, can_be_prefix, token, packet })
    }
}

/// Returns the type and the value of the first element, and the bytes behind it.
#[inline]
pub(crate) fn element(bytes: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    // Nearly all types and lengths have one byte.
    if let [kind @ ..=252, len @ ..=252, rest @ ..] = bytes {
        let (value, rest) = rest.split_at_checked(usize::from(*len))?;
        return Some((u64::from(*kind), value, rest));
    }
    let ((kind, value), rest) = read_element(bytes, 0).ok()?;
    Some((kind, value, rest))
}

#[inline]
fn only_element(bytes: &[u8]) -> Option<(u64, &[u8])> {
    element(bytes).filter(|(.., rest)| rest.is_empty()).map(|(kind, value, _)| (kind, value))
}

/// The value of a DigestSha256 signature. It is the end of a Data packet.
pub(crate) type Signature = [u8; 32];

/// The end of a Data packet, from the end of its content on.
pub(crate) type Trailer = [u8; SIGNED_BY_DIGEST.len() + 2 + size_of::<Signature>()];

/// Returns the SHA-256 of `parts`, one after another.
pub(crate) fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    let mut hash = [0; 32];
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

/// Returns the end of the packet with this signature.
#[inline]
pub(crate) fn trailer(signature: &Signature) -> Trailer {
    let mut trailer: Trailer = [0; _];
    let (info, value) = trailer.split_at_mut(SIGNED_BY_DIGEST.len());
    info.copy_from_slice(&SIGNED_BY_DIGEST);
    value[..2].copy_from_slice(&[SIGNATURE_VALUE as u8, signature.len() as u8]);
    value[2..].copy_from_slice(signature);
    trailer
}

/// Positions in the head of a Data packet.
pub(crate) struct Head {
    /// The start of the signed part.
    signed: usize,
    /// The components of the name.
    name: Range<usize>,
}

/// The fields of a Data packet.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a> {
    /// The components of the name as NDN encodes them, without the segment.
    pub name: &'a [u8],
    /// The numbers of this segment and of the last one, if the content has segments.
    pub segment: Option<(u64, u64)>,
    /// How long forwarders may give the packet to Interests with MustBeFresh.
    pub freshness: Duration,
    /// The content.
    pub content: &'a [u8],
}

impl Fields<'_> {
    /// Replaces the bytes in `out` with the head of the packet. The content and the [`trailer`] follow it.
    pub(crate) fn write_head(&self, out: &mut Vec<u8>) -> Head {
        let numbered_len = |kind, number| element_len(kind, integer_len(number));
        let freshness = self.freshness.as_millis() as u64;
        let name_len = self.name.len() + self.segment.map_or(0, |(this, _)| numbered_len(SEGMENT, this));
        let last_len = self.segment.map(|(_, last)| numbered_len(SEGMENT, last));
        let meta_len = numbered_len(FRESHNESS_PERIOD, freshness)
            + last_len.map_or(0, |len| element_len(FINAL_BLOCK_ID, len));
        let signed_len = element_len(NAME, name_len)
            + element_len(META_INFO, meta_len)
            + element_len(CONTENT, self.content.len())
            + SIGNED_BY_DIGEST.len();
        out.clear();
        write_header(out, DATA, signed_len + element_len(SIGNATURE_VALUE, SHA256.output_len()));
        let signed = out.len();
        write_header(out, NAME, name_len);
        let name = out.len()..out.len() + name_len;
        out.extend(self.name);
        if let Some((this, _)) = self.segment {
            write_integer(out, SEGMENT, this);
        }
        write_header(out, META_INFO, meta_len);
        write_integer(out, FRESHNESS_PERIOD, freshness);
        if let Some(((_, last), len)) = self.segment.zip(last_len) {
            write_header(out, FINAL_BLOCK_ID, len);
            write_integer(out, SEGMENT, last);
        }
        write_header(out, CONTENT, self.content.len());
        Head { signed, name }
    }

    /// Returns the signature of the packet whose head is in `bytes`.
    pub(crate) fn sign(&self, head: &Head, bytes: &[u8]) -> Signature {
        sha256(&[&bytes[head.signed..], self.content, &SIGNED_BY_DIGEST])
    }
}

/// A packet with content, signed by its SHA-256, ready to be sent. Clones share its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Data {
    bytes: Arc<[u8]>,
    /// Checksum of the bytes, so that workers need not read them all.
    sum: Sum,
    /// Place of the name in `bytes`.
    name: Range<usize>,
}

impl Data {
    /// Makes a packet. `None` if it would be longer than [`MAX_DATA`].
    pub fn new(fields: &Fields<'_>) -> Option<Self> {
        if fields.content.len() > MAX_DATA {
            return None;
        }
        let mut bytes = Vec::new();
        let head = fields.write_head(&mut bytes);
        let signature = fields.sign(&head, &bytes);
        bytes.extend(fields.content);
        bytes.extend(trailer(&signature));
        (bytes.len() <= MAX_DATA).then(|| Self { sum: Sum::of(&bytes), bytes: bytes.into(), name: head.name })
    }

    /// The packet.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The components of the name as NDN encodes them.
    #[inline]
    pub fn name(&self) -> &[u8] {
        &self.bytes[self.name.clone()]
    }

    #[inline]
    pub(crate) fn sum(&self) -> Sum {
        self.sum
    }
}

/// Writes the link headers in front of a Data packet of `len` bytes, for an Interest with a token.
pub(crate) fn write_link_header(out: &mut Vec<u8>, token: &[u8], len: usize) {
    write_header(out, LINK_PACKET, element_len(PIT_TOKEN, token.len()) + element_len(FRAGMENT, len));
    write_element(out, PIT_TOKEN, token);
    write_header(out, FRAGMENT, len);
}

/// Writes the answer to an Interest for which there is no content.
pub fn write_nack(out: &mut Vec<u8>, interest: &Interest<'_>) {
    /// The reason with its header.
    const NACK_LEN: usize = 5;
    let token_len = if interest.token.is_empty() { 0 } else { element_len(PIT_TOKEN, interest.token.len()) };
    let len = token_len + element_len(NACK, NACK_LEN) + element_len(FRAGMENT, interest.packet.len());
    write_header(out, LINK_PACKET, len);
    if !interest.token.is_empty() {
        write_element(out, PIT_TOKEN, interest.token);
    }
    write_header(out, NACK, NACK_LEN);
    write_element(out, NACK_REASON, &[NO_ROUTE as u8]);
    write_element(out, FRAGMENT, interest.packet);
}

fn write_header(out: &mut Vec<u8>, kind: u64, len: usize) {
    write_number(out, kind);
    write_number(out, len as u64);
}

fn write_element(out: &mut Vec<u8>, kind: u64, value: &[u8]) {
    write_header(out, kind, value.len());
    out.extend(value);
}

fn write_integer(out: &mut Vec<u8>, kind: u64, number: u64) {
    write_element(out, kind, &number.to_be_bytes()[8 - integer_len(number)..]);
}

/// Returns the bytes of a NonNegativeInteger: 1, 2, 4 or 8.
fn integer_len(number: u64) -> usize {
    (8 - number.leading_zeros() as usize / 8).next_power_of_two()
}

fn element_len(kind: u64, len: usize) -> usize {
    tlv::number_len(kind) + tlv::number_len(len as u64) + len
}

#[cfg(test)]
mod tests {
    use naming::{Name, NameRef};
    use proptest::prelude::*;
    use ring::digest::digest;

    use super::*;

    /// An Interest as `python-ndn` 0.5.2 sends it: `/files/a`, CanBePrefix, a nonce, and a lifetime of 4 s.
    const SENT: [u8; 26] = [
        0x05, 24, 7, 10, 8, 5, b'f', b'i', b'l', b'e', b's', 8, 1, b'a', 0x21, 0, 0x0a, 4, 1, 2, 3, 4, 0x0c,
        2, 0x0f, 0xa0,
    ];

    fn with_token(token: &[u8], packet: &[u8]) -> Vec<u8> {
        let (mut fields, mut out) = (Vec::new(), Vec::new());
        write_element(&mut fields, PIT_TOKEN, token);
        write_element(&mut fields, FRAGMENT, packet);
        write_element(&mut out, LINK_PACKET, &fields);
        out
    }

    #[test]
    fn interests_are_read() {
        let interest = Interest::read(&SENT).unwrap();
        assert_eq!(NameRef::from_bytes(interest.name).unwrap().to_string(), "/files/a");
        assert!(interest.can_be_prefix && interest.token.is_empty());
        let wrapped = with_token(&[7; 8], &SENT);
        let wrapped = Interest::read(&wrapped).unwrap();
        assert_eq!((wrapped.name, wrapped.token, wrapped.packet), (interest.name, &[7; 8][..], &SENT[..]));
        assert_eq!(Interest::read(&with_token(&[7; 33], &SENT)), None, "a token is too long");
        assert_eq!(Interest::read(&SENT[..25]), None);
        assert_eq!(Interest::read(&[&SENT[..], &[0]].concat()), None, "bytes follow");
    }

    #[test]
    fn data_is_signed_and_names_the_last_segment() {
        let name: Name = "/files/a/v=7/seg=0".parse().unwrap();
        let (version, freshness) = (name.as_name().parent().unwrap().as_bytes(), Duration::from_secs(1));
        let fields = Fields { name: version, segment: Some((0, 300)), freshness, content: b"text" };
        let data = Data::new(&fields).unwrap();
        let (kind, body) = only_element(data.bytes()).unwrap();
        let (signed, signature) = body.split_at(body.len() - 34);
        assert_eq!(data.name(), name.as_bytes());
        assert_eq!((kind, &signature[2..]), (DATA, digest(&SHA256, signed).as_ref()));
        let last = [FINAL_BLOCK_ID as u8, 4, 50, 2, 1, 44];
        assert!(signed.windows(6).any(|window| window == last));
        assert_eq!(Data::new(&Fields { content: &[0; MAX_DATA], ..fields }), None);
        let mut wrapped = Vec::new();
        write_link_header(&mut wrapped, &[7; 8], data.bytes().len());
        wrapped.extend(data.bytes());
        assert_eq!(wrapped, with_token(&[7; 8], data.bytes()));
    }

    #[test]
    fn a_nack_repeats_the_interest() {
        for sent in [SENT.to_vec(), with_token(&[7; 8], &SENT)] {
            let mut nack = Vec::new();
            write_nack(&mut nack, &Interest::read(&sent).unwrap());
            let (kind, _) = only_element(&nack).unwrap();
            assert!(kind == LINK_PACKET && nack.ends_with(&SENT));
            assert_eq!(Interest::read(&nack), None, "a Nack is no Interest");
        }
    }

    proptest! {
        #[test]
        fn integers_have_their_shortest_form(number: u64, shift in 0..64) {
            prop_assert_eq!(integer_len(number >> shift), tlv::integer(number >> shift).len());
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(mut bytes: Vec<u8>, kind in prop::sample::select(vec![0x05_u8, 0x64])) {
            Interest::read(&bytes);
            bytes.truncate(250);
            bytes.splice(..0, [kind, bytes.len() as u8]);
            if let Some(interest) = Interest::read(&bytes) {
                write_nack(&mut Vec::new(), &interest);
            }
        }
    }
}
