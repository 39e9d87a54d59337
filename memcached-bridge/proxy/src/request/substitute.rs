//! The delete that takes the place of a refused write, so that nobody reads the outdated value.

use memcached_bridge::protocol::binary::{Header, MAGIC_REQUEST};
use memcached_bridge::protocol::{Dialect, Keys, Request, Verb};

use crate::route::is_addition;

/// The binary opcode of `delete`.
const DELETE: u8 = 0x04;

/// Returns the delete that replaces a write whose value is too large, or `None` if memcached would keep the old item. memcached deletes the
/// old item for a text `set`, for a binary set even with a CAS value, and for `ms` in every mode.
pub(super) fn for_oversized(request: &Request<'_>) -> Option<Vec<u8>> {
    if matches!(request.verb, Verb::Set | Verb::MetaSet) { delete_of(request) } else { None }
}

/// Returns the delete that replaces a quiet write that has [waited too long](crate::clients::late_writes). The client may never see the
/// error, so the old value must not stay. Returns `None` for an `add` or a write with a CAS value, because the item may be another client's
/// lock.
pub(super) fn for_overdue(request: &Request<'_>) -> Option<Vec<u8>> {
    let is_conditional = request.cas.is_some() || request.verb == Verb::Add || is_addition(request);
    let is_read = matches!(request.verb, Verb::Gat | Verb::Gats | Verb::MetaGet);
    if !request.quiet || is_conditional || is_read {
        return None;
    }
    delete_of(request)
}

/// Returns a delete of the request's key, in the request's protocol.
fn delete_of(request: &Request<'_>) -> Option<Vec<u8>> {
    match (request.dialect, request.keys()) {
        (Dialect::Binary { opaque, .. }, Keys::Wire(key)) => {
            let header = Header {
                magic: MAGIC_REQUEST,
                opcode: DELETE,
                key_len: key.len() as u16,
                extras_len: 0,
                data_type: 0,
                status: 0,
                body_len: key.len() as u32,
                opaque,
                cas: 0,
            };
            Some([&header.to_bytes()[..], key].concat())
        }
        (Dialect::Ascii, Keys::Wire(key)) => Some([b"delete ", key, b"\r\n"].concat()),
        (Dialect::Meta(_), Keys::Wire(key)) => Some([b"md ", key, b"\r\n"].concat()),
        (Dialect::Meta(_), Keys::Base64(key)) => Some([b"md ", key, b" b\r\n"].concat()),
        _ => None,
    }
}
