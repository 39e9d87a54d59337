//! The admin server: health, metrics, status and a page, over HTTP, for the addresses it is told to answer.
//!
//! | path | answer |
//! |---|---|
//! | `/` | a page that shows the status live, with `/page.css`, `/page.js` and `/icon.svg` |
//! | `/healthz` | `ok` |
//! | `/healthz/PART` | the same, and 503 while the part starts or waits for something, or after it has ended |
//! | `/metrics` | Prometheus text |
//! | `/api/status` | the state of the node and its parts as JSON |
//! | `/api/status?node=ID` | the same of any node of the fleet, with the right that the client has at this one |
//! | `/api/fleet` | the [view of all nodes](crate::status::fleet) as JSON |
//! | `/api/fleet/names` | the name of each node by its id, or `null`, as JSON |
//! | `/api/config`, `POST /api/config/apply`, `POST /api/config/rollback` | the shared configuration: see `sharing/api.rs` |
//! | `/api/PART/...` | routes of the parts |
//! | `POST /api/reload`, `POST /api/reload?dry_run=true` | [`Report`](crate::reload::Report) as JSON |
//! | `POST /api/upgrade` | the outcome of an [upgrade](crate::upgrade) as JSON. It takes no parameter |
//!
//! A node that stops answers every request with 503 until its process ends. systemd keeps the socket open, so nobody would be refused.
//!
//! Most routes are only for clients with the right to change the node (`admin/rights.rs`). Any allowed client gets the page, the health
//! checks and the metrics. It also gets the monitoring routes, such as `/api/status`, but with keys and paths redacted.
//! A `POST` also needs the header [`CHANGE_HEADER`], which no page of another site can send.
//! All requests must call the node by an address or a name of its own; `admin/hosts.rs` says why.

mod hosts;
pub(crate) mod rights;
mod socket_user;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::extract::{Path, Query, Request, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse, Json, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use hyper_util::service::TowerToHyperService;
use naming::NodeId;
use node_part::admin::{CHANGE_HEADER, TOKEN_VARIABLE};
use node_part::http::{Limits, Peer, Server};
use node_part::listen::{self, ListenError};
use node_part::right::Right;
use node_part::tls::Acceptor;
use node_part::{BoxError, Draining};
use tokio::net::TcpListener;
use tower::ServiceExt as _;

use crate::reload::{ReloadError, Reloader};
use crate::status::PartStatus;
use crate::status::fleet::gather::{Gatherer, StatusError};
use crate::upgrade::Upgrader;
use crate::{config, parts, sharing};
use hosts::Hosts;

/// The node's own `GET` routes that each address in `allow` may call. They redact their data.
const MONITORING_ROUTES: [&str; 3] = ["/api/status", "/api/fleet", "/api/fleet/names"];
const PAGE: &str = include_str!("admin/page.html");
const STYLE: &str = include_str!("admin/page.css");
/// The frame of the page, and the script of each part in a scope of its own.
static SCRIPT: LazyLock<String> = LazyLock::new(|| {
    let frame = [
        include_str!("admin/elements.js"),
        include_str!("admin/traffic.js"),
        include_str!("admin/upstreams.js"),
        include_str!("admin/fleet.js"),
        include_str!("admin/node.js"),
        include_str!("admin/page.js"),
    ]
    .concat();
    parts::all().iter().fold(frame, |script, kind| script + "{\n" + kind.about().script + "}\n")
});
const ICON: &str = include_str!("admin/icon.svg");
/// The page takes everything from this server, and nothing that stands in a status is ever run.
const PAGE_POLICY: &str =
    "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'";
/// The format's version is part of its name.
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The headers of a status and of a view of the fleet.
const JSON_HEADERS: [(header::HeaderName, &str); 2] =
    [(header::CACHE_CONTROL, "no-store"), (header::CONTENT_TYPE, "application/json")];
/// Enough for a few browsers, scrapers and watches.
const LIMITS: Limits = Limits {
    connections: 256,
    connections_per_client: 64,
    headers: Duration::from_secs(20),
    stall: Duration::from_secs(60),
};

#[derive(Clone)]
struct Admin {
    reloader: Arc<Reloader>,
    upgrader: Arc<Upgrader>,
    gatherer: Arc<Gatherer>,
    server: Arc<Server>,
    hosts: Arc<Hosts>,
    draining: Draining,
}

/// The admin server, before it serves.
pub(crate) struct Listener {
    tcp: TcpListener,
    tls: Option<Arc<Acceptor>>,
    config: config::Admin,
}

impl Listener {
    pub(crate) fn open(config: config::Admin) -> Result<Self, BoxError> {
        let tls =
            config.tls.as_ref().map(|tls| Acceptor::open(tls, "[admin.tls]").map(Arc::new)).transpose()?;
        let failed = |source| ListenError::new("the admin server", config.listen, "tcp", "--admin", source);
        Ok(Self { tcp: listen::open(config.listen).map_err(failed)?, tls, config })
    }

    pub(crate) fn url(&self) -> std::io::Result<String> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        Ok(format!("{scheme}://{}/", self.tcp.local_addr()?))
    }

    /// Serves until `closing` turns true and the open requests are answered.
    pub(crate) async fn serve(
        self,
        reloader: Arc<Reloader>,
        upgrader: Arc<Upgrader>,
        gatherer: Arc<Gatherer>,
        draining: Draining,
        closing: Draining,
    ) {
        let Self { tcp, tls, config } = self;
        let server = Server::new("admin", config.allow, LIMITS);
        let hosts = Arc::new(Hosts::new(config.hosts));
        let router =
            router(Admin { reloader, upgrader, gatherer, server: Arc::clone(&server), hosts, draining });
        let service = |peer: Peer| TowerToHyperService::new(router.layer(Extension(peer)));
        server.serve_with(tcp, || tls.clone(), service, closing).await;
    }
}

fn router(admin: Admin) -> Router {
    Router::new()
        .route("/api/status", get(status))
        .route("/api/fleet", get(fleet))
        .route("/api/fleet/names", get(node_names))
        .route("/api/reload", post(reload))
        .route("/api/upgrade", post(upgrade))
        .merge(sharing::api::routes(Arc::clone(&admin.reloader), &admin.gatherer))
        .fallback(ask_parts)
        .layer(middleware::from_fn_with_state(admin.clone(), check_right))
        .merge(open_routes())
        .with_state(admin.clone())
        .layer(middleware::from_fn_with_state(admin, check_request))
}

/// Returns the routes whose responses are the same for all clients.
fn open_routes() -> Router<Admin> {
    Router::new()
        .route("/", get(page))
        .route("/page.css", get(|| asset("text/css", STYLE)))
        .route("/page.js", get(|| asset("text/javascript", &SCRIPT)))
        .route("/icon.svg", get(|| asset("image/svg+xml", ICON)))
        .route("/healthz", get(health))
        .route("/healthz/{part}", get(health_of_part))
        .route("/metrics", get(metrics))
}

/// Refuses all requests while the node stops. Also refuses requests for foreign names, and changes that a page of another site asks for.
async fn check_request(State(admin): State<Admin>, request: Request, next: Next) -> Response {
    if let Some(name) = admin.hosts.foreign(request.headers()) {
        let reason = format!(
            "`{name}` is not known as a name of this node: add it to `hosts` in [admin], without the port, or ask by IP address\n"
        );
        return (StatusCode::MISDIRECTED_REQUEST, reason).into_response();
    }
    if *admin.draining.borrow() && !listen::handover::has_begun() {
        return (StatusCode::SERVICE_UNAVAILABLE, "draining\n").into_response();
    }
    if request.method() == Method::POST && !request.headers().contains_key(CHANGE_HEADER) {
        let reason = format!("a change needs the header `{CHANGE_HEADER}`, which `smartswitch` sends\n");
        return (StatusCode::FORBIDDEN, reason).into_response();
    }
    next.run(request).await
}

/// Gives the request its client's [`Right`]. Refuses it if the route needs more.
async fn check_right(
    State(admin): State<Admin>,
    Extension(peer): Extension<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let right = admin.reloader.rights.of(peer, request.headers()).await;
    if right == Right::Monitor && !is_monitoring(&request) {
        if part_of(request.uri()).is_none() {
            return nothing_here(request.uri().clone()).await;
        }
        let reason = format!(
            "you may monitor this node, but not read its data or change it: run the command on its machine as root or as its user, \
             without a proxy, or set {TOKEN_VARIABLE} to the token in `token_file` of [admin]\n"
        );
        return (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], reason).into_response();
    }
    request.extensions_mut().insert(right);
    next.run(request).await
}

fn is_monitoring(request: &Request) -> bool {
    let path = request.uri().path();
    let is_listed = MONITORING_ROUTES.contains(&path)
        || parts::all().iter().any(|kind| kind.about().monitoring_routes.contains(&path));
    is_listed && request.method().is_safe()
}

/// Passes a request on to the parts that run by now.
async fn ask_parts(
    State(admin): State<Admin>,
    Extension(right): Extension<Right>,
    request: Request,
) -> Response {
    let registry = &admin.reloader.registry;
    let asked = part_of(request.uri());
    if let Some(part) = registry.describe().into_iter().find(|part| !part.runs && Some(&*part.name) == asked)
    {
        return unavailable(part, right);
    }
    registry.routes().fallback(nothing_here).oneshot(request).await.into_response()
}

/// Returns `kafka` for `/api/kafka/try`.
fn part_of(uri: &Uri) -> Option<&str> {
    uri.path().strip_prefix("/api/")?.split('/').next()
}

fn unavailable(part: PartStatus, right: Right) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, part.redacted(right).lines().join("\n") + "\n").into_response()
}

/// Answers requests for parts that this node does not have.
async fn nothing_here(uri: Uri) -> Response {
    let reason = match part_of(&uri) {
        Some(part) if !part.is_empty() => {
            format!("this node has no part in a {part}: add [{part}] to its configuration\n")
        }
        _ => "not found; / is the web page, /metrics is for Prometheus\n".to_owned(),
    };
    (StatusCode::NOT_FOUND, reason).into_response()
}

async fn page() -> Response {
    ([(header::CONTENT_SECURITY_POLICY, PAGE_POLICY)], Html(PAGE)).into_response()
}

/// A part of the page. Browsers ask again each time, so that all parts are of one version.
async fn asset(content_type: &'static str, content: &'static str) -> Response {
    ([(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, "no-cache")], content).into_response()
}

async fn health() -> Response {
    "ok\n".into_response()
}

async fn health_of_part(State(admin): State<Admin>, Path(name): Path<String>) -> Response {
    let registry = &admin.reloader.registry;
    match registry.describe().into_iter().find(|part| part.name == name) {
        None => (StatusCode::NOT_FOUND, "this node has no such part; `smartswitch status` lists them\n")
            .into_response(),
        Some(part) if part.runs && part.troubles.is_empty() => {
            match registry.part(&name).and_then(|part| part.starting()) {
                Some(reason) => {
                    (StatusCode::SERVICE_UNAVAILABLE, format!("starting: {reason}\n")).into_response()
                }
                None => health().await,
            }
        }
        Some(part) => unavailable(part, Right::Monitor),
    }
}

async fn metrics(State(admin): State<Admin>) -> Response {
    let mut metrics = admin.reloader.registry.metrics();
    admin.server.metrics(&mut metrics);
    ([(header::CONTENT_TYPE, METRICS_TYPE)], metrics.render()).into_response()
}

#[derive(serde::Deserialize)]
struct ReloadQuery {
    #[serde(default)]
    dry_run: bool,
}

async fn reload(State(admin): State<Admin>, Query(query): Query<ReloadQuery>) -> Response {
    match admin.reloader.reload(query.dry_run).await {
        Ok(report) => Json(report).into_response(),
        Err(error @ ReloadError::Panicked) => {
            (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response()
        }
        Err(error) => (StatusCode::CONFLICT, format!("{error}\n")).into_response(),
    }
}

async fn upgrade(State(admin): State<Admin>) -> Response {
    Json(admin.upgrader.upgrade().await).into_response()
}

#[derive(serde::Deserialize)]
struct StatusQuery {
    node: Option<String>,
}

async fn status(
    State(admin): State<Admin>,
    Extension(right): Extension<Right>,
    Query(query): Query<StatusQuery>,
) -> Response {
    let Some(node) = query.node else {
        return (JSON_HEADERS, Json(admin.reloader.registry.status(right))).into_response();
    };
    let status = match node.parse::<NodeId>() {
        Ok(node) => admin.gatherer.status_of(node, &admin.reloader, right).await,
        Err(_) => Err(StatusError::Unknown),
    };
    match status {
        Ok(json) => (JSON_HEADERS, json).into_response(),
        Err(error @ StatusError::Unknown) => (StatusCode::NOT_FOUND, format!("{error}\n")).into_response(),
        Err(error) => (StatusCode::BAD_GATEWAY, format!("{error}\n")).into_response(),
    }
}

async fn node_names(State(admin): State<Admin>) -> Response {
    Json(admin.gatherer.names(&admin.reloader).await).into_response()
}

async fn fleet(State(admin): State<Admin>, Extension(right): Extension<Right>) -> Response {
    match admin.gatherer.view(admin.reloader, right).await {
        Ok(json) => (JSON_HEADERS, json).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}
