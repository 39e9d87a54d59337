//! Starts the management of network functions that run outside the node.

use std::fmt::Debug;
use std::sync::Arc;

use naming_directory_part::kind::{directory, services};
use node_part::BoxError;
use node_part::config::Document;
use node_part::kind::{About, Commands, Execute, Kind, Opening, Outcome, Wiring};

use super::{ExternalFunctions, cli};
use crate::kind::Offer;

/// Returns the object through which a node configures and starts external network functions.
pub fn new() -> Box<dyn Kind> {
    Box::<Functions>::default()
}

#[derive(Default)]
struct Functions(Option<Arc<ExternalFunctions>>);

impl Kind for Functions {
    fn about(&self) -> About {
        About { name: "functions", commands: Some(Commands::of::<Command>()), ..About::default() }
    }

    /// The packet path reads `[[function]]`, because it opens their ports.
    fn read(&self, _: &Document<'_>) -> Box<dyn Debug> {
        Box::new(())
    }

    fn prepare(&mut self, _: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        if let Some(workers) = wiring.shared.slot::<Offer>().workers.take() {
            let functions = ExternalFunctions::new(workers, &wiring.node);
            functions.declare(services(wiring));
            self.0 = Some(functions);
        }
        Ok(())
    }

    fn open(&mut self, _: &Document<'_>, wiring: &mut Wiring) -> Opening {
        let Some(part) = self.0.take() else { return Ok(None) };
        if let Some(directory) = directory(wiring) {
            part.join(directory);
        }
        Ok(Some(part))
    }
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show where each network function runs, and what it handles.
    Functions(cli::FunctionsOptions),
}

impl Execute for Command {
    fn execute(self) -> Outcome {
        let Self::Functions(options) = self;
        cli::functions(&options)
    }
}
