//! Finds origins whose `url` leads back to a node. That happens if DNS points an object store's host name at the nodes, so that clients use the
//! cache, and the nodes use the same DNS.
//!
//! A node detects a loop to itself by resolving the host in `url`. It detects a loop through other nodes when it receives the 508 [`response`].

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use fabric_web::{Place, Rules};
use node_part::config::{Document, machine};
use node_part::listen;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::config::{self, Config, WebOrigin};

/// The interval at which [`LoopWatch`] resolves the hosts of the origins again.
const PAUSE: Duration = Duration::from_secs(30);
/// The RFC 9209 header that distinguishes a 508 (Loop Detected) sent by a node from one sent by an upstream server.
const PROXY_STATUS: &str = "proxy-status";
const LOOP_DETECTED: &str = "smartswitch; error=proxy_loop_detected";

/// Returns the response to a request that has passed too many proxies.
pub(super) fn response() -> Response {
    let text = "the `url` or the proxy of this origin leads back to a node\n";
    (StatusCode::LOOP_DETECTED, [(PROXY_STATUS, LOOP_DETECTED)], text).into_response()
}

/// Whether a received response is the 508 that a node creates with [`response`], and not an upstream server's own 508.
pub(super) fn is_reported(response: &Response) -> bool {
    response.status() == StatusCode::LOOP_DETECTED
        && response.headers().get_all(PROXY_STATUS).iter().any(|value| value == LOOP_DETECTED)
}

/// Returns the note for `smartswitch status` after a node has reported a loop.
pub(super) fn advice(place: &Place, rules: &Rules) -> String {
    format!(
        "requests for {} get 508, because that host or the origin's proxy leads back to a node; {}",
        place.host(),
        remedy(place, rules)
    )
}

fn remedy(place: &Place, rules: &Rules) -> String {
    let name = place.host().split(':').next().unwrap_or_default();
    // Suggest `node_names` only for a host name, because that setting takes no addresses.
    let is_address = name.starts_with('[') || name == "localhost" || name.parse::<IpAddr>().is_ok();
    if rules.host_of_client && !is_address {
        format!("put a second name of the store in `url`, and \"{name}\" in `node_names`")
    } else {
        "put a name or an address in `url` that leads to the server itself".to_owned()
    }
}

/// An origin that may lead back to this node: it is reached without a proxy, at a port on which the node itself listens.
#[derive(Clone)]
struct Suspect {
    origin: String,
    host: String,
    port: u16,
    /// This node's listen addresses that have the port `port` and serve this origin.
    listeners: Vec<SocketAddr>,
    remedy: String,
}

impl Suspect {
    fn all(config: &Config) -> Vec<Self> {
        let suspect = |(name, place): (&String, &config::Place)| match place {
            config::Place::Web(web) => Self::of(name, web, config.listen),
            config::Place::Folder(_) => None,
        };
        config.origins.iter().filter_map(suspect).collect()
    }

    /// Returns the origin as a suspect, if it is one. `shared` is the `listen` address of `[content]`, which serves all origins.
    fn of(name: &str, web: &WebOrigin, shared: SocketAddr) -> Option<Self> {
        let url = web.url.expose();
        let port = url.port_or_known_default()?;
        // Ignore `shared` if the path in `url` begins with a name other than this origin's.
        // Such a `url` may lead to another origin of this node, which is not a loop.
        let is_chained = web.place.path().split('/').nth(1).is_some_and(|first| first != name);
        let listeners = web.listen.into_iter().chain((!is_chained).then_some(shared));
        let listeners = Vec::from_iter(listeners.filter(|listener| listener.port() == port));
        let root: Uri = web.place.root().parse().ok()?;
        if listeners.is_empty() || web.proxy.matcher().intercept(&root).is_some() {
            return None;
        }
        let host = url.host_str()?.trim_matches(['[', ']']).to_owned();
        Some(Self { origin: name.to_owned(), host, port, listeners, remedy: remedy(&web.place, &web.rules) })
    }

    /// Resolves `host` with a blocking DNS lookup. Returns a description of the loop if it resolves to one of the `listeners`.
    fn problem(&self) -> Option<String> {
        let Self { origin, host, port, listeners, .. } = self;
        let mut addresses = (host.as_str(), *port).to_socket_addrs().ok()?;
        let own =
            addresses.find(|address| listeners.iter().any(|listener| accepts(*listener, address.ip())))?;
        Some(format!(
            "the `url` of origin {origin} leads back to this node, because {host} resolves to {own}"
        ))
    }
}

/// Whether a socket bound to `listener` on this machine would accept a connection to the IP address `target` at the same port.
fn accepts(listener: SocketAddr, target: IpAddr) -> bool {
    let target = target.to_canonical();
    if !listener.ip().is_unspecified() {
        return listener.ip().to_canonical() == target;
    }
    match target {
        // Ignore the listener's address family, because `[::]` accepts IPv4 too.
        IpAddr::V4(_) => listen::is_own_address(target),
        IpAddr::V6(_) => listener.is_ipv6() && machine::own_address((target, 0).into()).is_ok(),
    }
}

/// Adds a warning to each `url` that leads to this node. Blocks on DNS lookups.
pub(crate) fn warn(document: &Document<'_>, config: &Config) {
    let suspects = Suspect::all(config);
    for mut table in document.tables("origin", "[[origin]]") {
        if let Some((name, url)) = table.text("name").zip(table.text("url"))
            && let Some(suspect) = suspects.iter().find(|suspect| suspect.origin == name.value)
            && let Some(problem) = suspect.problem()
        {
            document.warn(&url.span, problem, &suspect.remedy);
        }
    }
}

/// Watches for origins whose `url` resolves to this node, and lists them as faults for `smartswitch status`.
#[derive(Default)]
pub(crate) struct LoopWatch {
    suspects: watch::Sender<Vec<Suspect>>,
    faults: Mutex<Vec<String>>,
}

impl LoopWatch {
    /// Applies the configuration of a start or a reload.
    pub(crate) fn configure(&self, config: &Config) {
        self.suspects.send_replace(Suspect::all(config));
    }

    pub(crate) fn faults(&self) -> Vec<String> {
        self.faults.lock().clone()
    }

    /// Resolves the suspects' hosts every [`PAUSE`] and after each reload, and updates the faults. DNS may change while the node runs.
    pub(crate) async fn probe_forever(&self) {
        let mut configured = self.suspects.subscribe();
        loop {
            let suspects = configured.borrow_and_update().clone();
            let mut found = Vec::new();
            for suspect in suspects {
                let fault = move || Some(format!("{}; {}", suspect.problem()?, suspect.remedy));
                found.extend(spawn_blocking(fault).await.ok().flatten());
            }
            let known = std::mem::replace(&mut *self.faults.lock(), found.clone());
            for fault in found.iter().filter(|fault| !known.contains(fault)) {
                tracing::warn!("{fault}");
            }
            _ = timeout(PAUSE, configured.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the warnings for an origin `s3` at a node whose shared port is 9340.
    fn warnings(url: &str, listen: &str, proxy: &str) -> Vec<String> {
        let origin =
            format!("name = 's3'\nkind = 's3'\nurl = '{url}'\nlisten = '{listen}'\nproxy = '{proxy}'");
        let text = format!("[content]\n[[origin]]\n{origin}");
        let document = Document::parse("node.toml", &text);
        warn(&document, &Config::read(&document).unwrap());
        document.finish().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_a_url_that_reaches_the_origins_own_listener_is_a_loop() {
        for (url, listen, proxy, is_loop) in [
            ("http://localhost:9000", "127.0.0.1:9000", "none", true),
            ("https://localhost", "0.0.0.0:443", "none", true),
            ("http://127.0.0.2", "[::]:80", "none", true),
            ("http://[::1]:9000", "[::1]:9000", "none", true),
            ("http://localhost:9340", "127.0.0.1:9000", "none", true),
            ("http://localhost:9340/s3/", "127.0.0.1:9000", "none", true),
            ("http://localhost:9340/other/", "127.0.0.1:9000", "none", false),
            ("http://localhost:9001", "0.0.0.0:9000", "none", false),
            ("http://127.0.0.2:9000", "127.0.0.1:9000", "none", false),
            ("http://[::1]:9000", "0.0.0.0:9000", "none", false),
            ("http://192.0.2.77:9000", "0.0.0.0:9000", "none", false),
            ("http://localhost:9000", "127.0.0.1:9000", "http://127.0.0.1:3128", false),
        ] {
            let found = warnings(url, listen, proxy);
            assert_eq!(found.len(), usize::from(is_loop), "{url} at {listen}: {found:?}");
            assert!(found.iter().all(|warning| warning.contains("leads back to this node")), "{found:?}");
        }
    }

    #[test]
    fn the_remedy_names_node_names_only_where_that_key_is_valid() {
        let remedy = |url: &str, host_of_client| {
            remedy(&url.parse().unwrap(), &Rules { host_of_client, ..Rules::default() })
        };
        assert!(remedy("https://s3.example:9000", true).ends_with("\"s3.example\" in `node_names`"));
        for (url, host_of_client) in
            [("https://s3.example", false), ("http://10.0.0.1", true), ("http://[::1]", true)]
        {
            assert!(!remedy(url, host_of_client).contains("node_names"), "{url}");
        }
    }

    #[test]
    fn a_servers_own_508_is_no_loop_of_nodes() {
        assert!(is_reported(&response()));
        assert!(!is_reported(&StatusCode::LOOP_DETECTED.into_response()));
    }
}
