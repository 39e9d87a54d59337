//! Orders (jobs) for many nodes: prefetch a file, pin it, or purge it.
//!
//! The node that gets the command sends the order to the others. An order is about one file or prefix. The command expands an image, a
//! model or a folder into its files.
//!
//! These modules use the node's peers, its front end or its pins:
//!
//! | module | type | contents |
//! |---|---|---|
//! | `orders` | [`Dispatcher`] | gives an order to its nodes, and passes on their reports |
//! | `nodes` | [`Dispatcher`] | the nodes that an order is for |
//! | `missed_pins` | [`Dispatcher`] | executes the pins that this node has missed |
//! | `prefetch`, `pin` | [`Prefetcher`] | bring a file to this node, and pin it |
//! | `locate` | [`Locator`] | tells commands which path a URL stands for |
//! | `census`, `describe` | [`Census`](census::Census) | ask all nodes about an object or an origin, and tell commands what a path stands for |
//!
//! These modules belong to [`Jobs`], which has no I/O of its own:
//!
//! | module | contents |
//! |---|---|
//! | `order` | the kinds of orders, and their message between nodes |
//! | `purge` | removes files from this node |
//! | `log` | logs purges and pins in the directory, for nodes that miss the order |
//! | `replay` | executes the purges that this node has missed, and then lets requests pass |
//! | `outside` | the store, the origins and the log, which the simulation replaces |
//! | `simulation` | tests that run purges beside the simulated HTTP cache |

pub(crate) mod census;
pub(crate) mod describe;
pub(crate) mod locate;
mod log;
mod missed_pins;
mod nodes;
mod order;
mod orders;
mod outside;
mod pin;
mod prefetch;
mod purge;
mod replay;
#[cfg(test)]
mod simulation;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};
use fabric_quic::Streams;
use naming::NodeId;
use node_part::barrier::Barrier;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::http::Web;
use locate::Locator;
use log::LogWriter;
pub(crate) use orders::{Dispatcher, serve};
pub(crate) use outside::Outside;
pub(crate) use prefetch::{Prefetcher, UNCACHEABLE};
use purge::RecentPurges;
use replay::Replay;

/// An [`Order`](order::Order), answered by [`Report`]s. The number is part of the protocol between nodes.
pub(crate) const ORDERS: Streams = Streams::new(22, "content-orders");

/// The progress of one node.
#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    #[prost(string, tag = "1")]
    pub(crate) node: String,
    /// Bytes that are fetched, or chunks that are removed.
    #[prost(uint64, tag = "2")]
    pub(crate) done: u64,
    /// Bytes to fetch.
    #[prost(uint64, tag = "3")]
    pub(crate) length: u64,
    /// Whether this is the node's last report.
    #[prost(bool, tag = "4")]
    pub(crate) is_last: bool,
    #[prost(string, optional, tag = "5")]
    pub(crate) error: Option<String>,
    /// Whether the file is pinned, or needs no pin.
    #[prost(bool, tag = "6")]
    pub(crate) is_pinned: bool,
    /// Bytes that the node can cache, if the file takes some of them.
    #[prost(uint64, optional, tag = "7")]
    pub(crate) capacity: Option<u64>,
    /// Whether the node fetches only the slices that it owns.
    #[prost(bool, tag = "8")]
    pub(crate) is_share: bool,
    /// A remark about the whole order, from the node that has got the command.
    #[prost(string, optional, tag = "9")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
    /// Present if the error may pass: the seconds that the origin has asked to wait, or 0.
    #[prost(uint64, optional, tag = "10")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after_s: Option<u64>,
}

impl Report {
    fn failure(node: NodeId, error: String) -> Self {
        Self { node: node.to_string(), is_last: true, error: Some(error), ..Self::default() }
    }

    /// Whether the error is a rate limit of the origin. All releases name a status 429 only in the text of the error.
    pub(crate) fn is_rate_limited(&self) -> bool {
        let has_pause = self.retry_after_s.is_some_and(|seconds| seconds > 0);
        self.error.as_ref().is_some_and(|error| has_pause || error.contains("answers 429"))
    }
}

/// The purges of this node, and its part in the fleet's log.
pub(crate) struct Jobs {
    node: NodeId,
    web: Arc<Web>,
    outside: Outside,
    log_writer: LogWriter,
    recent_purges: RecentPurges,
    replay: Replay,
}

impl Jobs {
    /// `barrier` is that of the whole node. It opens when the fleet's records are current, or when the directory has not answered in time.
    pub(crate) fn new(node: NodeId, web: Arc<Web>, outside: Outside, barrier: Barrier) -> Self {
        Self {
            node,
            web,
            outside,
            log_writer: LogWriter::default(),
            recent_purges: RecentPurges::default(),
            replay: Replay::new(barrier),
        }
    }
}

/// Returns the routes of the admin server for the commands of jobs.
pub(crate) fn router(dispatcher: Arc<Dispatcher>, locator: Locator) -> Router {
    Router::new()
        .route("/api/content/get", post(orders::get))
        .route("/api/content/pin", post(orders::pin))
        .route("/api/content/forget", post(orders::forget))
        .route("/api/content/describe", get(describe::describe).with_state(Arc::clone(&locator.census)))
        .route("/api/content/locate", get(locate::locate).with_state(Arc::new(locator)))
        .with_state(dispatcher)
}
