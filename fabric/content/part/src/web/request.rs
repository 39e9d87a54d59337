//! A client's request for an HTTP origin.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use axum::http::header::{self, HeaderMap};
use fabric_web::{Sha256, fields, name};
use naming::{Name, NodeId};
use node_part::http::Peer;

use super::sites::{Site, Target};
use crate::http::SOURCES;

/// The sources that a node may use for a request. Fetchers and holders may use fewer, so that nodes never wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Role {
    /// Any source.
    Client = 0,
    /// Copies of any node, or the origin. This node fetches the URL for all nodes.
    Fetcher = 1,
    /// Only chunks that this node has stored already, with the origin's permission.
    Holder = 2,
    /// Only the origin.
    Relay = 3,
}

/// A request without its method and body.
pub(crate) struct Request {
    pub(super) site: Arc<Site>,
    /// The node as the client calls it: `http://HOST`.
    pub(super) node: String,
    /// The path in front of the origin's paths at that node.
    pub(super) front: String,
    pub(super) path: String,
    pub(super) query: Option<String>,
    pub(super) headers: HeaderMap,
    pub(super) client: IpAddr,
    /// The name below which the record and the bodies of this URL are kept.
    pub(super) url: Name,
    pub(super) role: Role,
    /// Whether the client wants frames that tell where the bytes come from.
    pub(super) with_sources: bool,
    /// Nodes that failed to send the body. They are not asked again for this request.
    pub(super) failed: Mutex<Vec<NodeId>>,
}

impl Request {
    /// Returns `None` if `Host` is no name of a host. It is written into links, and must stay a part of them.
    pub(crate) fn new(target: Target, mut headers: HeaderMap, peer: Peer) -> Option<Self> {
        let Target { site, front, path, query } = target;
        fields::leave_connection(&mut headers);
        let with_sources = headers.remove(SOURCES).is_some();
        let host = headers.get(header::HOST).map_or(Ok("localhost"), |host| host.to_str()).ok()?;
        if !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte)) {
            return None;
        }
        let node = [if peer.is_encrypted { "https://" } else { "http://" }, host].concat();
        let server = site.server.as_ref();
        let virtual_host = server
            .is_some_and(|server| server.rules.host_of_client && server.place.host() != host)
            .then_some(host);
        let url =
            name::of_url(&site.identity, virtual_host, &path, query.as_deref().unwrap_or_default()).ok()?;
        let (client, role, failed) = (peer.address, Role::Client, Mutex::default());
        Some(Self { site, node, front, path, query, headers, client, url, role, with_sources, failed })
    }

    /// Returns the query, which may be empty.
    pub(super) fn query(&self) -> &str {
        self.query.as_deref().unwrap_or_default()
    }

    /// Whether the request has nothing that may be a credential.
    pub(super) fn is_anonymous(&self) -> bool {
        fields::is_anonymous(&self.headers) && !name::is_signed(self.query())
    }

    /// Whether the request can only be repeated with the same range.
    pub(super) fn fixes_range(&self) -> bool {
        fields::fixes_range(&self.headers, self.query())
    }

    /// Returns the digest that the path has.
    pub(super) fn digest(&self) -> Option<Sha256> {
        self.site.server.as_ref()?.rules.digest_in_path(&self.path)
    }
}
