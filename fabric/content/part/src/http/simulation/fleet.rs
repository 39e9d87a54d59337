//! Six nodes in three racks, in front of one web server.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};

use content_simulation::network::Network;
use content_simulation::world::{Faults, World, id, racks_of_two};
use fabric_content::chunk::CHUNK_LEN;
use fastrand::Rng;
use node_part::config::Document;

use super::file::File;
use super::peers::PeerPaths;
use super::web_server::{ServerPath, WebServer};
use super::{CLOCK, POOLED};
use crate::config::{Config, Place};
use crate::http::{Outside, Web};

/// The name of the origin.
pub(super) const ORIGIN: &str = "web";
/// The path of a private file that the server has from the start.
pub(super) const LARGE_FILE: &str = "/large";
/// The length of [`LARGE_FILE`]. A pool cuts it into four slices.
pub(super) const LENGTH: u64 = 56 * CHUNK_LEN + 5;
/// The number of chunks and records that each disk holds.
const DISK_ENTRIES: usize = 512;

pub(super) struct Fleet {
    pub(super) world: World,
    pub(super) server: Arc<WebServer>,
    pub(super) caches: Vec<Arc<Web>>,
    /// The number of requests that clients have sent.
    pub(super) client_requests: Cell<u64>,
}

impl Fleet {
    /// `keys` are further lines for the `[[origin]]` of all nodes.
    pub(super) fn new(random: &mut Rng, keys: &str) -> Self {
        let world = World::new(random, Faults::none(), racks_of_two(), DISK_ENTRIES);
        let server = Arc::<WebServer>::default();
        server.put(LARGE_FILE, File::private(LENGTH));
        // The URL decides the arbiters and the owners.
        let url = format!("http://host{}.example/", random.u32(..));
        let text =
            format!("[content]\nmemory = '512MiB'\n[[origin]]\nname = '{ORIGIN}'\nurl = '{url}'\n{keys}");
        let config = Config::read(&Document::parse("node.toml", &text)).unwrap();
        let Some((name, Place::Web(origin))) = config.origins.first_key_value() else { panic!("{text}") };

        let reachable = Arc::new(OnceLock::new());
        let mut caches = Vec::new();
        for (index, node) in world.nodes().iter().enumerate() {
            let network = Arc::new(Network { world: world.clone(), node: index });
            let outside = Outside {
                store: Arc::clone(&node.disk) as _,
                members: Arc::clone(&network) as _,
                tunnel: Box::new(PeerPaths { network, caches: Arc::clone(&reachable) }),
                dialer: Box::new(ServerPath {
                    server: Arc::clone(&server),
                    world: world.clone(),
                    node: index,
                }),
                purges: Arc::default(),
                clock: CLOCK,
            };
            let web = Web::new(node.content.clone(), outside, &config);
            web.sites.set([(name, &**origin)].into_iter());
            web.purges.open();
            caches.push(web);
            if keys.contains(POOLED) {
                let prefix = fabric_web::name::prefix_of(&origin.identity(name)).unwrap();
                let owners = (0..world.nodes().len()).map(|owner| (id(owner), 1)).collect();
                node.content.routes().unwrap().set_pools([(prefix, owners)].into());
            }
        }
        reachable.get_or_init(|| caches.iter().map(Arc::downgrade).collect());
        Self { world, server, caches, client_requests: Cell::new(0) }
    }

    /// Returns the bytes that the server has sent, in copies of [`LARGE_FILE`].
    pub(super) fn origin_copies(&self) -> f64 {
        self.server.sent_bytes() as f64 / LENGTH as f64
    }

    /// Returns the number of chunks of bodies on a node's disk.
    pub(super) fn chunks_on_disk(&self, node: usize) -> u64 {
        let names = self.world.nodes()[node].disk.names();
        names.iter().filter(|name| name.to_string().contains("/seg=")).count() as u64
    }

    /// Whether a note in the status of a node contains `text`.
    pub(super) fn has_note(&self, node: usize, text: &str) -> bool {
        self.caches[node].sites.notes().iter().any(|note| note.contains(text))
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.world.nodes().iter().for_each(|node| node.disk.clear());
    }
}
