//! Sends the requests for a pooled origin to the [owners](fabric_content::pool) of their bytes.

use axum::body::Body;
use axum::http::Method;
use fabric_content::pool::{Hop, Placement};
use fabric_content::{Fault, FetchedFrom, Object};
use fabric_web::{Part, range};

use super::{Fetched, Upstream, may_use_peers};
use crate::web::error::UpstreamError;
use crate::web::request::{Request, Role};
use crate::web::tunnel::{FirstSegment, Tunneled};

/// Maximum number of nodes that are asked for one range before the origin.
const MAX_HOPS: usize = 4;

impl Upstream {
    /// Returns the placement of a request. `None` if its origin is not pooled, or if no peer can help with it.
    pub(in crate::web) fn placement(&self, request: &Request) -> Option<Placement> {
        let (routes, http) = (self.content.routes()?, &request.http);
        if http.method != Method::GET || request.stripe.is_some() || request.site.server.is_none() {
            return None;
        }
        let placement = match request.owner {
            Some(owner) => routes.placement_at(&http.key, owner),
            None => routes
                .placement(&http.key)
                .filter(|_| may_use_peers(request) && self.records.may_collapse(http))?,
        };
        Some(if http.fixes_range() { placement.anchored(request.first_byte()) } else { placement })
    }

    /// Sends a request to the owner of its first byte, or to the origin if that is this node.
    pub(super) async fn send_pooled(
        &self,
        placement: &Placement,
        tunneled: Tunneled<'_>,
    ) -> Result<Fetched, UpstreamError> {
        let range = range::requested(tunneled.headers).unwrap_or(0..u64::MAX);
        let mut asked = tunneled.request.hops.clone();
        while tunneled.role != Role::Relay
            && asked.len() < MAX_HOPS
            && let Some(Hop { node, owner }) = placement.next_hop(&range, &asked).await
        {
            asked.push(node);
            let answer = tokio::select! {
                biased;
                answer = self.ask_peer(node, Tunneled { role: Role::Parent, owner: Some(owner), ..tunneled }) => answer,
                () = placement.stall_of(node, range.start) => continue,
            };
            match answer {
                Ok(mut response) => {
                    let part = Part::of(response.status(), response.headers());
                    if part.is_ok_and(|part| part.range.end > placement.segment_end(part.range.start)) {
                        response.extensions_mut().insert(FirstSegment);
                    }
                    return Ok((response, FetchedFrom::Node(node)));
                }
                Err(Some(Fault::Failed)) => placement.note_silent(node),
                Err(_) => {}
            }
        }
        self.toward_origin(tunneled, Body::empty()).await
    }

    /// Has the owners remove an object with a wrong digest. None of them sees all of its bytes.
    pub(in crate::web) async fn discard_at_owners(&self, object: &Object) {
        if let Some(placement) = self.content.routes().and_then(|routes| routes.placement(&object.name)) {
            self.neighbours.discard(placement.peers().collect(), &object.name).await;
        }
    }
}
