//! Decides who gets cached bytes. Reading a body takes a [`Permission`], and only this file makes one:
//!
//! | method of [`AccessCache`] | the permission rests on |
//! |---|---|
//! | [`learn`](AccessCache::learn) | a response that offers this version to this request |
//! | [`check`](AccessCache::check) | [`Proof::Fresh`], [`Proof::Immutable`], [`Proof::Permit`], [`Proof::Repository`] or [`Proof::Folder`] |
//! | [`check_outage`](AccessCache::check_outage) | [`Proof::Stale`] or [`Proof::Grace`] |
//! | [`check_by_name`](AccessCache::check_by_name) | [`Proof::ByName`] |
//!
//! [`fabric_web::proof`] has the conditions of each proof, and [`fabric_web::evidence`] says what a response proves.

use std::sync::Arc;

use fabric_store::Keep;
use fabric_web::decision::{Cached, Coverage, Selection};
use fabric_web::evidence::{self, Change, Effects, Evidence, Occasion};
use fabric_web::permit::{Downloads, Permit};
use fabric_web::proof::{self, Proof};
use fabric_web::{Access, Freshness, Record};
use naming::Digest;

use super::clock::now;
use super::earlier::all_keys;
use super::locator::{CachedRanges, Locator, lookahead};
use super::public_check;
use super::records::Records;
use super::request::ClientRequest;

/// The right of one request to read the selected bytes from the cache.
pub(crate) struct Permission {
    selection: Selection,
    /// The reason why no revalidation was needed. `None` if the origin or a peer has just granted the permission in a response to this request.
    proof: Option<Proof>,
    /// The record's remaining TTL when the proof was checked. `None` if there is no TTL or no `proof`, or if a peer gets an incomplete body by name.
    freshness: Option<Freshness>,
}

impl Permission {
    fn by_proof(cached: &Cached, proof: Proof) -> Self {
        Self { selection: cached.selection.clone(), proof: Some(proof), freshness: cached.freshness }
    }

    pub(crate) fn selection(&self) -> &Selection {
        &self.selection
    }

    pub(crate) fn proof(&self) -> Option<Proof> {
        self.proof
    }

    pub(crate) fn freshness(&self) -> Option<Freshness> {
        self.freshness
    }
}

/// A cached response, with its cached ranges and the permit of the client that requests it.
#[derive(Clone)]
pub(crate) struct CacheEntry {
    pub(crate) cached: Cached,
    pub(crate) ranges: CachedRanges,
    /// Present if the origin has let this client read the cached version within the last `remember_s` seconds.
    pub(crate) permit: Option<Arc<Permit>>,
}

/// Issues each [`Permission`], and updates records and permits from upstream responses.
/// The [permits](fabric_web::permit::Permits) themselves are stored with each origin.
pub(crate) struct AccessCache {
    records: Arc<Records>,
    locator: Locator,
    downloads: Downloads,
}

impl AccessCache {
    pub(crate) fn new(records: Arc<Records>, locator: Locator) -> Self {
        Self { records, locator, downloads: Downloads::default() }
    }

    /// Builds the entry for a selection, with the record's remaining TTL and the permissions that the origin has recently given to this client.
    pub(crate) fn entry(
        &self,
        request: &ClientRequest,
        selection: Selection,
        ranges: CachedRanges,
    ) -> CacheEntry {
        let ClientRequest { http, origin, .. } = request;
        let now = (now(), origin.clock.now());
        let (mut cached, permit) =
            origin.permits.recall(http, request.reader(), (selection, ranges.coverage), now);
        // Ignore the repository-wide permission if a write to this URL, such as a `DELETE`, has passed through this node. The registry may have
        // deleted this blob and still serve the others.
        if cached.has_scope && http.rules.is_registry && self.records.was_written(&http.key) {
            cached.has_scope = false;
        }
        CacheEntry { cached, ranges, permit }
    }

    /// Returns a permission if the request may be served from the cache without asking the origin.
    pub(crate) async fn check(&self, request: &ClientRequest, cached: &Cached) -> Option<Permission> {
        let proof = proof::for_hit(&request.http, cached)?;
        self.needs_no_origin(request, &cached.selection).await.then(|| Permission::by_proof(cached, proof))
    }

    /// Returns a permission if the entry may be served stale. Call this only when the origin is unavailable.
    pub(crate) async fn check_outage(&self, request: &ClientRequest, cached: &Cached) -> Option<Permission> {
        let proof = proof::for_outage(&request.http, cached, request.origin.clock.now())?;
        self.needs_no_origin(request, &cached.selection).await.then(|| Permission::by_proof(cached, proof))
    }

    /// Returns a permission if the caller is a peer that may get this body [by name](proof::for_peer), without a revalidation at this node.
    pub(crate) fn check_by_name(&self, request: &ClientRequest, cached: &Cached) -> Option<Permission> {
        if !request.caller.takes_by_name() || cached.is_borrowed {
            return None;
        }
        let record = &cached.selection.record;
        let has_begun = self.downloads.find(&request.http, record.body.version(), now()).is_some();
        let proof = proof::for_peer(&request.http, record, has_begun, request.origin.clock.now())?;
        let mut permission = Permission::by_proof(cached, proof);
        // Send no TTL with an incomplete body. With one, the peer would promise its client the missing bytes without asking the origin.
        if cached.coverage != Coverage::Complete {
            permission.freshness = None;
        }
        Some(permission)
    }

    /// Whether the record is not known to be outdated, and the selected bytes beyond the [`lookahead`] are cached too.
    /// The first lookup did not cover those bytes. The origin might refuse to fill a gap in them, which would truncate the response.
    async fn needs_no_origin(&self, request: &ClientRequest, selection: &Selection) -> bool {
        let Selection { record, range, .. } = selection;
        !self.records.is_superseded(&request.http, record).await
            && (range.end - range.start <= lookahead(selection)
                || self.locator.locate(request, selection, u64::MAX).await.coverage == Coverage::Complete)
    }

    /// Updates the permits and records of the request's URL from an upstream response.
    /// Returns a permission if the response offers the cached version to this request.
    ///
    /// `keep` is the storage tier, memory or disk, for a new record and for later records of the same URL.
    pub(crate) async fn learn(
        &self,
        request: &Arc<ClientRequest>,
        occasion: Occasion<'_>,
        response: Evidence<'_>,
        keep: Option<Keep>,
    ) -> Option<Permission> {
        let effects = evidence::learn(&request.http, occasion, response);
        // Apply the permits before the record changes, so that a reader that finds the new record also finds its permits.
        request.origin.permits.apply(&request.http, request.reader(), &effects, response, request.stamp);
        let Effects { changes, grant, .. } = effects;
        for change in changes {
            Box::pin(self.apply(request, change, keep)).await;
        }
        grant.map(|grant| Permission { selection: grant.selection, proof: None, freshness: None })
    }

    /// Applies a change to the records of a request's URL.
    /// A change that can grant access carries the request's arrival time, so that it cannot undo a purge that began after that time.
    async fn apply(&self, request: &Arc<ClientRequest>, change: Change, keep: Option<Keep>) {
        let ClientRequest { http, began, .. } = &**request;
        let records = &self.records;
        match change {
            Change::Store(record) => records.insert_in(keep, http, &record, *began).await,
            Change::SetAccess(record, access) => records.set_access(http, &record, access, *began).await,
            Change::Amend(record, amendment) => records.amend(http, &record, &amendment, *began).await,
            Change::Expire(record) => records.expire(&http.key, &record).await,
            Change::ExpireAll => records.expire_all(&http.key).await,
            Change::EndConfirmations => records.end_confirmations(&http.key).await,
            Change::CloseHidden { spared } => {
                all_keys(request, &http.path, http.query()).for_each(|key| records.note_missed(&key, spared));
            }
            Change::CheckPublic(record) => _ = public_check::check(records, request, &record).await,
            Change::RecheckPublic => _ = public_check::recheck(records, request).await,
        }
    }

    /// Notes that this node has begun to send a version to a reader. A peer with the same credentials may then request the rest of it by name.
    pub(crate) fn note_download(&self, request: &ClientRequest, record: &Arc<Record>) {
        self.downloads.insert(&request.http, record, now());
    }

    /// Returns the record that [`Self::note_download`] saved for this URL, reader and `version`.
    /// Its access is withdrawn, because the origin may have replaced the file since.
    pub(crate) fn record_of_download(&self, request: &ClientRequest, version: Digest) -> Option<Arc<Record>> {
        Some(self.downloads.find(&request.http, version, now())?.with_access(Access::Withdrawn))
    }
}
