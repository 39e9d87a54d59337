//! The cache for HTTP origins. `fabric-web` decides, and these modules carry the decisions out.
//!
//! Each module uses only those below it.
//!
//! | module | contents |
//! |---|---|
//! | `simulation` | tests that run this cache on a simulated clock, network and disk |
//! | `outside` | the store, the network and the clock, which the simulation replaces |
//! | `peers` | answers the requests of other nodes |
//! | `commands` | `where`, `ls`, `forget` and pins |
//! | `password` | withholds a client's password until the origin asks for one |
//! | `page` | rewrites the links of a page while it is served |
//! | `hub` | learns which models are public, and finds them in an outage |
//! | `registry` | stands in for the login of a registry during an outage |
//! | `lists` | notes the versions in the lists of a bucket |
//! | `relay` | requests that bypass the cache, such as writes |
//! | `get` | `GET` and `HEAD`: the phases of a hit and of a miss. Start here |
//! | `body` | the front end of the read engine |
//! | `cache` | the state that all requests share, with the cache lock |
//! | `access` | gives the permission to read cached bytes, and applies what responses prove |
//! | `public_check` | asks a registry whether an image is public |
//! | `locator` | finds the cached bytes of a request |
//! | `earlier` | opens what earlier releases have stored |
//! | `upstream` | sends a request to the origin, or to a peer over TCP or QUIC |
//! | `delivery` | counts the bytes that a client gets |
//! | `downloads` | the progress of the downloads of a node without peers |
//! | `slices` | the parts of a body that single nodes send |
//! | `request` | a client's request |
//! | `caller` | the sender of a request: a client, this node, background work, or a peer |
//! | `retry_policy` | whether the requests for one client are retried and hedged |
//! | `origins` | the origins, with their counters |
//! | `origin_client` | the client of an origin |
//! | `records` | cached responses without their bodies |
//! | `message` | responses and errors |
//! | `members` | the other nodes, as the directory lists them |
//! | `clock` | the time of day |

mod access;
mod body;
mod cache;
mod caller;
pub(crate) mod clock;
mod commands;
mod delivery;
mod downloads;
mod earlier;
mod get;
mod hub;
mod lists;
mod locator;
mod members;
pub(crate) mod message;
pub(crate) mod origin_client;
pub(crate) mod origins;
mod outside;
mod page;
mod password;
pub(crate) mod peers;
mod public_check;
mod records;
mod registry;
mod relay;
mod request;
mod retry_policy;
#[cfg(test)]
pub(crate) mod simulation;
mod slices;
mod upstream;

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::header;
use axum::response::Response;
use fabric_content::Content;
use fabric_content::pool::Placement;
use fabric_content::read::{EXTENT_BYTES, SEEK_BYTES};
use fabric_web::hub::Resource;
use fabric_web::list::List;
use fabric_web::outcome::CACHE_STATUS;
use fabric_web::registry::describe_blob;
use fabric_web::{Outcome, Reason, cookies, decision, seek};
use futures_util::FutureExt as _;
use node_budget::{Lane, limit};
use node_part::http::OnDemand;

use crate::bandwidth::Limiter;
use crate::folder::descriptions::Descriptions;
use crate::peer::purge_barrier::PurgeBarrier;
use crate::tables::Fill;
use cache::Cache;
pub(crate) use caller::Caller;
use caller::Role;
pub(crate) use commands::CachedEntry;
use message::answer::CacheResponse;
use message::fetched::{PeerFacts, PeerResponse};
use message::spelling;
pub(crate) use message::spelling::Spelling;
use origins::HttpOrigins;
pub(crate) use outside::Outside;
pub(crate) use records::RECORD_BYTES;
use records::Records;
pub(crate) use request::ClientRequest;
use upstream::Forwarder;
pub(crate) use upstream::tunnel::WEB;

/// The polling interval for the health of the drives.
const DRIVE_PAUSE: Duration = Duration::from_secs(1);
/// Maximum time that a stop or an upgrade waits to write the invalidations that a drive has missed.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The HTTP cache of this node.
pub(crate) struct Web {
    pub(crate) origins: Arc<HttpOrigins>,
    /// Limits the bandwidth toward other nodes. The limit also covers bytes from folders and HDFS.
    pub(crate) peer_limiter: Arc<Limiter>,
    /// Counts the transfers that an upgrade would cut. Each upload between nodes and each intercepted request holds a reference.
    pub(crate) fragile: Arc<()>,
    pub(crate) purges: Arc<PurgeBarrier>,
    pub(crate) downloads: downloads::Downloads,
    cache: Arc<Cache>,
    page_decoders: Lane,
}

impl Web {
    /// Creates a cache without origins.
    pub(crate) fn new(content: Content, outside: Outside, config: &crate::Config) -> Arc<Self> {
        let Outside { store, members, tunnel, dialer, purges, clock } = outside;
        let noted = Descriptions(Arc::clone(&store));
        let origins =
            Arc::new(HttpOrigins::new(Arc::clone(&members), dialer, noted, content.budget().clone(), clock));
        let records = Arc::new(Records::new(Arc::clone(&store), clock));
        let upstream = Forwarder {
            content: content.clone(),
            members,
            tunnel,
            purges: Arc::clone(&purges),
            origins: Arc::clone(&origins),
            records: Arc::clone(&records),
        };
        let page_decoders = page::decoder_lane(content.budget());
        let downloads = downloads::Downloads::new(content.clone());
        let cache = Arc::new(Cache::new(content, store, Arc::clone(&origins), records, upstream, config));
        Arc::new(Self {
            origins,
            peer_limiter: Arc::default(),
            purges,
            fragile: Arc::default(),
            downloads,
            cache,
            page_decoders,
        })
    }

    pub(crate) fn fills(&self) -> [Fill; 2] {
        let bytes = self.cache.content.objects().table_bytes();
        [self.cache.records.fill(), Fill { table: "extents", bytes, capacity: limit::scaled(EXTENT_BYTES) }]
    }

    /// Drops idle records and extents from memory, if a disk can bring them back.
    pub(crate) fn sweep(&self) {
        if self.cache.store.has_healthy_drive() && !self.cache.store.has_bypassed_drive() {
            self.cache.records.sweep();
            self.cache.content.objects().sweep();
        }
    }

    /// Brings the cache up to date whenever one of its `count` drives returns. Never returns.
    pub(crate) async fn watch_drives(self: Arc<Self>, count: usize) {
        let mut before = self.cache.store.drive_state();
        loop {
            tokio::time::sleep(DRIVE_PAUSE).await;
            // Drop the lists of cached ranges when a drive's state changes. Skip this for a single drive: no list is made while it is out of use.
            if std::mem::replace(&mut before, self.cache.store.drive_state()) != before && count > 1 {
                self.forget_misses();
            }
            self.cache.records.repeat_invalidations().await;
        }
    }

    /// Writes the invalidations that a drive has missed, if it has just returned. Call this before exit, because they are held only in memory.
    pub(crate) async fn save_invalidations(&self) {
        _ = tokio::time::timeout(SAVE_TIMEOUT, self.cache.records.repeat_invalidations()).await;
    }

    /// Drops the in-memory lists of cached ranges, because they may lack the ranges on a drive that was out of use.
    pub(crate) fn forget_misses(&self) {
        self.cache.content.objects().forget_lists();
    }

    /// Whether a drive is in use that may have files of a [deferred](PurgeBarrier::defer) purge.
    pub(crate) fn may_serve_purged(&self) -> bool {
        self.purges.has_deferrals() && self.cache.store.has_healthy_drive()
    }

    /// Returns the owners of the bytes of a request, if its origin is pooled.
    pub(crate) fn placement(&self, request: &ClientRequest) -> Option<Placement> {
        self.cache.upstream.placement(request)
    }

    /// Answers the request of a client.
    pub(crate) fn answer(&self, request: ClientRequest, body: Body) -> impl Future<Output = Response> {
        self.answer_with_facts(request, body).map(|answer| answer.response)
    }

    /// Answers a request of a client or of another node.
    async fn answer_with_facts(&self, request: ClientRequest, body: Body) -> PeerResponse {
        if password::is_withheld(&self.origins, &request) {
            let answer = |request, body| Box::pin(self.answer_once(request, body));
            return Box::pin(password::send_when_asked(&self.cache, request, body, answer)).await;
        }
        self.answer_once(request, body).await
    }

    /// Answers a request with the credentials that it has.
    async fn answer_once(&self, mut request: ClientRequest, body: Body) -> PeerResponse {
        if body.is_end_stream() {
            request.http.headers.remove(header::EXPECT);
        }
        let passes_peer = request.caller.peer().is_some() || !request.origin.is_own();
        let _upload = (passes_peer && !request.http.method.is_safe()).then(|| Arc::clone(&self.fragile));
        let rewrite = page::Rewrite::prepare(&mut request);
        request.placement = self.placement(&request);
        let request = Arc::new(request);
        let mut answer = self.respond(&request, body).await;
        password::observe(&request, &answer.response);
        if let Some(rewrite) = rewrite {
            rewrite.apply(&request, &mut answer, &self.page_decoders);
        }
        answer
    }

    /// Answers a request with the origin's bytes, and reports its [`Outcome`].
    async fn respond(&self, request: &Arc<ClientRequest>, body: Body) -> PeerResponse {
        let cache = &self.cache;
        if request.caller.has_role(Role::Relay) {
            let relayed = Box::pin(relay::relay(cache, request, body)).await;
            let response = relayed.map_or_else(|error| error.into_response(), |fetched| fetched.response);
            return with_facts(request, response, PeerFacts::default());
        }
        let bypass =
            if body.is_end_stream() { decision::bypass(&request.http) } else { Some((Reason::Method, None)) };
        let answer = if let Some((reason, _)) = bypass {
            if reason == Reason::VendorHeader {
                Box::pin(earlier::remove_decrypted(&*cache.store, &cache.records, request)).await;
            }
            Box::pin(relay::relay(cache, request, body))
                .await
                .map(|fetched| delivery::bypass(request, fetched, reason))
        } else if let Some(resource) = Resource::of(&request.http) {
            Box::pin(hub::answer(cache, request, resource)).await
        } else if request.http.rules.is_registry {
            Box::pin(registry::answer(cache, request)).await
        } else {
            get::answer(cache, request).await
        };
        let CacheResponse { outcome, mut response, facts } = answer.unwrap_or_else(|error| {
            CacheResponse::new(Outcome::Bypass(error.reason()), error.into_response())
        });
        if let Outcome::Stale(reason) = outcome {
            request.origin.note_stale(reason);
        }
        describe_blob(&request.http, response.status(), response.headers_mut());
        let culprit = bypass.and_then(|(_, culprit)| culprit);
        response.headers_mut().append(CACHE_STATUS, outcome.cache_status(culprit.as_ref()));
        response.extensions_mut().insert(outcome);
        if let Some(list) = List::requested_by(&request.http)
            && request.caller.uses_permits()
        {
            Box::pin(lists::note(cache, request, list, &mut response)).await;
        }
        if matches!(outcome, Outcome::Miss(_) | Outcome::Partial | Outcome::Bypass(_))
            && seek::may_answer_seek(response.headers())
        {
            response.extensions_mut().insert(OnDemand(SEEK_BYTES));
        }
        if matches!(outcome, Outcome::Miss(_) | Outcome::Partial) {
            response = self.downloads.watch(request, response);
        }
        if request.caller.is_local_reader() {
            if response.headers().contains_key(header::SET_COOKIE)
                && self.origins.are_several()
                && !request.has_host_of_origin()
            {
                cookies::mark(&request.origin.identity, response.headers_mut());
            }
            spelling::restore(&mut response).await;
        }
        with_facts(request, response, facts)
    }
}

/// Builds a [`PeerResponse`], and completes its `facts` with those that depend on the request.
fn with_facts(request: &ClientRequest, response: Response, mut facts: PeerFacts) -> PeerResponse {
    // Set the flag if the origin is not configured on this node, because a peer then rewrites the pages.
    facts.may_be_rewritten |= !request.origin.is_own();
    facts.is_answered = request.retry_policy.is_answered();
    PeerResponse { response, facts }
}
