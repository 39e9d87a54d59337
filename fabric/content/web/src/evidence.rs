//! Says what a response proves: about the cached record, and about the permission of its reader. Start at [`learn`].

pub(crate) mod public;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::SystemTime;

use http::header::{self, HeaderMap};
use http::{Method, StatusCode};
use naming::Digest;

use crate::body::Validator;
use crate::decision::{Cached, Selection, Verdict, is_denial, is_refusal, is_unavailable};
use crate::permit::{self, Class};
use crate::{Access, Freshness, Record, Request, fields, folder, outcome};

/// The head of a response.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: &'a HeaderMap,
    /// The server that has answered.
    pub sender: Sender,
    /// A time before the request was sent. Lifetimes count from then.
    pub requested: SystemTime,
}

impl Evidence<'_> {
    /// Whether the origin has answered this very request, here or at a peer. Bytes that a peer sends without that prove nothing.
    pub fn is_confirmed(self) -> bool {
        match self.sender {
            Sender::Origin => true,
            Sender::Peer { .. } => !outcome::is_unconfirmed(self.headers),
            Sender::PeerByName => false,
        }
    }
}

/// The sender of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// The origin. A peer that only relays a request counts as the origin.
    Origin,
    /// A peer, which may have answered from its cache.
    Peer {
        /// The lifetime that is left at the peer.
        freshness: Option<Freshness>,
    },
    /// A peer that has sent the body [by name](crate::proof::Proof::ByName), and has not checked the reader's permission.
    PeerByName,
}

/// The point at which the cache looks at a response.
#[derive(Clone, Copy, Debug)]
pub enum Occasion<'a> {
    /// It answers a probe, and [`judge`](crate::decision::judge) has given this verdict. The probe may be the
    /// request for a [gap](crate::decision::Probe::Gap), which peers answer too.
    Revalidation(&'a Cached, &'a Verdict),
    /// Like [`Self::Revalidation`], after the client has stopped waiting. It gives no permission, because a refusal may have overtaken it.
    LateRevalidation(&'a Arc<Record>, &'a Verdict),
    /// It answers the client's own request, while the cache has this record for the client.
    Fetch(&'a Arc<Record>),
    /// It answers the client's own request, and the cache has found no record for the client.
    FirstFetch {
        /// Whether a drive that is out of use may have one.
        may_be_hidden: bool,
    },
    /// It is [admitted](crate::decision::admit) as this selection.
    Admission(&'a Selection),
    /// It answers a request for further bytes of this record, and has another version or a refusal.
    BrokenDownload(&'a Arc<Record>),
}

/// All that a response proves.
#[derive(Debug, Default)]
pub struct Effects {
    /// Whether the reader's earlier permissions end: its permit, its grace period, and those of its scope.
    pub revokes: bool,
    /// The changes of the URL's records, in their order.
    pub changes: Vec<Change>,
    /// The reader's permission for the cached bytes. `None` if the response gives it none.
    pub grant: Option<Grant>,
}

/// A change of the records of a URL.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    /// The record replaces the reader's variant.
    Store(Arc<Record>),
    /// Marks the cached record as public or private, if it still has the same body.
    SetAccess(Arc<Record>, Access),
    /// The stored version of the record is amended.
    Amend(Arc<Record>, Amendment),
    /// The lifetime of the record ends.
    Expire(Arc<Record>),
    /// The lifetimes of all variants end.
    ExpireAll,
    /// The confirmations of all variants end, because the file may have changed.
    EndConfirmations,
    /// The records on a drive that is out of use stop being public, unless they have the version `spared`.
    CloseHidden {
        /// A [version](crate::Body::version).
        spared: Option<Digest>,
    },
    /// A registry has served the record, and is asked whether it is public.
    CheckPublic(Arc<Record>),
    /// A registry has refused a public record, perhaps only for this reader's token. It is asked whether the record is still public.
    RecheckPublic,
}

/// The news in a revalidation that leaves a record's version and access as they are.
#[derive(Debug, PartialEq, Eq)]
pub struct Amendment {
    /// The response's `Cache-Control`, if the record gets it.
    cache_control: HeaderMap,
    /// The time of a [confirmation](folder::confirm).
    confirmed: Option<SystemTime>,
}

impl Amendment {
    /// Returns a record with the news, unless they are not worth a write.
    pub fn apply(&self, request: &Request, record: &Record) -> Option<Record> {
        let updated = record.with_cache_control(&self.cache_control);
        let confirm = |time| folder::confirm(request, updated.as_ref().unwrap_or(record), time);
        self.confirmed.and_then(confirm).or(updated)
    }
}

/// The permission of one reader for one version.
#[derive(Debug)]
pub struct Grant {
    /// The bytes that the reader may have now.
    pub selection: Selection,
    /// Whether the reader may have this version again within `remember_s`.
    pub gives_permit: bool,
    /// The classes of its [scope](permit::scope) that the reader may read within `remember_s`.
    pub classes: Vec<Class>,
    /// Whether the same credentials may have this version during an outage within `grace_s`.
    pub begins_grace: bool,
}

/// Returns what the response to a request proves.
pub fn learn(request: &Request, occasion: Occasion<'_>, response: Evidence<'_>) -> Effects {
    match occasion {
        Occasion::Revalidation(..) if !response.is_confirmed() => Effects::default(),
        Occasion::Revalidation(cached, verdict) => {
            let mut effects = compare(request, &cached.selection.record, verdict, response);
            if let Verdict::Confirmed { renews, .. } = verdict {
                let selection = update(request, cached, *renews, response, &mut effects.changes);
                effects.grant = Some(grant(request, selection, response, &mut effects.changes));
            }
            effects
        }
        Occasion::LateRevalidation(record, verdict) => compare(request, record, verdict, response),
        Occasion::Fetch(record) => compare(request, record, &Verdict::Forward, response),
        Occasion::FirstFetch { may_be_hidden } => without_record(request, may_be_hidden, response),
        Occasion::Admission(selection) => {
            let record = with_lifetime(request, Arc::clone(&selection.record), response);
            let is_index = record.body.validator == Validator::Weak;
            let mut changes = vec![Change::Store(Arc::clone(&record))];
            let mut grant = grant(request, Selection { record, ..selection.clone() }, response, &mut changes);
            // Only a revalidation gives a permit for an index.
            grant.gives_permit &= !is_index;
            Effects { revokes: false, changes, grant: Some(grant) }
        }
        // The next request for the URL must reach the origin.
        Occasion::BrokenDownload(record) => {
            let changes = vec![Change::Expire(Arc::clone(record)), Change::EndConfirmations];
            Effects { revokes: true, changes, grant: None }
        }
    }
}

/// Returns what a response takes from the reader of a cached record, and whether that record is public.
fn compare(request: &Request, record: &Arc<Record>, verdict: &Verdict, response: Evidence<'_>) -> Effects {
    let Evidence { status, headers, .. } = response;
    let revokes = revokes(record, verdict, status, headers);
    let mut changes = Vec::new();
    if revokes && !is_denial(status) && !record.confirmations.is_empty() {
        changes.push(Change::EndConfirmations);
    }
    let access = match public::is_public(request, record, verdict, status, headers) {
        Some(true) => public_access(request, record, response),
        Some(false) => Access::Private,
        None => return Effects { revokes, changes, grant: None },
    };
    let is_new = !record.has_access(access);
    // Beside a private record, a drive that is out of use may have a public one.
    if is_new || access == Access::Private {
        changes.push(Change::SetAccess(Arc::clone(record), access));
    }
    if is_new && !request.is_anonymous() {
        changes.push(Change::RecheckPublic);
    } else if is_new && is_refusal(status) {
        changes.push(Change::ExpireAll);
    }
    Effects { revokes, changes, grant: None }
}

/// Whether a response ends the origin's earlier [confirmations](Cached::confirmed) of a record for the same credentials.
fn revokes(record: &Record, verdict: &Verdict, status: StatusCode, response: &HeaderMap) -> bool {
    match verdict {
        Verdict::Confirmed { .. } => false,
        Verdict::Forward if status == StatusCode::NOT_MODIFIED => !record.has_validators_of(response),
        _ => !is_unavailable(status) && !record.has_body_of(status, response),
    }
}

/// Like [`compare`], for a request whose record, if it has one, cannot be read.
fn without_record(request: &Request, may_be_hidden: bool, response: Evidence<'_>) -> Effects {
    let Evidence { status, headers, .. } = response;
    if !may_be_hidden {
        return Effects { revokes: is_denial(status), ..Effects::default() };
    }
    let revokes = !(status.is_success() || status == StatusCode::NOT_MODIFIED || is_unavailable(status));
    let mut changes = Vec::new();
    if public::may_end_public(request, status, headers)
        || folder::may_end_confirmations(request, status, headers)
    {
        changes.push(Change::CloseHidden { spared: public::offered_version(status, headers) });
    }
    Effects { revokes, changes, grant: None }
}

/// Brings a confirmed record up to date. Returns the selection with that record.
fn update(
    request: &Request,
    cached: &Cached,
    renews: bool,
    response: Evidence<'_>,
    changes: &mut Vec<Change>,
) -> Selection {
    let Evidence { status, headers, requested, .. } = response;
    let mut selection = cached.selection.clone();
    let old = &cached.selection.record;
    if (renews || cached.is_borrowed)
        && let Ok(new) = Record::new(request, old.body.clone(), status, headers)
    {
        let mut new = new.succeeding(if cached.is_borrowed { None } else { Some(old) });
        if new.object != old.object {
            Arc::make_mut(&mut new).object = old.object.clone();
        }
        selection.record = with_lifetime(request, new, response);
        changes.push(Change::Store(Arc::clone(&selection.record)));
    }
    let record = &selection.record;
    let mut amendment = Amendment { cache_control: HeaderMap::new(), confirmed: None };
    // A client with credentials may get stricter headers than the anonymous clients of a public record.
    if (request.is_anonymous() || !record.is_public) && record.with_cache_control(headers).is_some() {
        amendment.cache_control = fields::only(headers, |name, _| name == header::CACHE_CONTROL);
    }
    if folder::confirm(request, record, requested).is_some() && !outcome::is_unconfirmed(headers) {
        amendment.confirmed = Some(requested);
    }
    if !amendment.cache_control.is_empty() || amendment.confirmed.is_some() {
        changes.push(Change::Amend(Arc::clone(record), amendment));
    }
    selection
}

/// Returns the permissions of a reader that has been offered the version of a selection. A peer's hit begins no new period.
fn grant(
    request: &Request,
    selection: Selection,
    response: Evidence<'_>,
    changes: &mut Vec<Change>,
) -> Grant {
    let Evidence { status, headers, sender, .. } = response;
    let record = &selection.record;
    let is_from_origin = sender == Sender::Origin;
    // A peer's hit does not show that the registry still has a blob, and so must not renew its lifetime.
    if request.rules.is_registry && (is_from_origin || !record.is_public) {
        changes.push(Change::CheckPublic(Arc::clone(record)));
    }
    let is_reusable = || {
        permit::is_reusable(headers)
            && (headers.contains_key(header::CACHE_CONTROL) || permit::is_reusable(&record.headers))
    };
    // An origin may answer a `HEAD` to clients that it gives no body.
    let gives_permit = request.method == Method::GET && !outcome::is_unconfirmed(headers) && is_reusable();
    let classes = if is_from_origin && request.rules.has_scopes() {
        permit::proven_classes(request, record, status, headers)
    } else {
        Vec::new()
    };
    Grant { selection, gives_permit, classes, begins_grace: is_from_origin }
}

/// Gives a new record its lifetime if the request is anonymous, or else the confirmation that a folder's file needs.
fn with_lifetime(request: &Request, record: Arc<Record>, response: Evidence<'_>) -> Arc<Record> {
    if request.is_anonymous() {
        let access = public_access(request, &record, response);
        return record.with_access(access);
    }
    if outcome::is_unconfirmed(response.headers) {
        return record;
    }
    folder::confirm(request, &record, response.requested).map_or(record, Arc::new)
}

/// Returns the access that a response with a public body gives its record.
fn public_access(request: &Request, record: &Record, response: Evidence<'_>) -> Access {
    let Evidence { headers, sender, requested, .. } = response;
    Access::Public(match sender {
        // A lifetime must not begin anew at each node.
        Sender::Peer { freshness } if outcome::is_unconfirmed(headers) => {
            freshness.map(|left| left.received(requested))
        }
        _ => Freshness::of(request, record, headers, requested),
    })
}
