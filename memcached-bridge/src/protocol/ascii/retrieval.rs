//! `get`, `gets`, `gat`, `gats`.

use super::line::has_longer_token;
use super::{Parsed, Refusal, i32_of, next_token, request};
use crate::blocks::has_space_or_control;
use crate::protocol::{Keys, MAX_KEY_LEN, ProtocolError, Verb};

/// `get <key>+`
pub(super) fn get(verb: Verb, rest: &[u8]) -> Parsed<'_> {
    let mut request = request(verb);
    request.keys = keys(rest)?;
    if request.keys().next().is_none() {
        return Err(ProtocolError::UnknownCommand.into());
    }
    Ok((request, None))
}

/// `gat <exptime> <key>*`; without a key memcached answers `END`.
pub(super) fn get_and_touch(verb: Verb, rest: &[u8]) -> Parsed<'_> {
    let (exptime, rest) = next_token(rest).ok_or(ProtocolError::UnknownCommand)?;
    let mut request = request(verb);
    request.exptime = i32_of(exptime).ok_or(ProtocolError::BadExptime)?.into();
    request.keys = keys(rest)?;
    Ok((request, None))
}

fn keys(rest: &[u8]) -> Result<Keys<'_>, Refusal> {
    keys_of(rest).map_err(Refusal::from)
}

/// What stands before the keys of the get at the front of `input`: its verb, and the time of a `gat`. `None` if it is another command.
pub fn before_keys(input: &[u8]) -> Option<&[u8]> {
    let (verb, rest) = next_token(input)?;
    let keys = match verb {
        b"get" | b"gets" => rest,
        b"gat" | b"gats" => next_token(rest)?.1,
        _ => return None,
    };
    Some(&input[..input.len() - keys.len()])
}

/// The keys in `list`, none of which is too long.
pub fn keys_of(list: &[u8]) -> Result<Keys<'_>, ProtocolError> {
    if has_longer_token(list, MAX_KEY_LEN) { Err(ProtocolError::BadFormat) } else { Ok(Keys::List(list)) }
}

/// A datagram that asks for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SingleGet<'a> {
    /// The key: 1 to 250 bytes, none of them a space, a control character or NUL.
    pub key: &'a [u8],
    /// `gets`: the reply carries the CAS.
    pub with_cas: bool,
}

/// Recognizes exactly `get <key>\r\n` and `gets <key>\r\n` in the whole of `payload` (behind the
/// [UDP frame](crate::protocol::udp::Frame)).
///
/// `None` says nothing: [`parse`](crate::protocol::parse) decides then. Looks at many bytes at a time and
/// searches for nothing, since the key must end where the datagram does.
#[inline(always)]
pub fn single_get(payload: &[u8]) -> Option<SingleGet<'_>> {
    let (line, end) = payload.split_last_chunk::<2>()?;
    let (verb, rest) = line.split_first_chunk::<4>()?;
    if *end != *b"\r\n" {
        return None;
    }
    let (key, with_cas) = match verb {
        b"get " => (rest, false),
        b"gets" => (rest.strip_prefix(b" ")?, true),
        _ => return None,
    };
    let plain = !key.is_empty() && key.len() <= MAX_KEY_LEN && !has_space_or_control(key);
    plain.then_some(SingleGet { key, with_cas })
}
