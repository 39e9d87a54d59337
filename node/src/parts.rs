//! The list of parts. The configuration, the start, the commands, the status, the page and `top` know the parts from here.

mod content;
mod directory;
mod filters;
mod functions;
mod hdfs;
mod kafka;
mod memcached;
mod switch;

use std::error::Error;
use std::fmt::Debug;
use std::sync::Arc;

use clap::{ArgMatches, Command, Subcommand};
use content_part::ContentPart;
use fabric_switch::{Clock, Functions};
use naming_directory_part::{Directory, Serve};
use node_part::config::Document;
use node_part::node::Node;
use node_part::{BoxError, Draining, Part};
use opentelemetry_sdk::trace::SdkTracer;
use tokio::sync::watch;

use crate::config::Telemetry;

/// Returns all kinds of parts, in the order in which they are prepared and opened.
pub(crate) fn all() -> Vec<Box<dyn Kind>> {
    vec![
        Box::<memcached::Memcached>::default(),
        Box::new(directory::Directory),
        Box::new(filters::Filters),
        Box::<kafka::Kafka>::default(),
        Box::<content::Content>::default(),
        Box::new(hdfs::Hdfs),
        Box::<switch::Switch>::default(),
        Box::<functions::Functions>::default(),
    ]
}

/// A kind of part: how the program makes it, and what the program shows of it.
pub(crate) trait Kind: Send {
    /// Returns the part's name, its sections, and what the program shows of it.
    fn about(&self) -> About;

    /// Reads the part's sections, so that the document knows their problems. Returns the settings, for people to look at.
    fn read(&self, document: &Document<'_>) -> Box<dyn Debug>;

    /// Returns what `smartswitch check` says about the part on this machine, beside its problems.
    fn notes(&self, _document: &Document<'_>) -> Vec<String> {
        Vec::new()
    }

    /// Adds what cannot be added to a running node: packet functions and channels to other nodes. Called once, before there is a
    /// runtime. An error ends the node.
    fn prepare(&mut self, _document: &Document<'_>, _wiring: &mut Wiring) -> Result<(), BoxError> {
        Ok(())
    }

    /// Opens the part; `None` if the configuration has none. Runs on a thread that may block, inside the runtime. After an error the
    /// node goes on, and calls this again with the newest configuration.
    fn open(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Opening;

    /// Returns whether an error of [`open`](Self::open) ends the node, because waiting would not be safe.
    fn is_strict(&self) -> bool {
        false
    }
}

/// The facts about a kind of part. Only the name is needed.
#[derive(Default)]
pub(crate) struct About {
    /// The name in the status, in metrics, and in the routes `/api/NAME/...`.
    pub(crate) name: &'static str,
    /// The sections that are enough for a node to serve something.
    pub(crate) main_sections: &'static [&'static str],
    /// The other sections that [`Kind::open`] takes its settings from.
    pub(crate) other_sections: &'static [&'static str],
    /// The `POST` routes that only fill the cache, as a read does. They need no right to change the node.
    pub(crate) reading_routes: &'static [&'static str],
    /// The part's commands of `smartswitch`.
    pub(crate) commands: Option<Commands>,
    /// The script that draws the part on the admin page. It adds an item to `views` of `admin/page.js`.
    pub(crate) script: &'static str,
    /// The numbers that `smartswitch top` shows: a label, a unit, and a JSON pointer into the part's status.
    pub(crate) figures: &'static [(&'static str, Unit, &'static str)],
}

impl About {
    pub(crate) fn sections(&self) -> impl Iterator<Item = &'static str> {
        self.main_sections.iter().chain(self.other_sections).copied()
    }
}

pub(crate) type Opening = Result<Option<Arc<dyn Part>>, BoxError>;

/// The unit of a number in a status.
#[derive(Clone, Copy)]
pub(crate) enum Unit {
    /// A number of things, or a list of them.
    Count,
    Bytes,
    /// Bytes since the start, which are shown as a rate.
    Traffic,
}

/// What the node gives to the parts, and what they give to each other.
pub(crate) struct Wiring {
    pub(crate) node: Node,
    pub(crate) telemetry: Telemetry,
    pub(crate) tracer: Option<SdkTracer>,
    pub(crate) draining: Draining,
    /// Whether the node runs without a file.
    pub(crate) is_default: bool,
    pub(crate) shared: Shared,
}

/// What parts give to each other.
#[derive(Default)]
pub(crate) struct Shared {
    /// The functions for the packet path.
    functions: Vec<Arc<dyn Functions>>,
    /// The clock of the packet path.
    clock: Option<Clock>,
    /// The packet path, if it has external functions.
    workers: Option<fabric_switch::external::Workers>,
    /// The channels for the endpoint that other nodes talk to.
    channels: Vec<Serve>,
    directory: watch::Sender<Option<Arc<Directory>>>,
    filters: Option<Arc<stream_part::filters::Filters>>,
    content: Option<Arc<ContentPart>>,
}

impl Shared {
    /// Declares channels to other nodes, and returns the part's end of them.
    fn declare<C>(&mut self, (channels, serve): (C, Serve)) -> Option<C> {
        self.channels.push(serve);
        Some(channels)
    }

    fn directory(&self) -> Option<Arc<Directory>> {
        self.directory.borrow().clone()
    }
}

pub(crate) type Outcome = Result<(), Box<dyn Error>>;

/// Commands that can be carried out.
pub(crate) trait Execute: Subcommand {
    fn execute(self) -> Outcome;
}

/// The commands of a part, whatever their type.
pub(crate) struct Commands {
    pub(crate) add: fn(Command) -> Command,
    pub(crate) has: fn(&str) -> bool,
    pub(crate) execute: fn(&ArgMatches) -> Outcome,
}

impl Commands {
    fn of<C: Execute>() -> Self {
        Self {
            add: C::augment_subcommands,
            has: C::has_subcommand,
            execute: |matches| C::from_arg_matches(matches)?.execute(),
        }
    }
}
