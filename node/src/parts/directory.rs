//! The name directory, and the endpoint that other nodes talk to.

use std::fmt::Debug;
use std::sync::Arc;

use naming_directory_part::{Config, cli};
use node_part::config::Document;
use node_part::node::Node;
use tokio::runtime::Handle;

use super::{About, Commands, Execute, Kind, Opening, Outcome, Unit, Wiring};

pub(super) struct Directory;

impl Kind for Directory {
    fn about(&self) -> About {
        About {
            name: "directory",
            main_sections: &["directory"],
            commands: Some(Commands::of::<Command>()),
            script: include_str!("directory.js"),
            figures: &[("replicas of shards", Unit::Count, "/replicas")],
            ..About::default()
        }
    }

    fn read(&self, document: &Document<'_>) -> Box<dyn Debug> {
        Box::new(Config::read(document, Node::read(document).id))
    }

    fn open(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Opening {
        let Some(config) = Config::read(document, wiring.node.id) else { return Ok(None) };
        let channels = std::mem::take(&mut wiring.shared.channels);
        let opening =
            naming_directory_part::Directory::open(config, &wiring.node, channels, !wiring.is_default);
        let part = match Handle::current().block_on(opening) {
            Err(error) if wiring.is_default => {
                tracing::warn!(%error, "the node goes on without a directory");
                return Ok(None);
            }
            opened => Arc::new(opened?),
        };
        wiring.shared.directory.send_replace(Some(Arc::clone(&part)));
        Ok(Some(part))
    }

    /// The part itself waits for its disk and its certificate. It fails only with data that it must not vote with.
    fn is_strict(&self) -> bool {
        true
    }
}

#[derive(clap::Subcommand)]
enum Command {
    /// Ask the name directory, and add or remove its members.
    Directory(cli::DirectoryOptions),
}

impl Execute for Command {
    fn execute(self) -> Outcome {
        match self {
            Self::Directory(options) => cli::directory(&options),
        }
    }
}
