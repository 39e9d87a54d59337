//! The relay for HTTP origins: passes each request and each reply on as it came, and keeps large bodies.
//!
//! `fabric-web` has the rules. A request passes these modules, from the top down:
//!
//! | module | contents |
//! |---|---|
//! | `sites` | the origins, and which of them a request is for |
//! | `request` | a client's request |
//! | `get` | `GET`: a copy if the origin permits it, else a body that is kept while it passes |
//! | `permits` | permissions that hold for a few seconds |
//! | `copies`, `records`, `earlier` | finds this node's copy for a request |
//! | `gate` | first readers of a URL wait for one reply |
//! | `reader`, `download`, `transfer` | readers of a body, and the replies that fill its chunks meanwhile |
//! | `upstream` | chooses between other nodes and the origin |
//! | `tunnel`, `pipe` | requests and replies between nodes |
//! | `exchange` | requests to the origin: redirects, digests and links |
//! | `client`, `counted` | connections to origins |

mod client;
mod copies;
mod counted;
mod download;
mod earlier;
mod exchange;
mod gate;
mod get;
mod permits;
mod pipe;
mod reader;
mod records;
mod request;
pub(crate) mod sites;
mod transfer;
pub(crate) mod tunnel;
pub(crate) mod upstream;

use std::io;
use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use fabric_content::{Content, FetchedFrom, Object};
use fabric_store::Store;
use fabric_web::{Part, Sha256};
use futures_util::TryStreamExt as _;
use naming::Name;
use tokio::sync::Semaphore;

use crate::files::Descriptions;
use crate::http::SOURCES;
use crate::http::reader::frame;
use crate::neighbours::Neighbours;
pub(crate) use client::with_causes;
use client::{Away, Client};
use download::Downloads;
use gate::Gates;
use records::Records;
pub(crate) use request::Request;
use request::Role;
use sites::Sites;
use upstream::Claims;

/// The relay of this node.
pub(crate) struct Web {
    pub(crate) sites: Sites,
    client: Client,
    content: Content,
    store: Store,
    neighbours: Arc<Neighbours>,
    records: Records,
    gates: Gates,
    claims: Claims,
    downloads: Arc<Downloads>,
    /// Limits the bytes that transfers hold beside the store. Further replies are only relayed.
    transfers: Arc<Semaphore>,
    /// The length up to which a body is fetched to its end although its readers have left.
    kept_alone: u64,
}

impl Web {
    /// Creates a relay without origins.
    pub(crate) fn new(
        content: Content,
        store: Store,
        neighbours: Arc<Neighbours>,
        config: &crate::Config,
    ) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            sites: Sites::new(Arc::clone(&neighbours), Descriptions(store.clone())),
            client: Client::new()?,
            records: Records::new(store.clone()),
            content,
            store,
            neighbours,
            gates: Gates::default(),
            claims: Claims::default(),
            downloads: Arc::default(),
            transfers: Arc::new(Semaphore::new((config.memory as usize).min(Semaphore::MAX_PERMITS))),
            kept_alone: config.capacity() / 4,
        }))
    }

    /// Returns the bytes that all origins have sent, headers included.
    pub(crate) fn received(&self) -> u64 {
        self.client.received()
    }

    /// Answers a request of a client or of another node.
    pub(crate) async fn answer(self: &Arc<Self>, method: Method, request: Request, body: Body) -> Response {
        let is_plain = body.is_end_stream() && !fabric_web::vendor::has_unknown(&request.headers);
        let reply = if method == Method::GET && is_plain && request.role != Role::Relay {
            self.get(Arc::new(request)).await
        } else {
            Box::pin(self.relay(method, &request, body)).await
        };
        reply.unwrap_or_else(|away| (StatusCode::BAD_GATEWAY, format!("{away}\n")).into_response())
    }

    /// Passes a request on to the origin, and its reply back.
    async fn relay(&self, method: Method, request: &Request, body: Body) -> Result<Response, Away> {
        let reply = self.send(request, method.clone(), request.headers.clone(), body).await;
        if !method.is_safe() {
            request.site.forget_permits();
        }
        if method == Method::HEAD {
            if let Ok(reply) = &reply {
                self.records.expect(&request.url, Sha256::of(reply.headers()));
            }
            if request.is_anonymous()
                && let Some(record) = self.records.find(&request.url).await
            {
                if is_away(&reply) && record.outlives_origin() {
                    return Ok(respond(StatusCode::OK, record.reply(&HeaderMap::new()), Body::empty()));
                }
                if reply.as_ref().is_ok_and(|reply| matches!(reply.status().as_u16(), 401 | 403 | 404 | 410))
                {
                    self.records.set_open(&request.url, &record, false);
                }
            }
        }
        Ok(pass(request, reply?))
    }

    /// Returns the object with the body of a URL.
    pub(crate) async fn object(&self, request: &Request) -> Option<Object> {
        if let Some(record) = self.records.find(&request.url).await {
            return Some(self.checked(request, record.body.digest()).await.unwrap_or(record).object.clone());
        }
        let reply = self.send(request, Method::HEAD, request.headers.clone(), Body::empty()).await.ok()?;
        let body = Part::of(reply.status(), reply.headers())?.body;
        Some(Object { name: body.name(&request.url, &[]).ok()?, length: body.length })
    }

    /// Forgets a path with all its queries. Returns the prefixes of the chunks that are to be removed.
    pub(crate) async fn forget(&self, request: &Request) -> Vec<Name> {
        let mut prefixes: Vec<Name> =
            request.url.as_name().parent().iter().map(|path| path.to_name()).collect();
        let record = self.records.find(&request.url).await;
        let digest = record.and_then(|record| record.body.digest()).or_else(|| request.digest());
        prefixes.extend(self.checked(request, digest).await.map(|checked| checked.object.name.clone()));
        prefixes.extend(request.site.digest_name(digest));
        self.records.forget(&prefixes);
        request.site.forget_permits();
        prefixes
    }
}

/// Passes a reply on as it came.
fn pass(request: &Request, reply: Response) -> Response {
    if !request.with_sources || reply.status() != StatusCode::OK {
        return reply;
    }
    let framed = |body: Body| body.into_data_stream().map_ok(|data| frame(FetchedFrom::Origin, &data));
    let mut reply = reply.map(|body| Body::from_stream(framed(body)));
    announce_frames(reply.headers_mut());
    reply
}

/// Moves the length of a body to the field that announces frames.
fn announce_frames(headers: &mut HeaderMap) {
    if let Some(length) = headers.remove(header::CONTENT_LENGTH) {
        headers.insert(SOURCES, length);
    }
}

fn respond(status: StatusCode, headers: HeaderMap, body: Body) -> Response {
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    response
}

/// Whether the origin does not answer, or a server in front of it says so.
fn is_away(reply: &Result<Response, Away>) -> bool {
    reply.as_ref().map_or(true, |reply| matches!(reply.status().as_u16(), 502..=504))
}
