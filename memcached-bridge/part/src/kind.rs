//! Reads the configuration of the memcached service and starts it.
//! The service also runs on a node without pools, because other nodes send it requests about theirs.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;

use fabric_switch::kind::add_functions;
use naming_directory_part::kind::{services, watch_directory};
use node_part::BoxError;
use node_part::config::Document;
use node_part::footprint::Footprint;
use node_part::kind::{About, Kind, Opening, Unit, Wiring};
use node_part::listen::Address;
use tokio::runtime::Handle;

use crate::Channels;
use crate::config::{Config, vip};
use crate::embedded::{self, Backing};
use crate::neighbours::Neighbours;
use crate::path::PathPools;

/// Returns the object through which a node configures and starts the memcached service.
pub fn new() -> Box<dyn Kind> {
    Box::<Memcached>::default()
}

#[derive(Default)]
struct Memcached {
    on_path: Option<OnPath>,
    neighbours: Option<Arc<Neighbours>>,
    /// Taken when the node begins to talk with other nodes about its pools.
    channels: Option<Channels>,
}

/// What the packet path has got at its start. It stays as it is until a restart.
struct OnPath {
    config: Config,
    /// The embedded store if the workers answer from it, or the reason why they lack it.
    store: Result<Option<Backing>, String>,
    pools: Arc<PathPools>,
}

impl Memcached {
    fn open_part(
        &self,
        new: Config,
        neighbours: Arc<Neighbours>,
        wiring: &mut Wiring,
    ) -> Result<crate::Memcached, BoxError> {
        let (config, store, pools) = match &self.on_path {
            Some(on_path) => {
                let (config, store) = on_path.merge(new)?;
                on_path.pools.reload(&config, &HashMap::new(), fabric_switch::kind::clock(wiring))?;
                (config, store, Some(Arc::clone(&on_path.pools)))
            }
            None => {
                let store = store(&new)?;
                (new, store, None)
            }
        };
        Handle::current().block_on(crate::Memcached::open(config, store, pools, neighbours, wiring))
    }

    /// Begins to keep the pools coherent with those of other nodes, unless an earlier call has done so.
    fn join(&mut self, neighbours: Arc<Neighbours>, wiring: &mut Wiring) {
        let Some(channels) = self.channels.take() else { return };
        let mut directory = watch_directory(wiring);
        // The task never ends, because writes may wait for other nodes until the last client has gone.
        tokio::spawn(async move {
            let directory =
                directory.wait_for(Option::is_some).await.ok().and_then(|directory| directory.clone());
            if let Some(directory) = directory {
                neighbours.keep(directory, channels).await;
            }
        });
    }
}

impl OnPath {
    /// Returns the configuration and the store with which the part opens. `new` replaces all that the workers do not depend on.
    fn merge(&self, new: Config) -> Result<(Config, Option<Backing>), BoxError> {
        let shared_store = self.store.clone().map_err(|error| format!("{error}; then restart the node"))?;
        if shared_store.is_some() {
            return Ok((self.config.reloaded(new), shared_store));
        }
        let config = Config { embedded: new.embedded.clone(), proxy: new.proxy, ..self.config.reloaded(new) };
        let store = store(&config)?;
        Ok((config, store))
    }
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
        // Beside the kernel, the TC program's table is as large as the worker's.
        let tables =
            |switch: fabric_switch::Config| switch.cores.len() + usize::from(switch.beside.is_some());
        let path_tables = fabric_switch::Config::read(document).map_or(0, tables);
        crate::footprint::of(&config(document), path_tables as u64)
    }

    fn inspect(&self, document: &Document<'_>) {
        let Some(switch) = fabric_switch::Config::read(document) else { return };
        let pools = document.tables("pool", "[[pool]]").into_iter();
        let vips: Vec<_> = pools.filter_map(|mut pool| vip(&mut pool)).collect();
        fabric_switch::beside::warn_of_conflicts(document, &switch, &vips);
    }

    fn notes(&self, document: &Document<'_>) -> Vec<String> {
        let config = config(document);
        let mut notes = config.kernel_settings().forecast();
        if fabric_switch::Config::read(document).is_some_and(|switch| switch.beside.is_none()) {
            notes.extend(tcp_notes(&config));
        }
        notes
    }

    fn prepare(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        self.channels = Some(Channels::declare(services(wiring)));
        let Some(switch) = fabric_switch::Config::read(document) else { return Ok(()) };
        let config = config(document);
        let has_disk = config.embedded.as_ref().is_some_and(|embedded| embedded.disk.is_some());
        if has_disk && !config.embedded_pools.is_empty() {
            // The workers need the store, whose disk the old process of an upgrade still has locked.
            wiring.take_over()?;
        }
        let store = if config.embedded_pools.is_empty() { Ok(None) } else { store(&config) };
        let store = store.map_err(|error| error.to_string());
        let server = store.iter().flatten().next().map(|store| &store.server);
        let pools = Arc::new(PathPools::new(&config, &switch, server)?);
        add_functions(wiring, Arc::clone(&pools) as _);
        self.on_path = Some(OnPath { config, store, pools });
        Ok(())
    }

    fn open(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Opening {
        let neighbours = Arc::clone(self.neighbours.get_or_insert_with(|| neighbours(document, wiring)));
        let opened = self.open_part(config(document), Arc::clone(&neighbours), wiring);
        if opened.is_ok() {
            self.join(neighbours, wiring);
        } else if let Some(OnPath { config, pools, .. }) = &self.on_path
            && !pools.pools.is_empty()
        {
            // The workers serve their pools while the part waits, so these must be coherent without it.
            neighbours.add(pools.tracking(), config);
            self.join(neighbours, wiring);
        }
        Ok(Some(Arc::new(opened?)))
    }
}

fn config(document: &Document<'_>) -> Config {
    Config::read(document, fabric_switch::Config::read(document).as_ref())
}

/// Returns a note for each pool that has both a VIP on ports of DPDK and clients over TCP.
fn tcp_notes(config: &Config) -> Vec<String> {
    let mut notes = Vec::new();
    for (pool, _) in config.pools_on_path() {
        let Some(frontend) = pool.tcp.as_ref().and_then(|tcp| tcp.frontend.as_ref()) else { continue };
        if matches!(frontend.listen, Address::Tcp(address) if !address.ip().is_loopback()) {
            notes.push(format!(
                "pool `{}` has `listen`, and TCP that arrives at ports of DPDK passes both a worker and the host's kernel, which costs more \
                 CPU time than without them; if most clients use TCP, set `interface` in [dataplane] in place of the ports",
                pool.name
            ));
        }
    }
    notes
}

fn neighbours(document: &Document<'_>, wiring: &mut Wiring) -> Arc<Neighbours> {
    let node = wiring.node.id;
    let fabric = naming_directory_part::Config::read(document, node).and_then(|config| config.fabric);
    let address = fabric.map(|fabric| fabric.address.to_string());
    Arc::new(Neighbours::new(node, address, fabric_switch::kind::clock(wiring)))
}

fn store(config: &Config) -> Result<Option<Backing>, BoxError> {
    let threads = node_budget::threads::count()?;
    Ok(config.embedded.as_ref().map(|config| embedded::server(config, threads)).transpose()?)
}
