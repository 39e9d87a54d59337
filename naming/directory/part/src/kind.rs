//! Reads the configuration of the name directory and starts it.
//! The functions here give other parts the directory, and its QUIC endpoint for their own messages to other nodes.

use std::fmt::Debug;
use std::sync::Arc;

use fabric_quic::Services;
use node_budget::limit;
use node_part::config::Document;
use node_part::footprint::Footprint;
use node_part::kind::{About, Commands, Execute, Kind, Opening, Outcome, Unit, Wiring};
use node_part::node::Node;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::{Config, Directory, cli};

/// RocksDB's write buffers (192 MiB) and cache (8), the log (160) and the recent changes (16) of one shard, the queue of messages (128),
/// and the connections to other nodes.
const DIRECTORY_BYTES: u64 = 544 << 20;
/// The part of [`DIRECTORY_BYTES`] that does not shrink under a memory limit, in a node with replicas.
const MIN_REPLICA_BYTES: u64 = 16 << 20;

/// Returns the object through which a node configures and starts the name directory.
pub fn new() -> Box<dyn Kind> {
    Box::new(Names)
}

/// Returns the channels of the node's endpoint, so that a part can add its own. Must be called in [`Kind::prepare`], because the
/// directory takes them when it opens.
pub fn services(wiring: &mut Wiring) -> &mut Services {
    &mut wiring.shared.slot::<Offer>().services
}

/// Returns the directory, if it is open.
pub fn directory(wiring: &mut Wiring) -> Option<Arc<Directory>> {
    watch_directory(wiring).borrow().clone()
}

/// Returns a watch that gets the directory when it opens.
pub fn watch_directory(wiring: &mut Wiring) -> watch::Receiver<Option<Arc<Directory>>> {
    wiring.shared.slot::<Offer>().directory.subscribe()
}

#[derive(Default)]
struct Offer {
    services: Services,
    directory: watch::Sender<Option<Arc<Directory>>>,
}

struct Names;

impl Kind for Names {
    fn about(&self) -> About {
        About {
            name: "directory",
            main_sections: &["directory"],
            monitoring_routes: &["/api/directory"],
            commands: Some(Commands::of::<Command>()),
            script: include_str!("page.js"),
            figures: &[("replicas of shards", Unit::Count, "/replicas")],
            ..About::default()
        }
    }

    fn read(&self, document: &Document<'_>) -> Box<dyn Debug> {
        Box::new(Config::read(document, Node::read(document).id))
    }

    fn footprint(&self, document: &Document<'_>) -> Footprint {
        let Some(config) = Config::read(document, Node::read(document).id) else {
            return Footprint::default();
        };
        let fixed = if config.shards.accept { MIN_REPLICA_BYTES } else { 0 };
        Footprint { other: fixed + limit::scaled(DIRECTORY_BYTES - fixed), ..Footprint::default() }
    }

    fn open(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Opening {
        let Some(config) = Config::read(document, wiring.node.id) else { return Ok(None) };
        let channels = std::mem::take(services(wiring));
        let opening = Directory::open(config, &wiring.node, channels, !wiring.is_default);
        let part = match Handle::current().block_on(opening) {
            Err(error) if wiring.is_default => {
                tracing::warn!(%error, "the node continues without a directory");
                return Ok(None);
            }
            opened => Arc::new(opened?),
        };
        wiring.shared.slot::<Offer>().directory.send_replace(Some(Arc::clone(&part)));
        Ok(Some(part))
    }

    /// The part itself waits for its store and its certificate. It fails to open if the operator has taken the node out with `leave`.
    fn is_strict(&self) -> bool {
        true
    }
}

#[derive(clap::Subcommand)]
enum Command {
    /// Ask the name directory, and add or remove its members.
    Directory(cli::DirectoryOptions),
    /// Take a running node out of its fleet for good, and stop it.
    Leave(cli::leave::LeaveOptions),
}

impl Execute for Command {
    fn execute(self) -> Outcome {
        match self {
            Self::Directory(options) => cli::directory(&options),
            Self::Leave(options) => cli::leave::leave(&options),
        }
    }
}
