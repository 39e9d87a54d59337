//! WebHDFS. Each request goes to the active NameNode. If that redirects a read to a DataNode, the node redirects it to itself.
//!
//! The second request is the first one with a mark, and goes to the NameNode too. So the node remembers nothing between the two, and the
//! mark gives no rights.

mod file;

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::handler::Handler as _;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use hdfs_bridge::bypass::Bypass;
use hdfs_bridge::web::{Open, PREFIX};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::service::TowerToHyperService;
use node_part::http::{Limits, Peer};
use node_part::{BoxError, Draining};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};

use crate::HdfsPart;
use crate::admission::STALL;
use crate::faults::CONNECT;
use crate::record::Record;

/// The limits of the WebHDFS server.
pub(crate) const LIMITS: Limits =
    Limits { connections: 1024, connections_per_client: 256, headers: Duration::from_secs(60), stall: STALL };
/// How long a NameNode may take to begin its reply.
const PATIENCE: Duration = Duration::from_secs(120);
/// How long an idle connection to a NameNode is used again. The NameNode keeps it for longer.
const IDLE: Duration = Duration::from_secs(3);
/// The longest refusal of a NameNode.
const MAX_REFUSAL: usize = 1 << 20;
/// Marks the node's own requests, so that it knows one that comes back.
const VIA: &str = "1.1 smartswitch-webhdfs";
/// The parameter that marks a request which follows the node's redirect. NameNodes ignore it.
const REDIRECTED: &str = "smartswitch=data";
/// The header of a client that decrypts files in encryption zones itself.
const ACCEPTS_ENCRYPTED: &str = "x-hadoop-accept-ez";
/// The header with the key for such a client. The redirect then leads to the encrypted bytes.
const FILE_KEY: &str = "x-hadoop-feinfo";
/// How long a NameNode counts as active without being asked again, and how long it may take to say so.
const ROLE_TTL: Duration = Duration::from_secs(1);

struct Proxy {
    part: Arc<HdfsPart>,
    client: Client<HttpConnector, Body>,
    /// The index of the NameNode that is asked first.
    active: AtomicUsize,
    /// The NameNode that last did not deny being active, and when.
    confirmed: Mutex<Option<(usize, Instant)>>,
}

/// Serves WebHDFS until the node drains.
pub(crate) async fn serve(part: Arc<HdfsPart>, listener: TcpListener, draining: Draining) {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT));
    let client = Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE)
        .build(tcp);
    let proxy = Arc::new(Proxy {
        part: Arc::clone(&part),
        client,
        active: AtomicUsize::new(0),
        confirmed: Mutex::default(),
    });
    let service = |peer: Peer| TowerToHyperService::new(answer.with_state((proxy, peer.address)));
    part.web.serve_with(listener, || None, service, draining).await;
}

async fn answer(State((proxy, client)): State<(Arc<Proxy>, IpAddr)>, request: Parts) -> Response {
    if let Some(refusal) = refusal(&request) {
        return refusal;
    }
    if has_parameter(&request, "op=OPEN") {
        return answer_read(&proxy, request, client).await;
    }
    match proxy.ask_active(&request, client).await {
        Ok((_, reply)) => reply,
        Err(reason) => exception(StatusCode::BAD_GATEWAY, &reason),
    }
}

/// Answers a request for the bytes of a file. Its record includes the wait for the NameNode.
async fn answer_read(proxy: &Proxy, mut request: Parts, client: IpAddr) -> Response {
    let part = &proxy.part;
    let mut record = Record::of_file(part);
    let is_redirected = has_parameter(&request, REDIRECTED);
    if is_redirected {
        // The client got no key with the redirect, so it takes all bytes for plain text.
        request.headers.remove(ACCEPTS_ENCRYPTED);
    }
    let (namenode, mut reply) = match proxy.ask_active(&request, client).await {
        Ok(answered) => answered,
        Err(reason) => {
            record.fail(&reason);
            return exception(StatusCode::BAD_GATEWAY, &reason);
        }
    };
    if is_redirected && reply.status() == StatusCode::FORBIDDEN {
        let reply = proxy.read_at_end(request, client).await.unwrap_or(reply);
        record.end_with_status(reply.status());
        return reply;
    }
    let Some(location) = redirect_of_read(&reply) else {
        record.end_with_status(reply.status());
        return reply;
    };
    // The DataNode then serves the file, or says in Hadoop's words why it does not.
    let note = |error: BoxError| tracing::debug!(path = request.uri.path(), %error, "a read over WebHDFS is left to a DataNode");
    if let Some(open) = Open::of_redirect(&location).filter(|_| !reply.headers().contains_key(FILE_KEY))
        && let Ok(Some(blocks)) = file::locate(part, namenode, &open).await.map_err(note)
    {
        if !is_redirected && let Some(own) = own_location(&request) {
            record.pass_on();
            reply.headers_mut().insert(header::LOCATION, own);
            return reply;
        }
        if let Ok(file) = file::read(part, &open, blocks, record).await.map_err(note) {
            return file;
        }
    } else {
        record.pass_on();
    }
    part.counts.bypassed(Bypass::WebHdfs);
    // Hadoop's client follows no second redirect.
    if is_redirected { proxy.relay(&location).await.unwrap_or(reply) } else { reply }
}

/// Whether the query contains `parameter`, such as `op=OPEN`. The comparison ignores case, as Hadoop does for `op`.
fn has_parameter(request: &Parts, parameter: &str) -> bool {
    request.uri.query().unwrap_or_default().split('&').any(|other| other.eq_ignore_ascii_case(parameter))
}

/// Returns the URL at a DataNode, if a NameNode's reply redirects a read.
fn redirect_of_read(reply: &Response) -> Option<String> {
    let location = reply.headers().get(header::LOCATION)?.to_str().ok()?;
    location.contains("op=OPEN").then(|| location.to_owned())
}

/// Returns a URL without its offset, and that parameter. `None` if it has none.
fn split_offset(url: &str) -> Option<(String, &str)> {
    let (path, query) = url.split_once('?')?;
    let (offsets, others): (Vec<_>, Vec<_>) = query.split('&').partition(|part| part.starts_with("offset="));
    Some((format!("{path}?{}", others.join("&")), offsets.first()?))
}

/// Returns the URL of a request with the mark. `None` if the request does not say by which name the client reaches the node.
fn own_location(request: &Parts) -> Option<HeaderValue> {
    let host = Authority::try_from(request.headers.get(header::HOST)?.as_bytes()).ok()?;
    format!("http://{host}{}?{}&{REDIRECTED}", request.uri.path(), request.uri.query()?).parse().ok()
}

/// Returns the reply to a request that must not go on.
fn refusal(request: &Parts) -> Option<Response> {
    let (status, reason) = if !is_webhdfs(request.uri.path()) {
        (StatusCode::NOT_FOUND, "this address serves only /webhdfs/v1")
    } else if request.headers.get_all(header::VIA).iter().any(|via| via == VIA) {
        (StatusCode::LOOP_DETECTED, "`web_namenodes` leads to a node, not to a NameNode")
    } else if has_parameter(request, "data=true") {
        // HttpFS would write an empty file, because no body goes on.
        (
            StatusCode::BAD_REQUEST,
            "the node does not accept file data: leave out `data=true`, and follow the redirect",
        )
    } else {
        return None;
    };
    Some(exception(status, reason))
}

/// Whether a path is below [`PREFIX`], however a server decodes it. Some read `%u002e` as a dot.
fn is_webhdfs(path: &str) -> bool {
    let Some(file) = path.strip_prefix(PREFIX) else { return false };
    let file = file.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/");
    let climbs = file.contains("%u") || file.split(['/', ';']).any(|name| name == "..");
    (file.is_empty() || file.starts_with('/')) && !climbs
}

/// The role of a NameNode, as far as its reply tells.
#[derive(Debug, PartialEq, Eq)]
enum Role {
    Active,
    /// A standby, an observer, or a NameNode that starts.
    Standby,
    /// It may be a standby that has just started: for a new file, a NameNode chooses a DataNode before it looks at its own role.
    WithoutDataNodes,
}

impl Role {
    fn of_refusal(body: &[u8]) -> Self {
        let refusal: Value = serde_json::from_slice(body).unwrap_or_default();
        let field = |name: &str| refusal["RemoteException"][name].as_str().unwrap_or_default();
        match field("exception") {
            "StandbyException" | "ObserverRetryOnActiveException" | "RetriableException" => Self::Standby,
            _ if field("message").starts_with("Failed to find datanode") => Self::WithoutDataNodes,
            _ => Self::Active,
        }
    }
}

/// When a NameNode gets a request. An observer answers reads, but with an old state, so it must not come before the active one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    /// It is active, or of a release that does not tell.
    Now,
    /// It has not told its role in time.
    Later,
    /// It is a standby or an observer.
    Last,
}

impl Proxy {
    /// Returns the index and the reply of the first NameNode that is no standby. A request that may have had an effect is not repeated.
    async fn ask_active(&self, request: &Parts, client: IpAddr) -> Result<(usize, Response), String> {
        let (namenodes, first) = (&self.part.config.namenodes, self.active.load(Ordering::Relaxed));
        let (mut standby, mut failures) = (None, Vec::new());
        let mut queue: VecDeque<_> =
            (first..namenodes.len()).chain(0..first).map(|index| (index, Turn::Now)).collect();
        while let Some((index, turn)) = queue.pop_front() {
            let next = if turn == Turn::Now && namenodes.len() > 1 { self.turn(index).await } else { turn };
            if next > turn {
                queue.insert(queue.partition_point(|(_, other)| *other <= next), (index, next));
                continue;
            }
            let address = &namenodes[index].web;
            let asked = timeout(PATIENCE, self.ask(address, request, client)).await;
            match asked.unwrap_or_else(|late| Err(late.into())) {
                Ok((reply, Role::Standby)) => standby = standby.or(Some((index, reply))),
                // This reply names the real cause if the NameNode is the active one.
                Ok((reply, Role::WithoutDataNodes)) => standby = Some((index, reply)),
                Ok((reply, Role::Active)) => {
                    self.active.store(index, Ordering::Relaxed);
                    return Ok((index, reply));
                }
                Err(error) => {
                    self.part.counts.lost_namenodes.fetch_add(1, Ordering::Relaxed);
                    self.active.store((index + 1) % namenodes.len(), Ordering::Relaxed);
                    let cause = error.source().unwrap_or(&*error);
                    failures.push(format!("NameNode {address} does not answer: {cause}"));
                    if !request.method.is_safe()
                        && !error.downcast_ref().is_some_and(legacy::Error::is_connect)
                    {
                        return Err(failures.join("; "));
                    }
                }
            }
        }
        standby.ok_or_else(|| failures.join("; "))
    }

    /// Asks a NameNode whether it is the active one.
    async fn turn(&self, index: usize) -> Turn {
        let confirmed = || self.confirmed.lock();
        if confirmed().is_some_and(|(known, at)| known == index && at.elapsed() < ROLE_TTL) {
            return Turn::Now;
        }
        let url = format!("http://{}/isActive", self.part.config.namenodes[index].web);
        match timeout(ROLE_TTL, self.relay(&url)).await.ok().flatten().map(|reply| reply.status()) {
            None => Turn::Later,
            Some(StatusCode::METHOD_NOT_ALLOWED) => Turn::Last,
            Some(_) => {
                *confirmed() = Some((index, Instant::now()));
                Turn::Now
            }
        }
    }

    /// Returns a DataNode's reply to a redirected read that the NameNode has refused. `None` if it also refuses a read without the offset.
    ///
    /// Clients add their offset to the redirect. At the end of the file a DataNode sends no bytes, but a NameNode refuses.
    async fn read_at_end(&self, mut request: Parts, client: IpAddr) -> Option<Response> {
        let url = request.uri.to_string();
        let (from_start, offset) = split_offset(&url)?;
        request.uri = from_start.parse().ok()?;
        let location = redirect_of_read(&self.ask_active(&request, client).await.ok()?.1)?;
        let location = split_offset(&location).map(|(url, _)| url).unwrap_or(location);
        self.relay(&format!("{location}&{offset}")).await
    }

    /// Returns a server's reply to a GET. `None` if it does not answer.
    async fn relay(&self, url: &str) -> Option<Response> {
        let mut reply =
            timeout(PATIENCE, self.client.get(url.parse().ok()?)).await.ok()?.ok()?.map(Body::new);
        remove_hop_headers(reply.headers_mut());
        Some(reply)
    }

    /// Returns the reply of a NameNode, and its role. Sends no body: NameNodes redirect writers to DataNodes.
    async fn ask(
        &self,
        address: &str,
        request: &Parts,
        client: IpAddr,
    ) -> Result<(Response, Role), BoxError> {
        let target = request.uri.path_and_query().map_or(PREFIX, |target| target.as_str());
        let mut sent = Request::new(Body::empty());
        *sent.method_mut() = request.method.clone();
        *sent.uri_mut() = format!("http://{address}{target}").parse()?;
        let headers = sent.headers_mut();
        headers.clone_from(&request.headers);
        remove_hop_headers(headers);
        headers.insert(header::CONTENT_LENGTH, 0.into());
        headers.insert("x-forwarded-for", client.to_string().parse()?);
        headers.append(header::VIA, VIA.parse()?);
        let (mut head, body) = self.client.request(sent).await?.map(Body::new).into_parts();
        remove_hop_headers(&mut head.headers);
        if head.status != StatusCode::FORBIDDEN {
            return Ok((Response::from_parts(head, body), Role::Active));
        }
        let body = to_bytes(body, MAX_REFUSAL).await?;
        let role = Role::of_refusal(&body);
        Ok((Response::from_parts(head, body.into()), role))
    }
}

/// Removes the headers that concern only one connection.
fn remove_hop_headers(headers: &mut HeaderMap) {
    for name in ["connection", "expect", "host", "keep-alive", "te", "transfer-encoding", "upgrade"] {
        headers.remove(name);
    }
}

/// Returns an error in the form that clients of WebHDFS read.
fn exception(status: StatusCode, message: &str) -> Response {
    let error =
        json!({ "exception": "IOException", "javaClassName": "java.io.IOException", "message": message });
    (status, Json(json!({ "RemoteException": error }))).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_for_webhdfs_without_data_go_on() {
        for (target, expected) in [
            ("/webhdfs/v1?op=GETHOMEDIRECTORY", None),
            ("/webhdfs/v1/a..b/50%25up?op=OPEN", None),
            ("/webhdfs/v1/a?op=CREATE&data=true", Some(400)),
            ("/jmx", Some(404)),
            ("/webhdfs/v1/%2E./..;a/jmx", Some(404)),
            ("/webhdfs/v1/%u002e%u002e/%u002e%u002e/jmx", Some(404)),
            ("/webhdfs/v1a", Some(404)),
        ] {
            let (request, ()) = Request::get(target).body(()).unwrap().into_parts();
            assert_eq!(refusal(&request).map(|reply| reply.status().as_u16()), expected, "{target}");
        }
    }

    #[test]
    fn only_the_refusal_of_an_active_namenode_is_final() {
        let no_data_node = "Failed to find datanode, suggest to check cluster health. excludeDatanodes=null";
        for (exception, message, role) in [
            ("StandbyException", "Operation category READ is not supported in state standby", Role::Standby),
            ("ObserverRetryOnActiveException", "Operation category WRITE is not supported", Role::Standby),
            ("IOException", no_data_node, Role::WithoutDataNodes),
            ("AccessControlException", "Permission denied", Role::Active),
        ] {
            let body = json!({ "RemoteException": { "exception": exception, "message": message } });
            assert_eq!(Role::of_refusal(body.to_string().as_bytes()), role);
        }
    }
}
