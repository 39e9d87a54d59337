//! Permissions of an origin that hold for a few seconds (`remember_s`), for the same request of the same client.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, header};
use fabric_web::fields::{self, has_directive};
use naming::Digest;
use quick_cache::sync::Cache;

use super::Request;
use super::copies::Copy;
use super::request::Role;

/// Permissions that are remembered for one origin. The least used ones make room.
const MAX_PERMITS: usize = 16_384;
/// The initial size in bytes of the buffer in which a request is hashed.
const USUAL_REQUEST: usize = 1024;

/// A client, and the digest of its request.
type Key = (IpAddr, Digest);

pub(super) struct Permits {
    lifetime: Duration,
    known: Cache<Key, Arc<Permit>>,
    /// Rises with each write through this node, which ends all earlier permissions.
    generation: AtomicU64,
}

/// A copy that a client may have, with the fields of its reply.
pub(super) struct Permit {
    pub(super) copy: Copy,
    pub(super) headers: HeaderMap,
    asked: Instant,
    generation: u64,
}

/// The cache entry for one request's permission. Its lifetime counts from before the origin is asked, not from the reply.
pub(super) struct Entry<'a> {
    permits: &'a Permits,
    key: Key,
    now: Instant,
    generation: u64,
}

impl Permits {
    pub(super) fn new(lifetime: Duration) -> Self {
        Self { lifetime, known: Cache::new(MAX_PERMITS), generation: AtomicU64::new(0) }
    }

    pub(super) fn forget(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }
}

impl<'a> Entry<'a> {
    /// Returns `None` if the origin has to be asked for this request.
    pub(super) fn of(request: &'a Request) -> Option<Self> {
        let permits = request.site.permits.as_ref().filter(|_| request.role == Role::Client)?;
        if has_directive(&request.headers, &["no-cache", "max-age=0"]) {
            return None;
        }
        let texts = [&request.node, &request.front, &request.path, request.query()].map(str::as_bytes);
        let fields =
            request.headers.iter().flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]);
        let mut lines = Vec::with_capacity(USUAL_REQUEST);
        for line in texts.into_iter().chain(fields) {
            lines.extend_from_slice(line);
            lines.push(b'\n');
        }
        let key = (request.client, Digest::of(&lines));
        Some(Self {
            permits,
            key,
            now: Instant::now(),
            generation: permits.generation.load(Ordering::SeqCst),
        })
    }

    pub(super) fn get(&self) -> Option<Arc<Permit>> {
        let permit = self.permits.known.get(&self.key)?;
        (permit.generation == self.generation && self.now < permit.asked + self.permits.lifetime)
            .then_some(permit)
    }

    /// Remembers that the origin has permitted a copy, unless its reply is meant for one use.
    pub(super) fn set(&self, copy: &Copy, fresh: &HeaderMap) {
        // The fields of a reply would keep the connection's whole buffer alive.
        let Some(headers) = fields::decode(fields::encode(&copy.headers(fresh))) else { return };
        if !headers.contains_key(header::SET_COOKIE) && !has_directive(&headers, &["no-cache", "no-store"]) {
            let permit = Permit { copy: copy.clone(), headers, asked: self.now, generation: self.generation };
            self.permits.known.insert(self.key, Arc::new(permit));
        }
    }
}
