//! Status, metrics, and the routes of the admin server.

pub(crate) mod disk;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Json, Response};
use axum::routing::get;
use fabric_content::arbiter::TREE_BYTES;
use fabric_content::{Counters, Object};
use fabric_quic::Endpoint;
use headers::{ContentLength, HeaderMapExt as _};
use naming::{Name, NameRef};
use node_budget::limit;
use node_part::metrics::Metrics;
use percent_encoding::percent_encode;
use serde::{Deserialize, Serialize};

use crate::folder::origin::object;
use crate::jobs::describe::PathQuery;
use crate::peer::wire::{File, Kind};
use crate::pools::PoolStatus;
use crate::tables::Fill;
use crate::{ContentPart, UNRESERVED};

/// Maximum number of origins that `smartswitch status` names.
const MAX_NAMED_ORIGINS: usize = 12;

/// The content of a node, in `/api/status`.
#[derive(Serialize)]
struct ContentStatus {
    /// Address of the HTTP server.
    listen: String,
    /// Whether that server has TLS.
    has_tls: bool,
    /// Origins of this node.
    origins: Vec<String>,
    #[serde(flatten)]
    counters: Counters,
    /// Bytes that HTTP origins sent, headers included.
    received_bytes: u64,
    /// The peers whose bytes come over QUIC, each with the reason why TCP does not reach it.
    quic_fallbacks: BTreeMap<String, String>,
    /// The reason why the node does not listen for its peers over TCP.
    tcp_error: Option<String>,
    store: fabric_store::Status,
    /// The origins for which this node's zone pools its disks.
    disk_pools: Vec<PoolStatus>,
    /// Interests on the packet path.
    interests: BTreeMap<String, u64>,
}

/// Where the copies of a file are.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Whereabouts {
    /// The name of the current version.
    pub(crate) name: String,
    /// Bytes.
    pub(crate) length: u64,
    /// Chunks of the file.
    pub(crate) chunks: u64,
    /// Chunks by the node that has them.
    pub(crate) copies: BTreeMap<String, u64>,
    /// The nodes among these that have no disk.
    #[serde(default)]
    pub(crate) in_memory: BTreeSet<String>,
    /// Nodes with the origin.
    pub(crate) origins: Vec<String>,
}

/// The nodes that have cached chunks of an object.
#[derive(Debug, Default)]
pub struct Holders {
    /// The number of chunks, by the id of the node that has them.
    pub copies: BTreeMap<String, u64>,
    /// The nodes in `copies` that have no disk.
    pub in_memory: BTreeSet<String>,
}

#[derive(Deserialize)]
struct Asked {
    name: String,
    /// The query of the URL, for an HTTP origin.
    query: Option<String>,
}

pub(crate) fn router(part: Arc<ContentPart>) -> Router {
    Router::new()
        .route("/api/content/where", get(whereabouts))
        // Commands send `POST`, to which a node of 0.8.0 lists private files too.
        .route("/api/content/cached", get(cached).post(cached))
        .with_state(part)
}

async fn whereabouts(State(part): State<Arc<ContentPart>>, Query(asked): Query<Asked>) -> Response {
    match part.whereabouts(&asked).await {
        Ok(found) => Json(found).into_response(),
        Err(text) => (StatusCode::NOT_FOUND, format!("{text}\n")).into_response(),
    }
}

/// Lists the cached files of an HTTP origin.
async fn cached(State(part): State<Arc<ContentPart>>, Query(query): Query<PathQuery>) -> Response {
    let Some(request) = part.frontend.web_request(&query.path) else {
        return (StatusCode::NOT_FOUND, "no node has such an HTTP origin\n").into_response();
    };
    match part.web.list(&part.store, &request).await {
        Some(entries) => Json(entries).into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, "the disk does not answer; try again\n").into_response(),
    }
}

impl ContentPart {
    pub(crate) fn describe(&self) -> impl Serialize {
        let has_tls = self.listeners().shared_has_tls();
        ContentStatus {
            listen: self.listeners().shared().unwrap_or(self.config.listen).to_string(),
            has_tls,
            origins: self.files.own().into_keys().collect(),
            counters: self.content.counters(),
            received_bytes: self.web.origins.received(),
            quic_fallbacks: self.quic_fallbacks(),
            tcp_error: self.tcp_error(),
            store: self.store.status(),
            disk_pools: self.pools.status(),
            interests: self
                .interests
                .as_ref()
                .map(|interests| interests.counters().totals())
                .unwrap_or_default(),
        }
    }

    /// Names the first origins of this node. `None` if it has none.
    pub(crate) fn origins_detail(&self) -> Option<String> {
        let origins = self.files.own();
        if origins.is_empty() {
            return None;
        }
        let names: Vec<&str> = origins.keys().take(MAX_NAMED_ORIGINS).map(String::as_str).collect();
        let mut line = format!("origins: {}", names.join(", "));
        if origins.len() > names.len() {
            line += &format!(" and {} more; `smartswitch ls` lists all", origins.len() - names.len());
        }
        Some(line)
    }

    fn quic_fallbacks(&self) -> BTreeMap<String, String> {
        let fallbacks = self.neighbours.endpoint().map(Endpoint::tcp_fallbacks).unwrap_or_default();
        fallbacks.into_iter().map(|(node, reason)| (node.to_string(), reason)).collect()
    }

    fn tcp_error(&self) -> Option<String> {
        self.neighbours.endpoint().ok()?.tcp_error()
    }

    /// Says which bulk transfers use QUIC in place of TCP.
    pub(crate) fn transport_notes(&self) -> Vec<String> {
        let own = self
            .tcp_error()
            .map(|error| format!("bulk transfers to other nodes use QUIC, which is slower: {error}"));
        let fallbacks = self.quic_fallbacks();
        let peers = fallbacks.first_key_value().map(|(node, reason)| {
            let others = if fallbacks.len() > 1 { format!(" and {} more", fallbacks.len() - 1) } else { String::new() };
            format!("bulk transfers from node {node}{others} use QUIC, which is slower: {reason}; upgrade it, or open its TCP port")
        });
        own.into_iter().chain(peers).collect()
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        let counters = self.content.counters();
        for (source, bytes) in [
            ("memory", counters.memory_bytes),
            ("disk", counters.disk_bytes),
            ("nodes", counters.nodes_bytes),
            ("origin", counters.origin_bytes),
        ] {
            let help =
                "Bytes by where the node got them. A hit counts its whole chunk, also for a short range.";
            metrics.counter("smartswitch_content_bytes_total", help, &[("from", source)], bytes);
        }
        let entries = self.content.routes().map_or(0, |routes| routes.entries());
        let help =
            "Open routes, known peers, and members of the distribution trees that this node arbitrates.";
        metrics.gauge("smartswitch_content_route_entries", help, &[], entries as f64);
        for (name, help, value) in [
            ("sent_bytes", "Bytes sent to peers.", counters.sent_bytes),
            ("shared_fetches", "Reads that joined a fetch in progress.", counters.shared_fetches),
            ("missing_copies", "Requests to peers that did not have the chunk.", counters.missing_copies),
            ("damaged_copies", "Chunks from peers with a digest mismatch.", counters.damaged_copies),
            ("silent_nodes", "Requests to peers that timed out.", counters.silent_nodes),
            (
                "differing_chunks",
                "Chunks that an origin changed without a new version.",
                counters.differing_chunks,
            ),
            (
                "published_copies",
                "Chunks on disk whose objects this node has published.",
                counters.published_copies,
            ),
        ] {
            metrics.counter(&format!("smartswitch_content_{name}_total"), help, &[], value);
        }
        let help = "Bytes that HTTP origins sent to this node, headers included.";
        metrics.counter("smartswitch_content_received_bytes_total", help, &[], self.web.origins.received());
        disk::collect(&self.store.status(), metrics);
        self.register_origins();
        self.web.origins.collect(metrics);
        self.fills().for_each(|fill| fill.collect(metrics));
    }

    fn fills(&self) -> impl Iterator<Item = Fill> {
        let trees = self.content.routes().map(|routes| Fill {
            table: "trees",
            bytes: routes.tree_bytes(),
            capacity: limit::scaled(TREE_BYTES),
        });
        let index =
            self.store.index_memory().map(|(bytes, capacity)| Fill { table: "index", bytes, capacity });
        self.web.fills().into_iter().chain([self.files.fill()]).chain(trees).chain(index)
    }

    /// Returns the object under whose name nodes cache a file. `suffix` is the end of its URL that a name cannot hold.
    async fn object_of(&self, name: NameRef<'_>, suffix: &str) -> Result<Object, String> {
        let mut path: String = name
            .components()
            .skip(1)
            .map(|part| format!("/{}", percent_encode(part.value(), UNRESERVED)))
            .collect();
        path += suffix;
        if let Some(request) = self.frontend.web_request(&path)
            && let Some(cacheable) = self.web.object(&request).await
        {
            return Ok(cacheable);
        }
        let file = match self.frontend.web_head(&path).await {
            // The file is missing or uncacheable. An uncacheable file is reported with its length, and without holders.
            Some(response) => {
                if !response.status().is_success() {
                    return Err(format!("the origin answers {} for {name}", response.status()));
                }
                let Some(ContentLength(length)) = response.headers().typed_get::<ContentLength>() else {
                    return Err(format!("the origin does not report the length of {name}"));
                };
                File { length, ..File::default() }
            }
            None => match self.files.find(name).await {
                Ok(thing) => thing.file.ok_or_else(|| format!("{name} is a folder: give a file"))?,
                // During an outage, the holders of the last known version are reported. That serves no content.
                Err(failure) if failure.kind() == Kind::Unavailable => {
                    self.files.last_known(name).await.ok_or(failure.text)?
                }
                Err(failure) => return Err(failure.text),
            },
        };
        object(name, file).map_err(|error| error.to_string())
    }

    /// Asks all nodes how much of an object they have cached. Only an operator's command may cause that.
    pub async fn holders(&self, object: &Name) -> Holders {
        let mut holders = Holders::default();
        for (node, holding) in self.census.holdings(object).await {
            holders.copies.insert(node.to_string(), holding.chunks);
            if holding.is_in_memory {
                holders.in_memory.insert(node.to_string());
            }
        }
        holders
    }

    async fn whereabouts(&self, Asked { name, query }: &Asked) -> Result<Whereabouts, String> {
        let slash = if name.ends_with('/') { "/" } else { "" };
        let suffix = query.as_ref().map_or_else(|| slash.to_owned(), |query| format!("{slash}?{query}"));
        let name: Name = name.parse().map_err(|error| format!("`{name}` is not a valid name: {error}"))?;
        let name = name.as_name();
        if !name.starts_with(self.files.root().as_name()) {
            return Err(format!("{name} is not a file: file names begin with {}", self.files.root()));
        }
        let object = self.object_of(name, &suffix).await?;
        let Holders { copies, in_memory } = self.holders(&object.name).await;
        let origins = self.files.nodes_with_origin(name).unwrap_or_default();
        let mut origins: Vec<String> = origins.iter().map(|holder| holder.node.to_string()).collect();
        if self.files.is_own(name) {
            origins.insert(0, "this node".to_owned());
        }
        let (length, chunks) = (object.length, object.chunks());
        Ok(Whereabouts { name: object.name.to_string(), length, chunks, copies, in_memory, origins })
    }
}
