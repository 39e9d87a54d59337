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
//! | `get` | `GET` and `HEAD`: a hit or a miss |
//! | `body` | the front end of the read engine |
//! | `cache` | the state that all requests share, with the cache lock and the downloads that have begun |
//! | `upstream` | sends a request to the origin, or to a peer over TCP or QUIC |
//! | `request` | a client's request |
//! | `caller` | the sender of a request: a client, this node, or a peer |
//! | `retry_policy` | whether the requests for one client are retried and hedged |
//! | `sites` | the origins, with their recent permissions and their counters |
//! | `origin` | the client of an origin |
//! | `records` | cached responses without their bodies |
//! | `message` | responses and errors |
//! | `members` | the other nodes, as the directory lists them |
//! | `clock` | the time of day |
//! | `file_version` | the version of a file in the names of earlier releases |

mod body;
mod cache;
mod caller;
pub(crate) mod clock;
mod commands;
pub(crate) mod file_version;
mod get;
mod hub;
mod members;
pub(crate) mod message;
pub(crate) mod origin;
mod outside;
mod page;
mod password;
pub(crate) mod peers;
mod records;
mod request;
mod retry_policy;
#[cfg(test)]
pub(crate) mod simulation;
pub(crate) mod sites;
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
use fabric_web::outcome::CACHE_STATUS;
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
use get::serve::{self, Served};
use message::fetched::{PeerFacts, PeerResponse};
use message::spelling;
pub(crate) use message::spelling::Spelling;
pub(crate) use outside::Outside;
pub(crate) use records::RECORD_BYTES;
use records::Records;
pub(crate) use records::purges::PurgeTiming;
pub(crate) use request::ClientRequest;
use sites::Sites;
use upstream::Forwarder;
pub(crate) use upstream::tunnel::WEB;

/// The polling interval for the health of the drives.
const DRIVE_PAUSE: Duration = Duration::from_secs(1);
/// Maximum time by which missed invalidations delay a stop or an upgrade.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The HTTP cache of this node.
pub(crate) struct Web {
    pub(crate) sites: Arc<Sites>,
    /// Limits the bytes that other nodes get, also those of folders and HDFS.
    pub(crate) peer_limiter: Arc<Limiter>,
    /// Counts the transfers that an upgrade would cut. Each upload between nodes and each intercepted request holds a reference.
    pub(crate) fragile: Arc<()>,
    pub(crate) purges: Arc<PurgeBarrier>,
    cache: Arc<Cache>,
    page_decoders: Lane,
}

impl Web {
    /// Creates a cache without origins.
    pub(crate) fn new(content: Content, outside: Outside, config: &crate::Config) -> Arc<Self> {
        let Outside { store, members, tunnel, dialer, purges, clock } = outside;
        let noted = Descriptions(Arc::clone(&store));
        let sites =
            Arc::new(Sites::new(Arc::clone(&members), dialer, noted, content.budget().clone(), clock));
        let records = Arc::new(Records::new(Arc::clone(&store), clock));
        let upstream = Forwarder {
            content: content.clone(),
            members,
            tunnel,
            purges: Arc::clone(&purges),
            sites: Arc::clone(&sites),
            records: Arc::clone(&records),
        };
        let page_decoders = page::decoder_lane(content.budget());
        let cache = Arc::new(Cache::new(content, store, Arc::clone(&sites), records, upstream, config));
        Arc::new(Self {
            sites,
            peer_limiter: Arc::default(),
            purges,
            fragile: Arc::default(),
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
            // While a single drive is out of use, no list is made.
            if std::mem::replace(&mut before, self.cache.store.drive_state()) != before && count > 1 {
                self.forget_misses();
            }
            self.cache.records.repeat_invalidations().await;
        }
    }

    /// Writes the invalidations that a drive has missed, if it has just returned. They are lost when the process ends.
    pub(crate) async fn save_invalidations(&self) {
        _ = tokio::time::timeout(SAVE_TIMEOUT, self.cache.records.repeat_invalidations()).await;
    }

    /// Drops the lists of cached ranges, which may have missed a drive.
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
        if password::is_withheld(&self.sites, &request) {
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
        let passes_peer = request.caller.is_peer() || request.site.server.is_none();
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
        if request.caller.role() == Role::Relay {
            let relayed = Box::pin(self.cache.upstream.relay(request, body)).await;
            let response = relayed.map_or_else(|error| error.into_response(), |fetched| fetched.response);
            return request.for_peer(response, PeerFacts::default());
        }
        let bypass =
            if body.is_end_stream() { decision::bypass(&request.http) } else { Some((Reason::Method, None)) };
        let (answered, culprit) = match bypass {
            Some((reason, culprit)) => {
                (Box::pin(serve::bypass(&self.cache, request, reason, body)).await, culprit)
            }
            None => match Resource::of(&request.http) {
                Some(resource) => (Box::pin(hub::answer(&self.cache, request, resource)).await, None),
                None => (get::answer(&self.cache, request).await, None),
            },
        };
        let Served { outcome, mut response, facts } = answered
            .unwrap_or_else(|error| Served::new(Outcome::Bypass(error.reason()), error.into_response()));
        if let Outcome::Stale(reason) = outcome {
            request.site.note_stale(reason);
        }
        get::describe_blob(request, &mut response);
        response.headers_mut().append(CACHE_STATUS, outcome.cache_status(culprit.as_ref()));
        response.extensions_mut().insert(outcome);
        if matches!(outcome, Outcome::Miss(_) | Outcome::Partial | Outcome::Bypass(_))
            && seek::may_answer_seek(response.headers())
        {
            response.extensions_mut().insert(OnDemand(SEEK_BYTES));
        }
        if !request.caller.is_peer() {
            if response.headers().contains_key(header::SET_COOKIE)
                && self.sites.are_several()
                && !request.has_host_of_origin()
            {
                cookies::mark(&request.site.identity, response.headers_mut());
            }
            spelling::restore(&mut response).await;
        }
        request.for_peer(response, facts)
    }
}
