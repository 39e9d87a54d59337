//! Tells commands which `ORIGIN/PATH` a URL stands for. The URL may be that of an origin, or that of a node.

use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Json, Response};
use fabric_web::Place;
use futures_util::future::join_all;
use naming::Component;
use naming_directory_part::Directory;
use parking_lot::Mutex;
use serde::Deserialize;

use super::census::Census;
use crate::server::listeners::Listeners;

/// Knows the URLs of the origins and of the nodes.
pub(crate) struct Locator {
    pub(crate) census: Arc<Census>,
    pub(crate) directory: Option<Arc<Directory>>,
    pub(crate) listeners: Arc<Mutex<Listeners>>,
}

#[derive(Deserialize)]
pub(crate) struct UrlQuery {
    /// An absolute URL without a login.
    url: String,
}

/// `GET /api/content/locate`. Returns at least one path.
pub(crate) async fn locate(State(locator): State<Arc<Locator>>, Query(query): Query<UrlQuery>) -> Response {
    let Ok(url) = query.url.parse::<Uri>() else {
        return (StatusCode::BAD_REQUEST, "the URL is not valid\n").into_response();
    };
    let mut paths = locator.paths_at_origins(&url).await;
    if paths.is_empty() {
        paths.extend(locator.path_at_node(&url));
    }
    if paths.is_empty() {
        let text =
            format!("{url} belongs to no node, and to no origin of a running node: give ORIGIN/PATH\n");
        return (StatusCode::UNPROCESSABLE_ENTITY, text).into_response();
    }
    Json(paths).into_response()
}

impl Locator {
    /// Returns the path in each HTTP origin whose `url` covers this URL. The origin with the longest `url` comes first.
    async fn paths_at_origins(&self, url: &Uri) -> Vec<String> {
        let Some(host) = url.authority().map(|authority| authority.as_str()) else { return Vec::new() };
        let files = &self.census.frontend.files;
        let mut origins = files.origins();
        if url.path().starts_with("/v2/") {
            // A registry that fits a pattern is not listed. Its name is its host.
            origins.insert(host.into());
        }
        let below = async |origin: Vec<u8>| {
            let name = files.root().as_name().child(Component::generic(&origin)).ok()?;
            let place: Place = self.census.find_server(name.as_name()).await?.url.parse().ok()?;
            Some((place.below(host, url.path())?, String::from_utf8(origin).ok()?))
        };
        let mut found = Vec::from_iter(join_all(origins.into_iter().map(below)).await.into_iter().flatten());
        found.sort_by_key(|(path, _)| path.len());
        found.into_iter().map(|(path, origin)| format!("{origin}{path}")).collect()
    }

    /// Returns the path for the URL of a node. Nodes have names and virtual addresses that this node does not know, so each host counts
    /// as a node if the URL has the port of the shared address.
    fn path_at_node(&self, url: &Uri) -> Option<String> {
        let port = url.port_u16().unwrap_or(if url.scheme_str() == Some("https") { 443 } else { 80 });
        let host = url.host()?;
        let is_node = self.is_address_of_node(host);
        let listeners = self.listeners.lock();
        if let Some(origin) = listeners.origin_at(port) {
            if is_node {
                return Some(format!("{origin}{}", url.path()));
            }
            if let Some(path) = self.census.frontend.web.origins.path_at_name(&origin, host, url.path()) {
                return Some(format!("{origin}{path}"));
            }
        }
        let has_shared_port = listeners.shared().is_some_and(|shared| shared.port() == port);
        let path = url.path().trim_start_matches('/');
        // Another port of a node's machine may belong to another node, but also to an origin whose node is down.
        let origin = path.split('/').next().unwrap_or_default();
        let is_other_node = is_node && self.census.frontend.files.origins().contains(origin.as_bytes());
        (has_shared_port || is_other_node).then(|| path.to_owned())
    }

    /// Returns whether the host of a URL is this machine, or the address of a registered node.
    fn is_address_of_node(&self, host: &str) -> bool {
        let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>() else { return host == "localhost" };
        let is_registered = self.directory.as_ref().is_some_and(|directory| {
            directory
                .nodes()
                .borrow()
                .values()
                .flat_map(|node| &node.addresses)
                .any(|address| address.ip() == ip)
        });
        // Only an address of this machine can be bound.
        is_registered || UdpSocket::bind((ip, 0)).is_ok()
    }
}
