//! The HTTP origins of other nodes, as the directory lists them. While the directory is unreachable, the node uses copies on its own disk.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Uri;
use fabric_web::{Rules, name};
use naming::{Component, Digest, Name, NodeId};
use tokio::time::Instant;

use super::{HttpOrigin, HttpOrigins, Permits, Target, split};
use crate::peer::wire::{MARK, STALE_MARK};

/// How long the result of a directory search for other origins is cached, because the cost of the search grows with the fleet.
const SEARCH_TTL: Duration = Duration::from_millis(100);

/// All that a node knows of another node's origin. It is stored on disk, for use while the directory is unreachable.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct OriginNote {
    #[prost(bytes = "vec", tag = "1")]
    identity: Vec<u8>,
    #[prost(bool, tag = "2")]
    stale_if_error: bool,
}

/// The parts of `/origin/NAME/IDENTITY/MARK` in the directory, with the node that has published it.
struct DirectoryEntry {
    name: Vec<u8>,
    identity: Digest,
    mark: Vec<u8>,
    node: NodeId,
}

impl HttpOrigin {
    fn to_note(&self) -> OriginNote {
        OriginNote { identity: self.identity.as_bytes().to_vec(), stale_if_error: self.rules.stale_if_error }
    }
}

impl HttpOrigins {
    /// Returns the origin that other nodes have published in the directory as `name`, and stores its [`OriginNote`] if that has changed.
    pub(super) fn published(&self, name: &str) -> Option<Arc<HttpOrigin>> {
        // Include nodes that are down, so that this node can still find the objects that it has cached for their origin.
        let others =
            Vec::from_iter(self.listed(Some(name)).filter(|entry| !self.members.is_this(entry.node)));
        let gateways = others.iter().filter(|entry| entry.mark == MARK);
        let identity =
            gateways.max_by_key(|entry| (self.members.living(&[entry.node]).len(), entry.identity))?.identity;
        let stale_if_error =
            others.iter().any(|entry| entry.mark == STALE_MARK && entry.identity == identity);
        let origin = self.elsewhere(name, identity, stale_if_error);
        if origin.state.last_note.lock().as_ref() != Some(&origin.to_note()) {
            self.note(&origin);
        }
        Some(origin)
    }

    /// Builds an origin that only other nodes have in their configuration. It has no server, and default rules apart from `stale_if_error`.
    fn elsewhere(&self, name: &str, identity: Digest, stale_if_error: bool) -> Arc<HttpOrigin> {
        if let Ok(noted) = name::of_origin(name) {
            self.noted.make_hot(
                noted.as_name(),
                &OriginNote { identity: identity.as_bytes().to_vec(), stale_if_error },
            );
        }
        let rules = Arc::new(Rules { stale_if_error, ..Rules::default() });
        let permits = Arc::new(Permits::new(Duration::ZERO, &rules));
        let state = self.state(name);
        Arc::new(HttpOrigin {
            name: name.to_owned(),
            identity,
            former_identity: identity,
            group: identity,
            client_ca: None,
            rules,
            server: None,
            rack: None,
            permits,
            state,
            clock: self.clock,
        })
    }

    /// Writes the [`OriginNote`] of another node's origin to disk, so that its cached objects are found after a restart even if the directory is
    /// unreachable. Does nothing for an origin in this node's configuration.
    pub(in crate::http) fn note(&self, origin: &HttpOrigin) {
        if origin.server.is_none()
            && let Ok(name) = name::of_origin(&origin.name)
        {
            let noted = self.noted.clone();
            let note = origin.to_note();
            *origin.state.last_note.lock() = Some(note.clone());
            tokio::spawn(async move { noted.keep(name.as_name(), Some(note)).await });
        }
    }

    /// Like [`Self::by_path`], but looks `NAME` up in the [`OriginNote`]s on disk, for use while the directory is unreachable.
    pub(crate) async fn by_note(&self, uri: &Uri, is_folder: impl Fn(&str) -> bool) -> Option<Target> {
        let (prefix, path) = split(uri).filter(|(name, _)| !is_folder(name))?;
        let note: OriginNote = self.noted.find(name::of_origin(&prefix).ok()?.as_name()).await?;
        let origin =
            self.elsewhere(&prefix, Digest::from_bytes(note.identity.try_into().ok()?), note.stale_if_error);
        Some(Target::new(origin, format!("/{prefix}"), path, uri))
    }

    /// Returns the other living nodes that have an origin in their configuration. The nearest come first.
    pub(in crate::http) fn gateways(&self, origin: &HttpOrigin) -> Vec<NodeId> {
        let same = self
            .listed(Some(&origin.name))
            .filter(|entry| entry.mark == MARK && entry.identity == origin.identity);
        self.members.living(&Vec::from_iter(same.map(|entry| entry.node)))
    }

    /// Whether clients may be able to reach an HTTP origin other than `origin` through this node, including one that another node has published.
    pub(in crate::http) fn may_have_other_than(&self, origin: &HttpOrigin) -> bool {
        if self.are_several() || self.members.awaits_origins() {
            return true;
        }
        let mut last = self.last_search.lock();
        if let Some((time, has_other)) = *last
            && time.elapsed() < SEARCH_TTL
        {
            return has_other;
        }
        let has_other =
            self.listed(None).any(|entry| entry.mark == MARK && entry.name != origin.name.as_bytes());
        *last = Some((Instant::now(), has_other));
        has_other
    }

    /// Returns the directory's entries for the HTTP origins called `name`, or for all HTTP origins if `name` is `None`.
    fn listed(&self, name: Option<&str>) -> impl Iterator<Item = DirectoryEntry> + use<> {
        let prefix = ["origin"].into_iter().chain(name).map(|part| Component::generic(part.as_bytes()));
        let listed = Name::of(prefix).ok().map(|prefix| self.members.origins(prefix.as_name()));
        listed.into_iter().flatten().filter_map(|(name, node)| {
            let mut parts = name.as_name().components().skip(1).map(|part| part.value());
            let name = parts.next()?.to_vec();
            let identity = Digest::from_bytes(parts.next()?.try_into().ok()?);
            Some(DirectoryEntry { name, identity, mark: parts.next()?.to_vec(), node })
        })
    }
}
