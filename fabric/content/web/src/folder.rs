//! Folders whose files all have the same readers (`permission_folders`).
//!
//! A hit in such a folder needs three facts. The origin has recently allowed the [reader](fingerprint) a `GET` of any file there. It has
//! [confirmed](Confirmations) the cached version, to any reader. And that version is known to be [current](crate::proof::Current).

use std::time::{Duration, SystemTime};

use http::{HeaderMap, Method, StatusCode, header};
use naming::Digest;
use percent_encoding::percent_decode_str;
use prost::Message;

use crate::body::Validator;
use crate::freshness::millis;
use crate::rules::matches;
use crate::{Record, Request, Rules, immutable, name, vendor};

/// Maximum number of confirmations of a record.
const MAX_CONFIRMATIONS: usize = 4;
/// Prefixes of the headers by which a proxy shows itself.
const OF_PROXY: [&str; 4] = ["forwarded", "via", "x-forwarded-", "x-real-ip"];

/// Returns the folder of the file that a request names, with a slash at its end. Of several folders, the innermost one counts.
///
/// Returns `None` if the origin may take the request for one of another file, or may demand another right for it.
fn of(request: &Request) -> Option<&str> {
    if request.rules.permission_folders.is_empty()
        || !matches!(request.query(), "" | "x-id=GetObject" | "x-id=HeadObject")
    {
        return None;
    }
    let path = std::str::from_utf8(name::path_of(request.key.as_name())).ok()?;
    if !immutable::is_plain_file(path) || is_ambiguous(&request.path) {
        return None;
    }
    containing(&request.rules, path)
}

/// Returns the innermost folder of a path, which is spelled as in cache keys.
pub(crate) fn containing<'p>(rules: &Rules, path: &'p str) -> Option<&'p str> {
    rules
        .permission_folders
        .iter()
        .filter_map(|pattern| matching_start(pattern, path))
        .max_by_key(|folder| folder.len())
}

/// Whether origins differ in how they read a path, although its cache key is that of a plain file.
fn is_ambiguous(path: &str) -> bool {
    // A cache key does not tell these from `%2B` and `%3B`. But S3 reads `+` as a space, and Java's servers drop what follows a `;`.
    if path.contains(['+', ';']) {
        return true;
    }
    let Ok(decoded) = percent_decode_str(path).decode_utf8() else { return true };
    // A gateway and the server behind it may each decode the path.
    let decoded_twice = percent_decode_str(&decoded).decode_utf8_lossy();
    decoded_twice.split(['/', '\\', ';']).any(|segment| segment.trim() == "..")
}

/// Returns the start of a path that fits the pattern of a folder. A `*` matches no slash.
fn matching_start<'p>(pattern: &str, path: &'p str) -> Option<&'p str> {
    let mut rest = path;
    for wanted in pattern.split_terminator('/') {
        let (segment, after) = rest.split_once('/')?;
        if !matches(wanted, segment) {
            return None;
        }
        rest = after;
    }
    path.strip_suffix(rest)
}

/// Whether a pattern of `permission_folders` is valid: it begins and ends with a slash, and has only plain names between.
pub fn is_pattern(pattern: &str) -> bool {
    pattern.ends_with('/') && immutable::is_plain_file(&format!("{}file", immutable::plain_pattern(pattern)))
}

/// Returns a digest of the folder and the reader of a request. `None` if the request neither gives nor uses a folder's permission.
///
/// `connection` is the number of the client's connection, which no other connection has. The client's address is left to the caller.
pub fn fingerprint(request: &Request, connection: u64) -> Option<Digest> {
    let folder = of(request)?;
    let mut logins = request.headers.get_all(header::AUTHORIZATION).iter();
    let login = logins.next()?.to_str().ok()?;
    if logins.next().is_some() {
        return None;
    }
    let (scheme, _) = login.split_once(' ')?;
    let reader = if let Some(account) = vendor::account(login) {
        // The node cannot check a signature, and an account is no secret. So only the connection shows that the reader is the same.
        if request.headers.keys().any(|name| crate::record::begins_with(name, &OF_PROXY)) {
            return None;
        }
        format!("{connection} {scheme} {account}")
    } else if ["basic", "bearer"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
        login.to_owned()
    } else {
        // An unknown scheme may be a signature for one file.
        return None;
    };
    let others = request.credentials().filter(|(name, _)| *name != header::AUTHORIZATION);
    let mut lines = Vec::from_iter(others.map(|(name, value)| [name.as_ref(), value.as_bytes()].join(&b':')));
    lines.sort();
    lines.extend([&request.node, &request.front, folder, &reader].map(|text| text.as_bytes().to_vec()));
    Some(Digest::of(&lines.join(&b'\n')))
}

/// Whether a request with credentials is for a file in one of the folders.
pub fn has_file(request: &Request) -> bool {
    of(request).is_some() && !request.is_anonymous()
}

/// Whether a request is for a file in one of the folders, whose version the origin has confirmed within `immutable_s`.
pub fn is_confirmed(request: &Request, record: &Record, now: SystemTime) -> bool {
    has_file(request)
        && record.confirmations.age(request, now).is_some_and(|age| age < request.rules.immutable_lifetime)
}

/// Returns a record with a new confirmation, after the origin has answered a `GET` with its version. `sent` is a time before that request.
///
/// Returns `None` if the record needs none, or if half of `immutable_s` is left of the last one. Each new record costs a write.
pub fn confirm(request: &Request, record: &Record, sent: SystemTime) -> Option<Record> {
    let is_file = record.status == StatusCode::OK && record.body.validator != Validator::Weak;
    if request.method != Method::GET || !is_file || !has_file(request) {
        return None;
    }
    if record.confirmations.age(request, sent).is_some_and(|age| age < request.rules.immutable_lifetime / 2) {
        return None;
    }
    let host = bucket_host(request).to_owned();
    let mut record = record.clone();
    let list = &mut record.confirmations.list;
    list.retain(|earlier| earlier.host != host);
    list.insert(0, Confirmation { host, at_ms: millis(sent), age_ms: 0 });
    list.truncate(MAX_CONFIRMATIONS);
    Some(record)
}

/// Returns the node as the client calls it, if that name may have chosen the bucket. Otherwise returns an empty text.
fn bucket_host(request: &Request) -> &str {
    let is_path_style = name::path_of(request.key.as_name()) == name::plain(&request.path).as_bytes();
    // `localhost` shares the records of path style. But it is a valid name of a bucket, and a store may take an unknown host for one.
    let is_localhost = request.rules.host_of_client && request.node.split(':').nth(1) == Some("//localhost");
    if is_path_style && !is_localhost { "" } else { &request.node }
}

/// Whether a response would end the confirmations of a record that cannot be read at present, unless that has the offered version.
pub fn may_end_confirmations(request: &Request, status: StatusCode, response: &HeaderMap) -> bool {
    let has_version = status.is_success() && response.contains_key(header::CONTENT_LENGTH);
    (has_version || matches!(status.as_u16(), 404 | 410 | 412)) && has_file(request)
}

/// The times at which the origin last confirmed the version of a record. Records store them, and peers send them.
///
/// `BUCKET.HOST/PATH` and `HOST/BUCKET/PATH` share a record. But a store without virtual hosts reads the first as a file of another
/// bucket. So a confirmation holds only for the host by which it was got, or for all requests in path style.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Confirmations {
    /// The newest comes first.
    #[prost(message, repeated, tag = "1")]
    list: Vec<Confirmation>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct Confirmation {
    /// The [host](bucket_host) of the request.
    #[prost(string, tag = "1")]
    host: String,
    /// A moment, in milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    at_ms: u64,
    /// The age of the confirmation at that moment.
    #[prost(uint64, tag = "3")]
    age_ms: u64,
}

impl Confirmation {
    /// Returns `None` if the clock was set back.
    fn age_ms(&self, now: SystemTime) -> Option<u64> {
        Some(millis(now).checked_sub(self.at_ms)?.saturating_add(self.age_ms))
    }
}

impl Confirmations {
    /// Whether there is no confirmation.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    fn age(&self, request: &Request, now: SystemTime) -> Option<Duration> {
        let host = bucket_host(request);
        let confirmation = self.list.iter().find(|confirmation| confirmation.host == host)?;
        confirmation.age_ms(now).map(Duration::from_millis)
    }

    /// Counts the ages up to `now`, for a peer. Its clock may differ.
    pub fn prepare_for_peer(&mut self, now: SystemTime) {
        let aged =
            |old: Confirmation| Some(Confirmation { age_ms: old.age_ms(now)?, at_ms: millis(now), ..old });
        self.list = self.list.drain(..).filter_map(aged).collect();
    }

    /// Moves a peer's confirmations to this node's clock, and keeps those below `max_age`. `sent` is a time before the request to the peer.
    pub fn receive(&mut self, sent: SystemTime, max_age: Duration) {
        self.list.truncate(MAX_CONFIRMATIONS);
        self.list.retain(|confirmation| Duration::from_millis(confirmation.age_ms) < max_age);
        for confirmation in &mut self.list {
            confirmation.at_ms = millis(sent);
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let hosts: usize = self.list.iter().map(|confirmation| confirmation.host.len()).sum();
        self.list.capacity() * size_of::<Confirmation>() + hosts
    }
}

#[cfg(test)]
mod tests;
