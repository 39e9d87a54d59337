//! External functions on the packet path.

use std::fmt::Debug;
use std::sync::Arc;

use fabric_switch::external::{ExternalFunctions, cli};
use node_part::BoxError;
use node_part::config::Document;

use super::{About, Commands, Execute, Kind, Opening, Outcome, Wiring};

#[derive(Default)]
pub(super) struct Functions(Option<Arc<ExternalFunctions>>);

impl Kind for Functions {
    fn about(&self) -> About {
        About { name: "functions", commands: Some(Commands::of::<Command>()), ..About::default() }
    }

    /// The packet path reads `[[function]]`, because it opens their ports.
    fn read(&self, _: &Document<'_>) -> Box<dyn Debug> {
        Box::new(())
    }

    fn prepare(&mut self, _: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        if let Some(workers) = wiring.shared.workers.take() {
            self.0 = wiring.shared.declare(ExternalFunctions::new(workers, &wiring.node));
        }
        Ok(())
    }

    fn open(&mut self, _: &Document<'_>, wiring: &mut Wiring) -> Opening {
        let Some(part) = self.0.take() else { return Ok(None) };
        if let Some(directory) = wiring.shared.directory() {
            part.join(directory);
        }
        Ok(Some(part))
    }
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show where each function of the packet path runs, and what it handles.
    Functions(cli::FunctionsOptions),
}

impl Execute for Command {
    fn execute(self) -> Outcome {
        let Self::Functions(options) = self;
        cli::functions(&options)
    }
}
