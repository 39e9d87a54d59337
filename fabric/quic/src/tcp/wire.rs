//! The bytes inside TLS. Numbers are big-endian.
//!
//! ```text
//! dialer    token of the QUIC connection, 32 B
//! acceptor  welcome, 1 B │ padding, 10 KiB
//!           then any number of times:
//! dialer    channel, 1 B │ header, 4 B │ request
//! acceptor  header, 4 B │ chunk │ header │ chunk │ ... │ header that ends the reply
//! ```

use crate::frame::TooLong;

/// The protocol inside TLS, with its version.
pub(crate) const ALPN: &[u8] = b"smartswitch-bulk/1";
/// The acceptor trusts the dialer. In TLS 1.3 the dialer's handshake ends before that is known.
pub(crate) const WELCOME: u8 = 1;
/// Follows the welcome, and is longer than a jumbo frame. So a dial fails on a path that drops full segments, where QUIC still works.
pub(crate) const PADDING: usize = 10 << 10;
/// Bytes of a [`Header`].
pub const HEADER_LEN: usize = 4;
const END: u32 = u32::MAX;

/// Names a QUIC connection. Both of its ends derive the same value from its keys (RFC 5705).
pub(crate) type Token = [u8; 32];

pub(crate) fn token(quic: &quinn::Connection) -> Option<Token> {
    let mut token = Token::default();
    quic.export_keying_material(&mut token, b"EXPORTER-smartswitch-bulk", &[]).ok().map(|()| token)
}

/// Announces what comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Header {
    /// A chunk of so many bytes, at most [`MAX_BYTES`](crate::channel::MAX_BYTES).
    Chunk(usize),
    /// The reply is complete.
    End,
}

impl Header {
    /// Returns its bytes.
    pub fn encode(self) -> [u8; HEADER_LEN] {
        match self {
            Self::Chunk(len) => (len as u32).to_be_bytes(),
            Self::End => END.to_be_bytes(),
        }
    }

    /// Reads a header on a channel whose chunks have at most `max` bytes.
    ///
    /// # Errors
    /// If it announces a longer chunk.
    pub fn decode(bytes: [u8; HEADER_LEN], max: usize) -> Result<Self, TooLong> {
        match u32::from_be_bytes(bytes) {
            END => Ok(Self::End),
            len if len as usize <= max => Ok(Self::Chunk(len as usize)),
            len => Err(TooLong { len: len as usize, max }),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::channel::MAX_BYTES;

    proptest! {
        #[test]
        fn a_header_reads_back_within_the_limit_of_its_channel(len in 0..=MAX_BYTES, max in 0..=MAX_BYTES) {
            let expected = if len <= max { Ok(Header::Chunk(len)) } else { Err(TooLong { len, max }) };
            prop_assert_eq!(Header::decode(Header::Chunk(len).encode(), max), expected);
            prop_assert_eq!(Header::decode(Header::End.encode(), max), Ok(Header::End));
        }
    }
}
