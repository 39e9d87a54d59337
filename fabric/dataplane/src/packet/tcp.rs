//! TCP headers (RFC 9293).

use std::ops::Range;

use super::Malformed;

/// Bytes of a header without options.
pub const HEADER_LEN: usize = 20;
/// TCP's protocol number.
pub const PROTOCOL: u8 = 6;

/// A valid TCP header and where its payload lies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tcp {
    /// The sender's port.
    pub src_port: u16,
    /// The receiver's port.
    pub dst_port: u16,
    /// The payload's place in the bytes that were read.
    pub payload: Range<usize>,
}

impl Tcp {
    /// Reads the header at the start of `l4`, a range of `bytes`.
    ///
    /// # Errors
    /// [`Malformed`] if the header or its data offset does not fit.
    ///
    /// # Panics
    /// If `l4` is not inside `bytes`.
    pub fn parse(bytes: &[u8], l4: Range<usize>) -> Result<Tcp, Malformed> {
        let segment = &bytes[l4.clone()];
        let header = segment.first_chunk::<HEADER_LEN>().ok_or(Malformed::TcpTruncated)?;
        let header_len = usize::from(header[12] >> 4) * 4;
        if header_len < HEADER_LEN || header_len > segment.len() {
            return Err(Malformed::TcpDataOffset);
        }
        Ok(Tcp {
            src_port: u16::from_be_bytes([header[0], header[1]]),
            dst_port: u16::from_be_bytes([header[2], header[3]]),
            payload: l4.start + header_len..l4.end,
        })
    }
}
