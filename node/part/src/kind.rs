//! How the program makes a part, and what it shows of it. Each part has its [`Kind`] in its own crate, in `kind.rs`.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::error::Error;
use std::fmt::Debug;
use std::sync::Arc;

use clap::{ArgMatches, Command, Subcommand};
use node_budget::Budget;
use opentelemetry_sdk::trace::SdkTracer;

use crate::barrier::Barrier;
use crate::config::Document;
use crate::footprint::Footprint;
use crate::node::Node;
use crate::sampling::{Sampling, TracedKeys};
use crate::{BoxError, Draining, Part};

/// A kind of part: how the program makes it, and what the program shows of it.
pub trait Kind: Send {
    /// Returns the part's name, its sections, and what the program shows of it.
    fn about(&self) -> About;

    /// Reads the part's sections, so that the document knows their problems. Returns the settings, for people to look at.
    fn read(&self, document: &Document<'_>) -> Box<dyn Debug>;

    /// Adds the warnings about this machine and its network that take too long for a start or a reload. Only `smartswitch check` calls this.
    fn inspect(&self, _document: &Document<'_>) {}

    /// Returns what `smartswitch check` says about the part on this machine, beside its problems.
    fn notes(&self, _document: &Document<'_>) -> Vec<String> {
        Vec::new()
    }

    /// Returns better settings for a valid configuration. Unlike [`Kind::notes`], they follow from its text alone.
    fn suggestions(&self, _document: &Document<'_>) -> Vec<String> {
        Vec::new()
    }

    /// Returns the most memory that the part can take with this configuration.
    fn footprint(&self, _document: &Document<'_>) -> Footprint {
        Footprint::default()
    }

    /// Adds what cannot be added to a running node: packet functions and channels to other nodes. Called once, before there is a
    /// runtime. An error ends the process. At an upgrade, the old process may still serve: see [`Wiring::take_over`].
    fn prepare(&mut self, _document: &Document<'_>, _wiring: &mut Wiring) -> Result<(), BoxError> {
        Ok(())
    }

    /// Opens the part; `None` if the configuration has none. Runs on a thread that may block, inside the runtime. After an error the
    /// node goes on, and calls this again with the newest configuration.
    fn open(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Opening;

    /// Returns whether an error of [`open`](Self::open) ends the node, because the node must not run at all.
    fn is_strict(&self) -> bool {
        false
    }
}

/// The facts about a kind of part. Only the name is needed.
#[derive(Default)]
pub struct About {
    /// The name in the status, in metrics, and in the routes `/api/NAME/...`.
    pub name: &'static str,
    /// The sections that are enough for a node to serve something.
    pub main_sections: &'static [&'static str],
    /// The other sections that [`Kind::open`] takes its settings from.
    pub other_sections: &'static [&'static str],
    /// The part's `GET` routes of the admin server that each address in `allow` may call. They must redact their data with the
    /// request's [`Right`](crate::right::Right).
    pub monitoring_routes: &'static [&'static str],
    /// The part's commands of `smartswitch`.
    pub commands: Option<Commands>,
    /// The script that draws the part on the admin page. It adds an item to `views` of `node/src/admin/page.js`.
    pub script: &'static str,
    /// The numbers that `smartswitch top` shows: a label, a unit, and a JSON pointer into the part's status.
    pub figures: &'static [(&'static str, Unit, &'static str)],
}

impl About {
    /// Returns all sections of the part.
    pub fn sections(&self) -> impl Iterator<Item = &'static str> {
        self.main_sections.iter().chain(self.other_sections).copied()
    }
}

/// The result of [`Kind::open`].
pub type Opening = Result<Option<Arc<dyn Part>>, BoxError>;

/// The unit in which `smartswitch top` shows a number from a part's status.
#[derive(Clone, Copy)]
pub enum Unit {
    /// A number of things, or a list of them.
    Count,
    /// A size in bytes.
    Bytes,
    /// Bytes since the start, which are shown as a rate.
    Traffic,
}

/// What the node gives to the parts, and what they give to each other.
pub struct Wiring {
    /// Name, id, rack and data folder of the node.
    pub node: Node,
    /// The memory for the buffers of all parts.
    pub budget: Budget,
    /// The bytes of the memory limit that no part needs, and that the file cache adds to its default size.
    pub cache_growth: u64,
    /// Which requests are traced.
    pub sampling: Sampling,
    /// Makes spans, if there is a collector.
    pub tracer: Option<SdkTracer>,
    /// How traces name keys.
    pub traced_keys: TracedKeys,
    /// Opens when the node has caught up with the fleet's records.
    pub barrier: Barrier,
    /// Turns true when the node is told to stop.
    pub draining: Draining,
    /// Whether the node runs without a file.
    pub is_default: bool,
    /// What parts give to each other.
    pub shared: Shared,
    /// At an upgrade: has the old process hand the node over, and waits for that. `None` afterwards.
    pub handover: Option<Handover>,
}

/// Blocks until the old process of an upgrade has freed the node.
pub type Handover = Box<dyn FnOnce() -> Result<(), BoxError> + Send>;

impl Wiring {
    /// Makes this process the one that serves. At an upgrade, the old process serves until the first call. So [`Kind::prepare`] calls this
    /// before it uses what only one process can have, and as late as it can.
    ///
    /// # Errors
    /// If the old process has given up the upgrade.
    pub fn take_over(&mut self) -> Result<(), BoxError> {
        self.handover.take().map_or(Ok(()), |handover| handover())
    }
}

/// What parts give to each other: one value of each type. A part's `kind.rs` has the functions that read its value.
#[derive(Default)]
pub struct Shared(HashMap<TypeId, Box<dyn Any + Send>>);

impl Shared {
    /// Returns the value of this type, which begins as its default.
    pub fn slot<T: Default + Send + 'static>(&mut self) -> &mut T {
        let value = self.0.entry(TypeId::of::<T>()).or_insert_with(|| Box::<T>::default());
        value.downcast_mut().expect("a value is kept under its own type")
    }
}

/// The result of a command.
pub type Outcome = Result<(), Box<dyn Error>>;

/// Commands that can be carried out.
pub trait Execute: Subcommand {
    /// Carries out the command, and prints its result.
    fn execute(self) -> Outcome;
}

/// The commands of a part, whatever their type.
pub struct Commands {
    /// Adds the commands to a command line.
    pub add: fn(Command) -> Command,
    /// Returns whether a command of this name is among them.
    pub has: fn(&str) -> bool,
    /// Carries out the command that was given.
    pub execute: fn(&ArgMatches) -> Outcome,
}

impl Commands {
    /// Returns the commands of the type `C`.
    pub fn of<C: Execute>() -> Self {
        Self {
            add: C::augment_subcommands,
            has: C::has_subcommand,
            execute: |matches| C::from_arg_matches(matches)?.execute(),
        }
    }
}
