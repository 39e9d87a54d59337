//! Keeps the cookies of a node's origins apart.
//!
//! A client returns a cookie to all ports of the host that has set it, and so to all origins of a node. The node therefore sets a marker
//! beside each cookie: a second cookie with the same attributes, which names the origin. The client keeps the markers, so they hold
//! after a restart and at other nodes.

use std::collections::HashSet;

use http::header::{self, HeaderMap, HeaderValue};
use naming::Digest;

/// Begins a marker: `smartswitch.NAME=COOKIE.ORIGIN`. Both parts of the value are digests.
const MARKER: &[u8] = b"smartswitch.";
/// Hexadecimal digits of each digest in a marker.
const DIGITS: usize = 12;

/// Removes the cookies that Cloudflare sets against bots. They say nothing of a user, but would make each response a private one.
pub fn drop_bot_cookies(response: &mut HeaderMap) {
    let is_against_bots =
        |line: &HeaderValue| [b"__cf_bm=", b"_cfuvid="].iter().any(|name| line.as_bytes().starts_with(*name));
    if response.get_all(header::SET_COOKIE).iter().any(is_against_bots) {
        *response =
            crate::fields::only(response, |name, line| name != header::SET_COOKIE || !is_against_bots(line));
    }
}

/// Adds a marker for each cookie that a response of `origin` sets.
pub fn mark(origin: &Digest, response: &mut HeaderMap) {
    let marker = |line: &HeaderValue| {
        let cookie = line.as_bytes().split(|byte| *byte == b';').next()?;
        let attributes = &line.as_bytes()[cookie.len()..];
        HeaderValue::try_from([&marker_start(cookie), short(origin).as_bytes(), attributes].concat()).ok()
    };
    let markers: Vec<_> = response.get_all(header::SET_COOKIE).iter().filter_map(marker).collect();
    for marker in markers {
        response.append(header::SET_COOKIE, marker);
    }
}

/// Removes the markers and the cookies of other origins from a request for `origin`. Cookies without a marker stay.
pub fn filter(origin: &Digest, request: &mut HeaderMap) {
    let lines = request.get_all(header::COOKIE).iter();
    let all = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';')).map(<[u8]>::trim_ascii);
    let (markers, mut cookies): (Vec<_>, Vec<_>) = all.partition(|cookie| cookie.starts_with(MARKER));
    if markers.is_empty() {
        return;
    }
    let own = short(origin);
    let markers = markers.iter().filter_map(|marker| marker.split_last_chunk::<DIGITS>());
    let foreign: HashSet<_> =
        markers.filter(|(_, origin)| origin[..] != *own.as_bytes()).map(|(start, _)| start).collect();
    cookies.retain(|cookie| !foreign.contains(&marker_start(cookie)[..]));
    match HeaderValue::try_from(cookies.join(&b"; "[..])) {
        Ok(rest) if !rest.is_empty() => request.insert(header::COOKIE, rest),
        _ => request.remove(header::COOKIE),
    };
}

/// Returns the marker of `NAME=VALUE` without its origin. Some clients add or drop quotes around a value.
fn marker_start(cookie: &[u8]) -> Vec<u8> {
    let name = cookie.split(|byte| *byte == b'=').next().unwrap_or_default().trim_ascii();
    let bare: Vec<u8> = cookie.iter().copied().filter(|byte| !b"\" \t".contains(byte)).collect();
    [MARKER, name, b"=", short(&Digest::of(&bare)).as_bytes(), b"."].concat()
}

fn short(digest: &Digest) -> String {
    digest.to_string().chars().take(DIGITS).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fields::tests::headers;

    proptest! {
        #[test]
        fn a_cookie_returns_only_to_its_origin(cookie in "[a-z]{1,3}=[a-z=.\"]{0,9}", attributes in "(; Path=/)?") {
            let [own, other] = [b"a", b"b"].map(|origin| Digest::of(origin));
            let mut response = headers(&[("set-cookie", &format!("{cookie}{attributes}"))]);
            mark(&own, &mut response);
            let lines = response.values().map(|line| line.to_str().unwrap().strip_suffix(&attributes).unwrap());
            let jar = lines.chain(["typed=1"]).collect::<Vec<_>>().join("; ");
            for (origin, expected) in [(own, format!("{cookie}; typed=1")), (other, "typed=1".to_owned())] {
                let mut request = headers(&[("cookie", &jar)]);
                filter(&origin, &mut request);
                prop_assert_eq!(request, headers(&[("cookie", &expected)]));
            }
        }
    }
}
