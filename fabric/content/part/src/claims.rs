//! Answers claims: those for [distribution trees](fabric_content::tree), and the simpler ones of nodes that know no trees.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use fabric_content::claim::{Claim, encode_sources};
use fabric_content::{Content, Peers as _};
use fabric_quic::{Calls, IncomingCall};
use naming::NodeId;
use quick_cache::sync::Cache;
use tokio::sync::mpsc;

use crate::neighbours::Neighbours;

/// The digest of a URL's name, answered by the id of the node that fetches the URL. The number is part of the protocol between nodes.
pub(crate) const FETCHERS: Calls = Calls::new(21, "content-claims").max_bytes(64, 16).concurrent(1024);
/// URLs whose fetcher is remembered. The least used ones make room.
const MAX_FETCHERS: usize = 100_000;

/// Names the sources of the nodes that read an object.
pub(crate) async fn serve_trees(mut calls: mpsc::Receiver<IncomingCall>, content: Content) {
    while let Some(call) = calls.recv().await {
        let (Some(routes), Ok(claim)) = (content.routes().cloned(), Claim::decode(call.request())) else {
            continue;
        };
        tokio::spawn(async move {
            let sources = routes.answer(call.from(), &claim).await;
            // The other node may have gone.
            _ = call.reply(encode_sources(sources).into());
        });
    }
}

/// Names the first asker of a URL to all later ones. Without an answer, each node of an earlier release would go to the origin.
pub(crate) async fn serve_fetchers(mut calls: mpsc::Receiver<IncomingCall>, neighbours: Arc<Neighbours>) {
    let fetchers: Cache<Vec<u8>, NodeId> = Cache::new(MAX_FETCHERS);
    while let Some(call) = calls.recv().await {
        let url = call.request().to_vec();
        fetchers.remove_if(&url, |fetcher| neighbours.rack(*fetcher).is_none());
        let Ok(fetcher) = fetchers.get_or_insert_with(&url, || Ok::<_, Infallible>(call.from()));
        _ = call.reply(Bytes::copy_from_slice(&fetcher.get().to_be_bytes()));
    }
}
