//! Renders the binary replies that the node generates itself.

use memcached_bridge::protocol::ProtocolError;
use memcached_bridge::protocol::binary::{Header, MAGIC_RESPONSE, Status};

use crate::in_flight::BinaryTag;
use crate::quiet::KEY_NOT_FOUND;

/// Appends a reply with `status` and `value`.
pub(crate) fn push_reply(out: &mut Vec<u8>, tag: BinaryTag, status: u16, key: &[u8], value: &[u8]) {
    let header = Header {
        magic: MAGIC_RESPONSE,
        opcode: tag.opcode,
        key_len: key.len() as u16,
        extras_len: 0,
        data_type: 0,
        status,
        body_len: (key.len() + value.len()) as u32,
        opaque: tag.opaque,
        cas: 0,
    };
    out.extend_from_slice(&header.to_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

/// Appends memcached's reply to a get of a missing key. Pass `key` if the opcode echoes the key, as `getk` does.
pub(crate) fn push_miss(out: &mut Vec<u8>, tag: BinaryTag, key: Option<&[u8]>) {
    match key {
        Some(key) => push_reply(out, tag, KEY_NOT_FOUND, key, b""),
        None => push_reply(out, tag, KEY_NOT_FOUND, b"", b"Not found"),
    }
}

/// Appends the error reply to an invalid binary `request`. Appends nothing if the request has no complete header.
pub(crate) fn push_error(out: &mut Vec<u8>, request: &[u8], error: ProtocolError) {
    let (Some(header), Some(status)) = (Header::parse(request), Status::of(error)) else { return };
    let tag = BinaryTag { opcode: header.opcode, opaque: header.opaque };
    push_reply(out, tag, status.code(), b"", status.text().as_bytes());
}
