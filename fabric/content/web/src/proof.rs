//! Each reason for which the HTTP cache gives out bytes without a revalidation. There is no other.
//!
//! A body can be read only with a `Permission` of `content-part`. That is made either of a [`Proof`] from this file, or of a
//! [`Grant`](crate::evidence::Grant), which says that the origin or a peer has just offered this version to this very request.
//! A peer does so only after a revalidation, or with a proof of its own.
//!
//! The request for a [gap](crate::decision::Probe::Gap) is a revalidation, and gives a grant only if the origin has answered it. Bytes that
//! a peer sends without the origin give none. They only complete the range, which then needs a proof or a revalidation as any other does.
//!
//! The node's NDN workers are anonymous clients of this cache. They keep what it gives them for a second.

use std::time::SystemTime;

use headers::{Date, HeaderMapExt as _};
use http::{Method, StatusCode, header};

use crate::body::Validator;
use crate::decision::{Cached, Coverage};
use crate::fields::{self, MUST_REVALIDATE, directive, has_directive};
use crate::permit::Listed;
use crate::{Freshness, Record, Request, folder, head, hub, immutable};

/// A reason to answer without the origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The body is public, and within its lifetime. It needs `honor_max_age`.
    Fresh,
    /// Like [`Self::Fresh`], but the URL is immutable and its TTL has passed. The node must revalidate it in the background.
    Immutable,
    /// The origin has given this client this version within `remember_s`. The file is in none of the `permission_folders`.
    Permit,
    /// The origin has given this client another file of the same repository within `remember_s`, and the request names a digest.
    Repository,
    /// The origin has given this client a file of the same folder within `remember_s`, and has confirmed this version within `immutable_s`.
    /// The version is known to be current.
    Folder(Current),
    /// The origin is unavailable, and the body is public. On a model hub, the record of the request without its token
    /// may stand in, or that of the commit which its branch has.
    Stale,
    /// The origin is unavailable, and has given this version to the same credentials within `grace_s`.
    Grace,
    /// The reader is a peer, which gets the body *by name*. It gives its own client nothing before that has a permission there.
    ByName,
}

/// The evidence that a cached version of a folder's file is the one that the origin has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Current {
    /// It is a table's file with a random name.
    RandomName,
    /// The request's `If-Match` names this version.
    IfMatch,
    /// A list has shown this version to this client within `remember_s`.
    Listed,
    /// The operator has put the path into `immutable_paths`.
    Declared,
}

/// Returns the proof that makes a request a hit.
pub fn for_hit(request: &Request, cached: &Cached) -> Option<Proof> {
    let has_candidate = cached.freshness.is_some() || cached.has_permit || cached.has_scope;
    if !has_candidate || cached.listed == Listed::Other || !is_self_contained(request, cached) {
        return None;
    }
    if is_fresh(request, cached) {
        // A training job reads each file of a declared data set once in a while, so each hit would cost a revalidation.
        let is_due = cached.freshness.is_some_and(Freshness::is_due) && !immutable::is_declared(request);
        return Some(if is_due { Proof::Immutable } else { Proof::Fresh });
    }
    // A token for one repository must not open a blob that came from another.
    if cached.is_borrowed || !cached.has_permit && !cached.has_scope {
        None
    } else if folder::has_file(request) {
        current(request, cached).map(Proof::Folder)
    } else if cached.has_permit {
        Some(Proof::Permit)
    } else {
        Some(Proof::Repository)
    }
}

/// Returns the evidence that a folder's file has not changed.
pub(crate) fn current(request: &Request, cached: &Cached) -> Option<Current> {
    if immutable::has_random_name(request) {
        Some(Current::RandomName)
    } else if cached.selection.record.is_demanded_by(&request.headers) {
        Some(Current::IfMatch)
    } else if cached.listed == Listed::Same {
        Some(Current::Listed)
    } else if immutable::is_declared(request) {
        Some(Current::Declared)
    } else {
        None
    }
}

/// Returns the proof with which a request is answered while the origin is unavailable.
pub fn for_outage(request: &Request, cached: &Cached, now: SystemTime) -> Option<Proof> {
    let record = &cached.selection.record;
    let may_be_stale =
        request.rules.stale_if_error || immutable::is_immutable(request) || origin_allows_stale(cached, now);
    let proof = if may_be_stale && is_public_for(request, record) {
        Proof::Stale
    } else if cached.confirmed.is_some_and(|age| age < request.rules.grace) && !request.is_anonymous() {
        Proof::Grace
    } else {
        return None;
    };
    let is_usable =
        cached.listed != Listed::Other && is_self_contained(request, cached) && !forbids_stale(cached, now);
    is_usable.then_some(proof)
}

/// Returns the proof with which a peer gets a body by name. `has_begun` says that the same credentials have begun to download this
/// version at this node.
pub fn for_peer(request: &Request, record: &Record, has_begun: bool, now: SystemTime) -> Option<Proof> {
    let may_have_body = request.method == Method::GET
        && record.body.validator != Validator::Weak
        && (record.is_public || request.rules.trust_peers || has_begun);
    // Only the client's own node knows its permission for a folder, and whether the version is current.
    (may_have_body || folder::is_confirmed(request, record, now)).then_some(Proof::ByName)
}

/// Whether the `Cache-Control` of a record rules out a response without a revalidation, even in an outage.
fn forbids_stale(cached: &Cached, now: SystemTime) -> bool {
    let record = &cached.selection.record;
    // `must-revalidate` applies only to an expired response. npm sends it with a lifetime of a year.
    let is_expired = || {
        let date = record.headers.typed_get::<Date>();
        cached.freshness.is_none()
            && date.is_none_or(|date| now >= SystemTime::from(date) + record.lifetime())
    };
    has_directive(&record.headers, &["no-cache"])
        || has_directive(&record.headers, &MUST_REVALIDATE) && is_expired()
}

/// Whether a response is still within its lifetime, or within the further time that its `stale-if-error` states.
fn origin_allows_stale(cached: &Cached, now: SystemTime) -> bool {
    let headers = &cached.selection.record.headers;
    let age_by_date = || {
        let date = SystemTime::from(headers.typed_get::<Date>()?);
        Some(now.duration_since(date).unwrap_or_default() + fields::age(headers))
    };
    let max_age = fields::lifetime(headers).unwrap_or_default() + fields::stale_if_error(headers);
    !max_age.is_zero()
        && cached.freshness.map(Freshness::age).or_else(age_by_date).is_some_and(|age| age < max_age)
}

/// Whether a record is public, and is what the origin would give this client too.
fn is_public_for(request: &Request, record: &Record) -> bool {
    let says = |directive| has_directive(&record.headers, &[directive]);
    // Clients of registries and hubs send a token for public content too.
    record.is_public
        && !says("private")
        && (request.is_anonymous()
            || request.rules.is_registry
            || request.rules.is_hub && hub::holds_for_all(record)
            || says("public"))
}

/// Whether the lifetime of public content spares a request the revalidation.
fn is_fresh(request: &Request, cached: &Cached) -> bool {
    let record = &cached.selection.record;
    let Some(freshness) = cached.freshness else { return false };
    let reloads = has_directive(&request.headers, &["no-cache"])
        || request.headers.contains_key(header::PRAGMA)
        || directive(&request.headers, "max-age")
            .is_some_and(|limit| freshness.age() >= limit && !has_directive(&record.headers, &["immutable"]));
    // Maven 3.8 sends `no-cache` with each request.
    (!reloads || record.status != StatusCode::NOT_FOUND && immutable::is_immutable(request))
        && freshness.holds_for(request, record)
        && is_public_for(request, record)
        && may_have_lifetime(request)
}

/// Whether the lifetime of a public response can make a request a hit, here or at a peer.
pub fn may_have_lifetime(request: &Request) -> bool {
    request.rules.honor_max_age && !request.is_tag() && !request.is_signed()
}

/// Whether the cache can answer a request without the origin's bytes or headers, and without its verdict on a condition.
fn is_self_contained(request: &Request, cached: &Cached) -> bool {
    let record = &cached.selection.record;
    cached.coverage == Coverage::Complete
        && !head::lacks_headers(request, record.status, &record.headers)
        && !request.headers.contains_key(header::IF_UNMODIFIED_SINCE)
}
