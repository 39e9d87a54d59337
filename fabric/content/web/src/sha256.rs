//! SHA-256 digests, by which registries, hubs and LFS servers name bodies.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use http::{HeaderMap, HeaderName, HeaderValue};
use ring::digest::{Context, SHA256};

use crate::fields::words;

/// The field with the digest of the whole body, also in a reply with a part of it (RFC 9530).
pub const REPR_DIGEST: HeaderName = HeaderName::from_static("repr-digest");

/// The digest that an origin claims for a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Sha256(pub [u8; 32]);

impl Sha256 {
    /// Reads 64 hexadecimal digits. They may stand in quotes, and behind `sha256:`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim_matches('"');
        let digits: &[u8; 64] = text.trim_prefix("sha256:").as_bytes().try_into().ok()?;
        let mut bytes = [0; 32];
        HEXLOWER_PERMISSIVE.decode_mut(digits, &mut bytes).ok()?;
        Some(Self(bytes))
    }

    /// Computes the digest of a body.
    pub fn compute(body: &[u8]) -> Self {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(ring::digest::digest(&SHA256, body).as_ref());
        Self(bytes)
    }

    /// Reads the field `Repr-Digest`.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let text = words(headers, REPR_DIGEST).find_map(|word| word.strip_circumfix("sha-256=:", ':'))?;
        STANDARD.decode(text).ok()?.try_into().ok().map(Self)
    }

    /// Sets the field `Repr-Digest`.
    pub fn set(self, headers: &mut HeaderMap) {
        if let Ok(value) = HeaderValue::try_from(format!("sha-256=:{}:", STANDARD.encode(self.0))) {
            headers.insert(REPR_DIGEST, value);
        }
    }
}

impl fmt::Display for Sha256 {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, formatter)
    }
}

/// Compares a body with its digest. All readers of the body feed one check, and each chunk is hashed once.
pub struct Check {
    wanted: Sha256,
    chunks: u64,
    /// The index of the first chunk that is not hashed yet.
    next: u64,
    hashed: Context,
}

impl Check {
    /// Begins the check of a body with so many `chunks`.
    pub fn new(wanted: Sha256, chunks: u64) -> Self {
        Self { wanted, chunks, next: 0, hashed: Context::new(&SHA256) }
    }

    /// Hashes a chunk if it is the next one. Returns whether this chunk has completed the check.
    pub fn feed(&mut self, index: u64, data: &[u8]) -> bool {
        if index != self.next {
            return false;
        }
        self.hashed.update(data);
        self.next += 1;
        self.next == self.chunks
    }

    /// Whether all chunks are hashed, and have another digest.
    pub fn has_failed(&self) -> bool {
        self.next == self.chunks && self.hashed.clone().finish().as_ref() != self.wanted.0
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The digest of `abc`.
    pub(crate) const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    #[test]
    fn chunks_count_once_and_in_order() {
        for (last, is_wrong) in [(b"c", false), (b"x", true)] {
            let mut check = Check::new(Sha256::parse(ABC).unwrap(), 2);
            assert!(!check.feed(1, last) && !check.feed(0, b"ab") && !check.feed(0, b"ab"));
            assert!(!check.has_failed());
            assert!(check.feed(1, last));
            assert_eq!(check.has_failed(), is_wrong);
        }
    }

    proptest! {
        #[test]
        fn digests_read_back(bytes: [u8; 32], other in ".{0,63}") {
            let digits = Sha256(bytes).to_string();
            prop_assert_eq!(Sha256::parse(&format!("\"sha256:{digits}\"")), Some(Sha256(bytes)));
            prop_assert_eq!(Sha256::parse(&digits.to_uppercase()), Some(Sha256(bytes)));
            prop_assert_eq!(Sha256::parse(&other), None);
            let mut headers = HeaderMap::new();
            Sha256(bytes).set(&mut headers);
            prop_assert_eq!(Sha256::of(&headers), Some(Sha256(bytes)));
        }
    }
}
