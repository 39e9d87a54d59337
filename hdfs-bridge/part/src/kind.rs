//! Reads the configuration of the HDFS cache and starts it.

use std::fmt::Debug;
use std::sync::Arc;

use fabric_switch::intercept::kind::interceptor;
use naming::{Component, Name};
use node_part::config::Document;
use node_part::footprint::Footprint;
use node_part::kind::{About, Commands, Execute, Kind, Opening, Outcome, Unit, Wiring};

use crate::{Config, HdfsPart, Opened, cli};

/// Returns the object through which a node configures and starts the HDFS cache.
pub fn new() -> Box<dyn Kind> {
    Box::new(Hdfs)
}

struct Hdfs;

impl Kind for Hdfs {
    fn about(&self) -> About {
        About {
            name: "hdfs",
            main_sections: &["hdfs"],
            commands: Some(Commands::of::<Command>()),
            script: include_str!("page.js"),
            figures: &[
                ("connections", Unit::Count, "/connections"),
                ("to clients", Unit::Traffic, "/served_bytes"),
                ("from DataNodes", Unit::Traffic, "/origin_bytes"),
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

    fn open(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Opening {
        let Some(config) = Config::read(document) else { return Ok(None) };
        let (interceptor, rack) = (interceptor(wiring), wiring.node.rack.clone());
        let sampling = wiring.sampling;
        let content = content_part::kind::content(wiring)
            .as_ref()
            .ok_or("it waits for the part `content`, which stores its blocks")?;
        let part =
            HdfsPart::new(Opened::open(config)?, rack, content.content(), content.store(), interceptor);
        let part = Arc::new(HdfsPart { census: Some(Arc::clone(content)), sampling, ..part });
        part.content.accept_tickets("hdfs", Arc::downgrade(&part) as _);
        let prefix = Name::of([b"hdfs", part.config.cluster.as_bytes()].map(Component::generic))?;
        content.set_policy(prefix, part.config.policy);
        Ok(Some(part))
    }
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show what the HDFS cache serves, or prefetch files.
    Hdfs(cli::HdfsOptions),
}

impl Execute for Command {
    fn execute(self) -> Outcome {
        match self {
            Self::Hdfs(options) => cli::hdfs(&options),
        }
    }
}
