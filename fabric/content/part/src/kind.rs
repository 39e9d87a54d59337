//! Reads the configuration of the file cache and starts it.

mod interests;

use std::fmt::Debug;
use std::sync::Arc;

use fabric_switch::intercept::kind::interceptor;
use fabric_switch::kind::add_functions;
use naming_directory_part::kind::{directory, services};
use node_part::BoxError;
use node_part::config::Document;
use node_part::footprint::Footprint;
use node_part::kind::{About, Commands, Execute, Kind, Opening, Outcome, Unit, Wiring};
use tokio::runtime::Handle;

use crate::config::Place;
use crate::http::origin_client::loops;
use crate::interests::Interests;
use crate::{Channels, Config, ContentPart, Opened, cli};

/// Returns the object through which a node configures and starts the file cache.
pub fn new() -> Box<dyn Kind> {
    Box::<Content>::default()
}

/// Returns the slot of the part, which is filled when the part opens.
pub fn content(wiring: &mut Wiring) -> &mut Option<Arc<ContentPart>> {
    wiring.shared.slot()
}

#[derive(Default)]
struct Content {
    channels: Option<Channels>,
    interests: Option<Arc<Interests>>,
    /// The error of the attempt that has used up the channels.
    failure: String,
}

impl Kind for Content {
    fn about(&self) -> About {
        About {
            name: "content",
            main_sections: &["content"],
            other_sections: &["origin"],
            commands: Some(Commands::of::<Command>()),
            script: include_str!("page.js"),
            figures: &[
                ("from memory", Unit::Traffic, "/memory_bytes"),
                ("from disk", Unit::Traffic, "/disk_bytes"),
                ("from other nodes", Unit::Traffic, "/nodes_bytes"),
                ("from origins", Unit::Traffic, "/origin_bytes"),
                ("in memory", Unit::Bytes, "/store/memory/bytes"),
                ("on disk", Unit::Bytes, "/store/disk/bytes"),
            ],
            ..About::default()
        }
    }

    fn read(&self, document: &Document<'_>) -> Box<dyn Debug> {
        Box::new(Config::read(document))
    }

    fn inspect(&self, document: &Document<'_>) {
        if let Some(config) = Config::read(document) {
            loops::warn(document, &config);
        }
    }

    fn suggestions(&self, document: &Document<'_>) -> Vec<String> {
        let origins = Config::read(document).map(|config| config.origins).unwrap_or_default();
        let suggestion = |(name, place): (&String, &Place)| match place {
            Place::Web(web) => web.suggestion(name),
            Place::Folder(_) => None,
        };
        origins.iter().filter_map(suggestion).collect()
    }

    fn footprint(&self, document: &Document<'_>) -> Footprint {
        Config::read(document).map(|config| crate::footprint::of(&config)).unwrap_or_default()
    }

    fn prepare(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        let Some(config) = Config::read(document) else { return Ok(()) };
        self.channels = Some(Channels::declare(services(wiring)));
        if let Some(switch) = fabric_switch::Config::read(document) {
            self.interests = interests::open(&config, &switch)?;
        }
        if let Some(interests) = self.interests.clone() {
            add_functions(wiring, interests);
        }
        Ok(())
    }

    fn open(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Opening {
        let Some(mut config) = Config::read(document) else { return Ok(None) };
        config.memory += config.max_growth.min(wiring.cache_growth);
        let Some(channels) = self.channels.take() else {
            return Err(format!("{}; then restart the node", self.failure).into());
        };
        let opened = match Handle::current().block_on(Opened::open(config)) {
            Ok(opened) => opened,
            Err(error) => {
                self.channels = Some(channels);
                return Err(error);
            }
        };
        let (directory, interceptor) = (directory(wiring), interceptor(wiring));
        let part = ContentPart::new(opened, wiring, directory, channels, self.interests.take(), interceptor);
        let part = Arc::new(part.inspect_err(|error| self.failure = error.to_string())?);
        *content(wiring) = Some(Arc::clone(&part));
        Ok(Some(part))
    }
}

#[derive(clap::Subcommand)]
enum Command {
    /// Get a file, or prefetch files, images and models to many nodes.
    Get(cli::GetOptions),
    /// Purge a file, a folder or an origin from the caches of the nodes.
    Forget(cli::ForgetOptions),
    /// List a folder, or the cached files of an HTTP origin.
    Ls(cli::ListOptions),
    /// Show which nodes have a file or image, or which server has a key.
    Where(cli::WhereOptions),
}

impl Execute for Command {
    fn execute(self) -> Outcome {
        match self {
            Self::Get(options) => cli::get(&options),
            Self::Forget(options) => cli::forget(&options),
            Self::Ls(options) => cli::list(&options),
            Self::Where(options) => cli::whereabouts(&options),
        }
    }
}
