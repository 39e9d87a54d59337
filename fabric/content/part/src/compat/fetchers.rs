//! Answers the claims of nodes that know no trees.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use fabric_content::Peers;
use fabric_quic::{Calls, IncomingCall};
use naming::NodeId;
use node_budget::limit;
use quick_cache::sync::Cache;
use tokio::sync::mpsc;

/// The digest of a URL's name, answered by the id of the node that fetches the URL. The number is part of the protocol between nodes.
pub(crate) const FETCHERS: Calls = Calls::new(21, "content-claims").max_bytes(64, 16).concurrent(1024);
/// URLs whose fetcher is remembered. The least used ones make room.
const MAX_FETCHERS: usize = 100_000;

/// Names the first asker of a URL to all later ones. Without an answer, each node of an earlier release would go to the origin.
pub(crate) async fn serve(mut calls: mpsc::Receiver<IncomingCall>, peers: Arc<dyn Peers>) {
    let fetchers: Cache<Vec<u8>, NodeId> = Cache::new(limit::scaled_len(MAX_FETCHERS));
    while let Some(call) = calls.recv().await {
        let url = call.request().to_vec();
        fetchers.remove_if(&url, |fetcher| peers.rack(*fetcher).is_none());
        let Ok(fetcher) = fetchers.get_or_insert_with(&url, || Ok::<_, Infallible>(call.from()));
        _ = call.reply(Bytes::copy_from_slice(&fetcher.get().to_be_bytes()));
    }
}
