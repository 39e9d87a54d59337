//! Renders cached values and cached misses as replies of the text, meta and binary protocols.

use memcached_bridge::hot::Hit;
use memcached_bridge::protocol::binary::{Reply, command};
use memcached_bridge::protocol::{Class, Dialect, Keys, Request, Verb, render};

use crate::binary;
use crate::in_flight::BinaryTag;

/// The flags of `mg` that the cache can answer.
const CACHED_FLAGS: &[u8] = b"vfcskOq";

/// Whether the cache can answer a request: it is a get that changes nothing, and asks for no metadata that the cache lacks, such as the TTL.
#[inline]
pub(super) fn is_cacheable(request: &Request<'_>) -> bool {
    match request.dialect {
        _ if request.class() != Class::Read => false,
        Dialect::Ascii => true,
        Dialect::Meta(flags) => {
            request.verb == Verb::MetaGet
                && !matches!(request.keys, Keys::Base64(_))
                && flags.iter().all(|(flag, _)| CACHED_FLAGS.contains(&flag))
        }
        Dialect::Binary { .. } => request.verb == Verb::Get,
    }
}

/// Returns the `VALUE` line and data of a cached item, for the reply to a text multi-get. Returns no bytes for a cached miss.
#[inline]
pub(super) fn entry<'a>(hit: &Hit<'a>, with_cas: bool, scratch: &'a mut Vec<u8>) -> &'a [u8] {
    if !with_cas || hit.is_absent() {
        return hit.get_entry();
    }
    scratch.clear();
    render::value(scratch, hit.key(), hit.flags(), hit.value(), Some(hit.cas()));
    scratch
}

/// Returns the complete reply to a request for one key. It is empty for a quiet miss.
#[inline]
pub(super) fn reply<'a>(hit: &Hit<'a>, request: &Request<'_>, scratch: &'a mut Vec<u8>) -> &'a [u8] {
    scratch.clear();
    match request.dialect {
        Dialect::Ascii if request.verb != Verb::Gets || hit.is_absent() => return hit.get_reply(),
        Dialect::Ascii => {
            render::value(scratch, hit.key(), hit.flags(), hit.value(), Some(hit.cas()));
            render::end(scratch);
        }
        Dialect::Meta(flags) => match hit.stored() {
            Some(item) => render::meta_hit(scratch, item, flags),
            None => render::meta_miss(scratch, hit.key(), flags),
        },
        Dialect::Binary { opcode, opaque } => {
            let returns_key = command(opcode).is_some_and(|command| command.returns_key);
            let key = returns_key.then(|| hit.key());
            if !hit.is_absent() {
                let extras = &hit.flags().to_be_bytes();
                let key = key.unwrap_or_default();
                Reply { cas: hit.cas(), extras, key, value: hit.value(), ..Reply::to(opcode, opaque) }
                    .render(scratch);
            } else if !request.quiet {
                binary::push_miss(scratch, BinaryTag { opcode, opaque }, key);
            }
        }
    }
    scratch
}
