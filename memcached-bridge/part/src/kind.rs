//! Reads the configuration of the memcached service and starts it.
//! The service also runs on a node without pools, because other nodes send it requests about theirs.

use std::fmt::Debug;
use std::sync::Arc;

use fabric_switch::kind::add_functions;
use naming_directory_part::kind::{services, watch_directory};
use node_part::BoxError;
use node_part::config::Document;
use node_part::footprint::Footprint;
use node_part::kind::{About, Kind, Opening, Unit, Wiring};
use tokio::runtime::Handle;

use crate::Channels;
use crate::config::{Config, default_threads};
use crate::embedded::{self, Backing};
use crate::path::PathPools;

/// Returns the object through which a node configures and starts the memcached service.
pub fn new() -> Box<dyn Kind> {
    Box::<Memcached>::default()
}

#[derive(Default)]
struct Memcached {
    /// The configuration, the store and the pools of the packet path.
    on_path: Option<(Config, Option<Backing>, Arc<PathPools>)>,
    channels: Option<Channels>,
}

impl Kind for Memcached {
    fn about(&self) -> About {
        About {
            name: "memcached",
            main_sections: &["embedded", "pool"],
            other_sections: &["route", "proxy"],
            script: include_str!("page.js"),
            figures: &[
                ("clients in kernel", Unit::Count, "/kernel_path/connections"),
                ("answered in kernel", Unit::Count, "/kernel_path/answered"),
            ],
            ..About::default()
        }
    }

    fn read(&self, document: &Document<'_>) -> Box<dyn Debug> {
        Box::new(config(document))
    }

    fn footprint(&self, document: &Document<'_>) -> Footprint {
        let workers = fabric_switch::Config::read(document).map_or(0, |switch| switch.cores.len());
        crate::footprint::of(&config(document), workers as u64)
    }

    fn notes(&self, document: &Document<'_>) -> Vec<String> {
        config(document).kernel_settings().forecast()
    }

    fn prepare(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        self.channels = Some(Channels::declare(services(wiring)));
        let Some(switch) = fabric_switch::Config::read(document) else { return Ok(()) };
        let config = config(document);
        let store = store(&config)?;
        let pools = Arc::new(PathPools::new(&config, &switch, store.as_ref().map(|store| &store.server))?);
        add_functions(wiring, Arc::clone(&pools) as _);
        self.on_path = Some((config, store, pools));
        Ok(())
    }

    fn open(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Opening {
        let (config, store, pools) = match self.on_path.clone() {
            Some((config, store, pools)) => (config, store, Some(pools)),
            None => {
                let config = config(document);
                let store = store(&config)?;
                (config, store, None)
            }
        };
        let fabric = naming_directory_part::Config::read(document, wiring.node.id).and_then(|it| it.fabric);
        let address = fabric.map(|fabric| fabric.address.to_string());
        let opening = crate::Memcached::open(config, store, pools, address, wiring);
        let part = Arc::new(Handle::current().block_on(opening)?);

        let (joining, channels, mut directory) =
            (Arc::clone(&part), self.channels.take(), watch_directory(wiring));
        tokio::spawn(async move {
            let directory =
                directory.wait_for(Option::is_some).await.ok().and_then(|directory| directory.clone());
            if let Some((directory, channels)) = directory.zip(channels) {
                joining.join(directory, channels).await;
            }
        });
        Ok(Some(part))
    }

    /// Workers of the packet path must not serve pools while nobody keeps them coherent with other nodes.
    fn is_strict(&self) -> bool {
        self.on_path.is_some()
    }
}

fn config(document: &Document<'_>) -> Config {
    Config::read(document, fabric_switch::Config::read(document).as_ref())
}

fn store(config: &Config) -> Result<Option<Backing>, BoxError> {
    Ok(config.embedded.as_ref().map(|config| embedded::server(config, default_threads())).transpose()?)
}
