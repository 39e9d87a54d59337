//! The delete that takes the place of a value that is too large.
//!
//! When memcached refuses such a value, it deletes the item, so that nobody reads the outdated value. The node sends the same error for
//! `max_value`, so it has the same effect.

use memcached_bridge::protocol::binary::{Header, MAGIC_REQUEST};
use memcached_bridge::protocol::{Dialect, Keys, Request, Verb};

/// The binary opcode of `delete`.
const DELETE: u8 = 0x04;

/// Returns a delete of the request's key in its protocol, or `None` if memcached keeps the item. memcached deletes it for `set`, for the
/// binary set even with a CAS value, and for `ms` in every mode.
pub(crate) fn delete_for(request: &Request<'_>) -> Option<Vec<u8>> {
    match (request.verb, request.dialect, request.keys()) {
        (Verb::Set, Dialect::Binary { opaque, .. }, Keys::Wire(key)) => {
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
        (Verb::Set, _, Keys::Wire(key)) => Some([b"delete ", key, b"\r\n"].concat()),
        (Verb::MetaSet, _, Keys::Wire(key)) => Some([b"md ", key, b"\r\n"].concat()),
        (Verb::MetaSet, _, Keys::Base64(key)) => Some([b"md ", key, b" b\r\n"].concat()),
        _ => None,
    }
}
