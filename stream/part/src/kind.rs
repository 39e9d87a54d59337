//! Reads the configuration of the Kafka proxy and starts it.

use std::fmt::Debug;
use std::sync::Arc;

use naming_directory_part::kind::{directory, services};
use node_part::BoxError;
use node_part::config::Document;
use node_part::footprint::Footprint;
use node_part::kind::{About, Commands, Execute, Kind, Opening, Outcome, Unit, Wiring};

use crate::filters::kind::filters;
use crate::{Channels, Config, KafkaPart, Opened, cli};

/// Returns the object through which a node configures and starts the Kafka proxy.
pub fn new() -> Box<dyn Kind> {
    Box::<Kafka>::default()
}

#[derive(Default)]
struct Kafka {
    channels: Option<Channels>,
}

impl Kind for Kafka {
    fn about(&self) -> About {
        About {
            name: "kafka",
            main_sections: &["kafka"],
            commands: Some(Commands::of::<Command>()),
            script: include_str!("page.js"),
            figures: &[
                ("connections", Unit::Count, "/connections"),
                ("brokers", Unit::Count, "/brokers"),
                ("from brokers", Unit::Traffic, "/broker_bytes"),
                ("from other nodes", Unit::Traffic, "/node_bytes"),
                ("in memory", Unit::Bytes, "/memory_bytes"),
            ],
            ..About::default()
        }
    }

    fn read(&self, document: &Document<'_>) -> Box<dyn Debug> {
        Box::new(Config::read(document))
    }

    fn footprint(&self, document: &Document<'_>) -> Footprint {
        Config::read(document).map(|config| crate::footprint::of(&config)).unwrap_or_default()
    }

    fn prepare(&mut self, _: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        self.channels = Some(Channels::declare(services(wiring)));
        Ok(())
    }

    fn open(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Opening {
        let opened = Config::read(document).map(Opened::open).transpose()?;
        let Some((opened, channels)) = opened.zip(self.channels.take()) else { return Ok(None) };
        let mailboxes = filters(wiring).as_ref().map(|filters| filters.mailboxes());
        let directory = directory(wiring);
        Ok(Some(Arc::new(KafkaPart::new(
            opened,
            &wiring.node,
            &wiring.budget,
            directory,
            channels,
            mailboxes,
        ))))
    }
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show what Kafka clients read, or try a view or a filter.
    Stream(cli::StreamOptions),
}

impl Execute for Command {
    fn execute(self) -> Outcome {
        match self {
            Self::Stream(options) => cli::stream(&options),
        }
    }
}
