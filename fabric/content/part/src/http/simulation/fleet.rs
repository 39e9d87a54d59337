//! The nodes of a simulation, in front of one web server.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Weak};

use content_simulation::network::Network;
use content_simulation::world::{Faults, Node, Spec, World, id};
use fabric_content::chunk::CHUNK_LEN;
use fastrand::Rng;
use node_part::config::Document;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::file::File;
use super::peers::PeerPaths;
use super::web_server::{ServerPath, WebServer};
use super::{CLOCK, POOLED};
use crate::config::{Config, Place};
use crate::http::{Outside, Web};

/// The name of the origin.
pub(crate) const ORIGIN: &str = "web";
/// The path of a private file that the server has from the start.
pub(crate) const LARGE_FILE: &str = "/large";
/// The length of [`LARGE_FILE`]. A pool cuts it into four slices.
pub(crate) const LENGTH: u64 = 56 * CHUNK_LEN + 5;
/// The number of chunks and records that each disk holds.
const DISK_ENTRIES: usize = 512;

pub(crate) struct Fleet {
    pub(crate) world: World,
    pub(crate) server: Arc<WebServer>,
    config: Config,
    is_pooled: bool,
    processes: RefCell<Vec<Process>>,
    /// The caches, as their peers reach them.
    reachable: Arc<Mutex<Vec<Weak<Web>>>>,
    /// The number of requests that clients have sent.
    pub(super) client_requests: Cell<u64>,
}

/// The HTTP cache of one node, with its background tasks.
struct Process {
    web: Arc<Web>,
    _tasks: JoinSet<()>,
}

impl Fleet {
    /// `keys` are further lines for the `[[origin]]` of all nodes.
    pub(super) fn new(random: &mut Rng, keys: &str, nodes: Vec<Spec>) -> Self {
        let world = World::new(random, Faults::none(), nodes, DISK_ENTRIES);
        let server = Arc::<WebServer>::default();
        server.put(LARGE_FILE, File::private(LENGTH));
        // The URL decides the arbiters and the owners.
        let url = format!("http://host{}.example/", random.u32(..));
        let text =
            format!("[content]\nmemory = '512MiB'\n[[origin]]\nname = '{ORIGIN}'\nurl = '{url}'\n{keys}");
        let config = Config::read(&Document::parse("node.toml", &text)).unwrap();
        let count = world.nodes().len();
        let fleet = Self {
            world,
            server,
            config,
            is_pooled: keys.contains(POOLED),
            processes: RefCell::default(),
            reachable: Arc::new(Mutex::new((0..count).map(|_| Weak::new()).collect())),
            client_requests: Cell::new(0),
        };
        fleet.processes.replace((0..count).map(|node| fleet.start(node)).collect());
        (0..count).for_each(|node| fleet.cache(node).purges.open());
        fleet
    }

    fn start(&self, index: usize) -> Process {
        let Self { world, config, .. } = self;
        let Some((name, Place::Web(origin))) = config.origins.first_key_value() else { panic!("no origin") };
        let node = &world.nodes()[index];
        let network = Arc::new(Network { world: world.clone(), node: index });
        let outside = Outside {
            store: Arc::clone(&node.disk) as _,
            members: Arc::clone(&network) as _,
            tunnel: Box::new(PeerPaths { network, caches: Arc::clone(&self.reachable) }),
            dialer: Box::new(ServerPath {
                server: Arc::clone(&self.server),
                world: world.clone(),
                node: index,
            }),
            purges: Arc::default(),
            clock: CLOCK,
        };
        let web = Web::new(node.content.clone(), outside, config);
        web.origins.set([(name, &**origin)].into_iter());
        if self.is_pooled {
            let prefix = fabric_web::name::prefix_of(&origin.identity(name)).unwrap();
            let owners = (0..world.nodes().len()).map(|owner| (id(owner), 1)).collect();
            node.content.routes().unwrap().set_pools([(prefix, owners)].into());
        }
        self.reachable.lock()[index] = Arc::downgrade(&web);
        // The read engine's lists stay, as they do with one drive.
        Process { _tasks: JoinSet::from_iter([Arc::clone(&web).watch_drives(1)]), web }
    }

    /// Gives a node a new HTTP cache, which has only the chunks on its disk.
    pub(super) fn restart(&self, node: usize) {
        self.restart_closed(node);
        self.cache(node).purges.open();
    }

    /// Like [`Self::restart`], but the node holds all requests back until its purge barrier is opened.
    pub(crate) fn restart_closed(&self, node: usize) {
        let Node { disk, content, .. } = &self.world.nodes()[node];
        disk.evict_memory();
        content.objects().forget_lists();
        self.processes.borrow_mut()[node] = self.start(node);
    }

    pub(crate) fn cache(&self, node: usize) -> Arc<Web> {
        Arc::clone(&self.processes.borrow()[node].web)
    }

    /// Returns the bytes that the server has sent, in copies of [`LARGE_FILE`].
    pub(super) fn origin_copies(&self) -> f64 {
        self.server.sent_bytes() as f64 / LENGTH as f64
    }

    /// Returns the number of chunks of bodies on a node's disk.
    pub(crate) fn chunks_on_disk(&self, node: usize) -> u64 {
        let names = self.world.nodes()[node].disk.names();
        names.iter().filter(|name| name.to_string().contains("/seg=")).count() as u64
    }

    /// Whether a note in the status of a node contains `text`.
    pub(super) fn has_note(&self, node: usize, text: &str) -> bool {
        self.cache(node).origins.notes().iter().any(|note| note.contains(text))
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.world.nodes().iter().for_each(|node| node.disk.clear());
    }
}
