//! Reads lines of text, each of which stands for one datagram.

use std::io::{self, BufRead, Read};
use std::ops::ControlFlow;

use fabric_dataplane::packet::{ipv4, udp4};

/// Maximum payload of a UDP datagram over IPv4.
pub const MAX_PAYLOAD_BYTES: usize = ipv4::MAX_LEN - udp4::IP_AND_UDP;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Maximum number of bytes that are stored of a line.
const MAX_LINE_BYTES: usize = BYTE_ORDER_MARK.len() + MAX_PAYLOAD_BYTES + "\r\n".len();

/// A line of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Line<'a> {
    /// The bytes of the line, without its line break.
    Payload(&'a [u8]),
    /// The line has more than [`MAX_PAYLOAD_BYTES`], so no datagram can hold it.
    TooLong,
}

/// Calls `visit` for each line, until the input ends or `visit` breaks.
pub(super) fn read(
    mut input: impl BufRead,
    mut visit: impl FnMut(Line<'_>) -> ControlFlow<()>,
) -> io::Result<()> {
    let mut buffer = Vec::new();
    let mut is_first = true;
    loop {
        buffer.clear();
        input.by_ref().take(MAX_LINE_BYTES as u64).read_until(b'\n', &mut buffer)?;
        if buffer.len() == MAX_LINE_BYTES && !buffer.ends_with(b"\n") {
            input.skip_until(b'\n')?;
        }
        let mut payload = buffer.as_slice();
        if is_first {
            payload = payload.trim_prefix(BYTE_ORDER_MARK);
            is_first = false;
        }
        if payload.is_empty() {
            return Ok(());
        }
        payload = payload.trim_suffix(b"\n").trim_suffix(b"\r");
        let line = if payload.len() > MAX_PAYLOAD_BYTES { Line::TooLong } else { Line::Payload(payload) };
        if visit(line).is_break() {
            return Ok(());
        }
    }
}
