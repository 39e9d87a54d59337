//! Header fields: which of them pass the relay, and which the node adds.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use prost::Message;

/// Proxies that a request may have passed. More of them mean that it goes round in a circle.
const MAX_PROXIES: usize = 8;
/// Fields that the node adds to a request: those of a proxy, a condition, a range, and `Host`.
pub(crate) const ADDED: usize = 7;
/// The longest freshness lifetime (RFC 9111, section 1.2.2).
const MAX_LIFETIME: Duration = Duration::from_secs(1 << 31);
/// The directives that forbid to serve a response after the lifetime that it states.
pub(crate) const MUST_REVALIDATE: [&str; 3] = ["must-revalidate", "proxy-revalidate", "s-maxage"];
/// Enough for an entry of `Forwarded` with any address.
const FORWARDED_BYTES: usize = 64;
const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const USER_AGENT: &str = concat!("smartswitch/", env!("CARGO_PKG_VERSION"));
/// The entry of a node in `Via`.
const VIA: &str = "1.1 smartswitch";

/// Lists the header names that the origin wrote with capital letters. Records and peers have this header, but clients never get it.
pub const SPELLING: HeaderName = HeaderName::from_static("smartswitch-spelling");
/// Azure's field for a range. It overrides `Range`.
const AZURE_RANGE: HeaderName = HeaderName::from_static("x-ms-range");

/// Fields that belong to one connection, and not to the message (RFC 9110, section 7.6.1).
static OF_CONNECTION: [HeaderName; 8] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// Whether a field is one that clients send by habit, and that gives no rights. Any other field may be a credential.
pub fn is_harmless(name: &HeaderName) -> bool {
    const STARTS: [&str; 8] =
        ["accept", "amz-sdk-", "if-", "pacote-", "sec-ch-", "sec-fetch-", "x-b3-", "x-datadog-"];
    matches!(
        name.as_str(),
        "b3" | "baggage"
            | "cache-control"
            | "cache-store"
            | "cargo-protocol"
            | "content-length"
            | "content-type"
            | "dnt"
            | "docker-distribution-api-version"
            | "expires"
            | "host"
            | "npm-auth-type"
            | "npm-command"
            | "npm-in-ci"
            | "npm-scope"
            | "npm-session"
            | "pragma"
            | "priority"
            | "range"
            | "referer"
            | "sec-gpc"
            | "sentry-trace"
            | "traceparent"
            | "tracestate"
            | "uber-trace-id"
            | "upgrade-insecure-requests"
            | "user-agent"
            | "via"
            | "x-amzn-trace-id"
            | "x-hf-download-counter"
            | "x-request-id"
    ) || STARTS.iter().any(|start| name.as_str().starts_with(start))
}

/// Whether [`SPELLING`] lists more than the standard headers of a file. Their case means nothing, and restoring it would slow down hits.
pub(crate) fn spells_custom_name(response: &HeaderMap) -> bool {
    const STANDARD: [&str; 12] = [
        "Accept-Ranges",
        "Age",
        "Cache-Control",
        "Content-Length",
        "Content-Range",
        "Content-Type",
        "Date",
        "ETag",
        "Expires",
        "Last-Modified",
        "Server",
        "Vary",
    ];
    words(response, SPELLING).any(|name| !STANDARD.contains(&name))
}

/// A header field as it is stored, and sent between nodes.
#[derive(Clone, PartialEq, Message)]
pub struct Field {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// Returns the fields in the form in which they are stored.
pub fn encode(headers: &HeaderMap) -> Vec<Field> {
    headers
        .iter()
        .map(|(name, value)| Field { name: name.to_string(), value: value.as_bytes().to_vec() })
        .collect()
}

/// Reads stored fields. `None` if one of them is not valid.
pub fn decode(fields: Vec<Field>) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for Field { name, value } in fields {
        headers.try_append(HeaderName::try_from(name).ok()?, value.try_into().ok()?).ok()?;
    }
    Some(headers)
}

/// Returns the items of a field whose values are lists with commas.
pub fn words(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    // For texts as short as these, an array is a faster pattern than a `char`.
    values.flat_map(|value| value.split([','])).map(str::trim_ascii)
}

/// Returns the directives of `Cache-Control`, each with its argument, which may be empty.
fn directives(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    words(headers, header::CACHE_CONTROL).map(|word| word.split_once(['=']).unwrap_or((word, "")))
}

/// Whether `Cache-Control` has a directive with one of the `names`, with or without an argument.
pub fn has_directive(headers: &HeaderMap, names: &[&str]) -> bool {
    directives(headers).any(|(name, _)| names.iter().any(|known| name.eq_ignore_ascii_case(known)))
}

/// Whether `Cache-Control` has `public` or `s-maxage`, and no `private`. Each hit checks that, so the header is parsed only once.
pub(crate) fn is_marked_public(headers: &HeaderMap) -> bool {
    let mut is_public = false;
    for (name, _) in directives(headers) {
        if name.eq_ignore_ascii_case("private") {
            return false;
        }
        is_public |= name.eq_ignore_ascii_case("public") || name.eq_ignore_ascii_case("s-maxage");
    }
    is_public
}

/// Returns the seconds of a directive such as `max-age=60`. An argument that is no number counts as 0.
pub fn directive(headers: &HeaderMap, name: &str) -> Option<Duration> {
    directives(headers).find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| seconds(value))
}

fn seconds(value: &str) -> Duration {
    Duration::from_secs(value.trim_matches('"').parse().unwrap_or(0))
}

/// Returns the freshness lifetime that `Cache-Control` states for a shared cache.
pub fn lifetime(response: &HeaderMap) -> Option<Duration> {
    let mut shared = None;
    let mut general = None;
    for (name, value) in directives(response) {
        if ["no-cache", "no-store", "private"].iter().any(|known| name.eq_ignore_ascii_case(known)) {
            return Some(Duration::ZERO);
        } else if name.eq_ignore_ascii_case("s-maxage") {
            shared.get_or_insert(value);
        } else if name.eq_ignore_ascii_case("max-age") {
            general.get_or_insert(value);
        }
    }
    Some(seconds(shared.or(general)?).min(MAX_LIFETIME))
}

/// Returns how long after its lifetime a response may be served during an outage (RFC 5861, section 4).
pub(crate) fn stale_if_error(response: &HeaderMap) -> Duration {
    let Some(stated) = directive(response, "stale-if-error") else { return Duration::ZERO };
    let is_forbidden = has_directive(response, &["no-cache", "no-store", "private"])
        || has_directive(response, &MUST_REVALIDATE);
    if is_forbidden { Duration::ZERO } else { stated.min(MAX_LIFETIME) }
}

/// Returns the time that a response has spent in other caches.
pub fn age(response: &HeaderMap) -> Duration {
    let seconds = words(response, header::AGE).next().and_then(|age| age.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0)).min(MAX_LIFETIME)
}

/// Whether a list such as `Accept-Encoding` names `value`, and not with the weight 0.
pub fn accepts(request: &HeaderMap, list: HeaderName, value: &HeaderValue) -> bool {
    let wanted = value.to_str().unwrap_or_default().split(';').next().unwrap_or_default().trim();
    let is_zero =
        |parameter: &str| parameter.trim().strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0));
    words(request, list).any(|word| {
        let mut parts = word.split(';');
        parts.next().is_some_and(|name| name.trim().eq_ignore_ascii_case(wanted)) && !parts.any(is_zero)
    })
}

/// Returns an `ETag` without `W/` and without quotes.
pub(crate) fn bare_tag(tag: &[u8]) -> &[u8] {
    let tag = tag.trim_prefix(b"W/");
    tag.strip_circumfix(b"\"", b"\"").unwrap_or(tag)
}

/// Returns the fields that fulfil a condition.
pub fn only(headers: &HeaderMap, stays: impl Fn(&HeaderName, &HeaderValue) -> bool) -> HeaderMap {
    let fields = headers.iter().filter(|(name, value)| stays(name, value));
    fields.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns a copy of a request's fields, with room for those that the node adds.
pub fn with_room(headers: &HeaderMap) -> HeaderMap {
    let mut copy = HeaderMap::try_with_capacity(headers.len() + ADDED).unwrap_or_default();
    copy.extend(headers.iter().map(|(name, value)| (name.clone(), value.clone())));
    copy
}

/// Adds the fields of a proxy to a request of `client`.
///
/// Host and scheme of the node are left out: origins would build links and check signatures with them.
pub fn add_proxy(headers: &mut HeaderMap, client: IpAddr) {
    let (start, end) = if client.is_ipv6() { ("for=\"[", "]\"") } else { ("for=", "") };
    let mut forwarded = String::with_capacity(FORWARDED_BYTES);
    _ = write!(forwarded, "{start}{client}{end}");
    // Both fields share one allocation.
    let forwarded = Bytes::from(forwarded);
    let address = forwarded.slice(start.len()..forwarded.len() - end.len());
    for (name, word) in [
        (header::VIA, Ok(HeaderValue::from_static(VIA))),
        (header::FORWARDED, HeaderValue::from_maybe_shared(forwarded)),
        (X_FORWARDED_FOR, HeaderValue::from_maybe_shared(address)),
    ] {
        let Ok(word) = word else { continue };
        match headers.entry(name) {
            header::Entry::Vacant(first) => _ = first.insert(word),
            header::Entry::Occupied(mut earlier) => {
                let all: Vec<&[u8]> = earlier.iter().chain([&word]).map(HeaderValue::as_bytes).collect();
                if let Ok(all) = HeaderValue::try_from(all.join(&b", "[..])) {
                    earlier.insert(all);
                }
            }
        }
    }
    headers.entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
}

/// Whether a request has passed the cache of a node.
pub fn has_passed_node(headers: &HeaderMap) -> bool {
    words(headers, header::VIA).any(|proxy| proxy == VIA)
}

/// Whether a request has passed so many proxies that it must be going round in a circle.
pub fn is_circling(headers: &HeaderMap) -> bool {
    words(headers, header::VIA).count() >= MAX_PROXIES
}

/// Removes the fields that belong to one connection, also those that `Connection` names.
pub fn leave_connection(headers: &mut HeaderMap) {
    // A length beside `Transfer-Encoding` does not count (RFC 9112, section 6.3).
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }
    // Parsing the usual value would allocate, and `OF_CONNECTION` has it anyway.
    let named = words(headers, header::CONNECTION)
        .filter(|name| *name != "keep-alive")
        .filter_map(|name| name.parse().ok());
    let leaving: Vec<HeaderName> =
        named.chain(headers.keys().filter(|name| OF_CONNECTION.contains(name)).cloned()).collect();
    for name in leaving {
        headers.remove(name);
    }
}

/// Whether the client has a copy of its own, and asks whether it is still right.
pub fn revalidates(headers: &HeaderMap) -> bool {
    headers.contains_key(header::IF_NONE_MATCH) || headers.contains_key(header::IF_MODIFIED_SINCE)
}

/// Returns the range that a request asks for.
pub fn range(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(AZURE_RANGE).or_else(|| headers.get(header::RANGE))
}

/// Whether the node cannot ask for another range: the client has signed the field `Range`, as `aws s3 cp` does, or overrides it.
pub fn fixes_range(headers: &HeaderMap, query: &str) -> bool {
    if query.is_empty() && !headers.contains_key(header::AUTHORIZATION) {
        return headers.contains_key(AZURE_RANGE);
    }
    let lists = words(headers, header::AUTHORIZATION).chain(query.split('&'));
    let mut lists = lists.filter_map(|word| Some(word.split_once("SignedHeaders=")?.1.to_ascii_lowercase()));
    headers.contains_key(AZURE_RANGE)
        || crate::vendor::has_shared_key(headers)
        || lists.any(|list| list.replace("%3b", ";").split(';').any(|name| name == "range"))
}

/// Reads `RateLimit: "NAME";r=REMAINING;t=SECONDS` (draft-ietf-httpapi-ratelimit-headers). It may list several quotas, and only those
/// that are spent count.
pub fn time_until_new_quota(response: &HeaderMap) -> Option<Duration> {
    let seconds_if_spent = |quota: &str| {
        let parameter = |name| quota.split(';').find_map(|parameter| parameter.trim().strip_prefix(name));
        if parameter("r=").is_some_and(|remaining| remaining != "0") {
            return None;
        }
        parameter("t=")?.parse().ok()
    };
    let lines = response.get_all("ratelimit").iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).filter_map(seconds_if_spent).max().map(Duration::from_secs)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn headers(fields: &[(&str, &str)]) -> HeaderMap {
        fields.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn the_client_stands_behind_earlier_proxies() {
        let mut fields = headers(&[("x-forwarded-for", "10.0.0.1")]);
        add_proxy(&mut fields, "::1".parse().unwrap());
        assert_eq!(fields["x-forwarded-for"], "10.0.0.1, ::1");
        assert_eq!(fields["forwarded"], "for=\"[::1]\"");
        assert!(!is_circling(&fields));
        (1..MAX_PROXIES).for_each(|_| add_proxy(&mut fields, "::1".parse().unwrap()));
        assert!(is_circling(&fields));
    }

    #[test]
    fn fields_of_the_connection_stay() {
        let mut fields = headers(&[
            ("connection", "close, X-Once"),
            ("x-once", "1"),
            ("te", "trailers"),
            ("x-repo-commit", "ab"),
            ("authorization", "Bearer a"),
        ]);
        leave_connection(&mut fields);
        assert_eq!(fields, headers(&[("x-repo-commit", "ab"), ("authorization", "Bearer a")]));
    }

    #[test]
    fn signed_ranges_are_found() {
        let aws = "AWS4-HMAC-SHA256 Credential=a/20261223/eu/s3/aws4_request, SignedHeaders=host;range;x-amz-date, Signature=ab";
        assert!(fixes_range(&headers(&[("authorization", aws)]), ""));
        assert!(fixes_range(&headers(&[("authorization", "SharedKey a:b")]), ""));
        assert!(fixes_range(&headers(&[]), "a=1&X-Amz-SignedHeaders=host%3Brange"));
        assert!(!fixes_range(
            &headers(&[("authorization", "Bearer range")]),
            "X-Amz-SignedHeaders=host&range"
        ));
    }
}
