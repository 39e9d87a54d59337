//! `[content]` and `[[origin]]`.

mod disk_policy;
mod node_names;
mod registries;
mod web;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use fabric_store::{DiskSettings, Settings};
use ipnet::IpNet;
use node_budget::{limit, machine};
use node_part::config::machine::on_drive;
use node_part::config::values::{
    absolute, disks, fleet, integer, listen, loopback, name, networks, size, tls,
};
use node_part::config::{Document, Reader};
use node_part::tls::Tls;

pub use disk_policy::DiskPolicy;
pub use registries::Registries;
pub use web::{Proxy, WebOrigin};

/// The least memory for chunks: readers need some of it for what they read next.
const LEAST_MEMORY: u64 = 64 << 20;
/// The default of `memory` on a small or unknown machine.
const SMALL_MEMORY: u64 = 256 << 20;
/// By default, a node accepts one connection for so many bytes of its memory limit.
const LIMIT_PER_CONNECTION: u64 = 512 << 10;
/// The least space on disk. Chunks leave the disk 64 MiB at a time.
const LEAST_CAPACITY: u64 = 1 << 30;
/// The least bandwidth limit, in bytes a second. Below it, a few chunks in a queue would exceed the timeouts of their readers.
const LEAST_BANDWIDTH: u64 = 1 << 20;

/// `[content]` with its origins.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Address of the HTTP server.
    pub listen: SocketAddr,
    /// Networks that may read.
    pub clients: Vec<IpNet>,
    /// Connections of clients at a time.
    pub max_connections: usize,
    /// Bytes of memory for chunks.
    pub memory: u64,
    /// The most bytes that the node may add to `memory` from the unused part of its memory limit. 0 if the key is set.
    pub max_growth: u64,
    /// The part of `memory` that the default of `buffers` follows. It lacks what a large machine adds to the default of `memory`.
    pub memory_for_buffers: u64,
    /// The drives for chunks.
    pub disks: Vec<DiskSettings>,
    /// TLS at `listen`.
    pub tls: Option<Tls>,
    /// Whether each request gets a line in the log.
    pub log_requests: bool,
    /// Whether clients may use HTTP/2.
    pub http2: bool,
    /// Bytes a second that this node sends to all other nodes, at most.
    pub peer_bandwidth: Option<u64>,
    /// Origins by their name.
    pub origins: BTreeMap<String, Place>,
    /// Origins that stand for many registries, by their name.
    pub registries: BTreeMap<String, Registries>,
    /// The policies of origins by their name, unless they are the default.
    pub policies: BTreeMap<String, DiskPolicy>,
}

/// Where the files of an origin are.
#[derive(Clone, Debug, PartialEq)]
pub enum Place {
    /// A folder of this machine.
    Folder(FolderOrigin),
    /// An HTTP server.
    Web(Box<WebOrigin>),
}

/// A folder, and the conditions under which other nodes may serve an old version of its files.
#[derive(Clone, Debug, PartialEq)]
pub struct FolderOrigin {
    /// The absolute path of the folder.
    pub path: PathBuf,
    /// How long other nodes may use the description of a file without a revalidation.
    pub remember: Duration,
    /// Whether other nodes may serve their cached files while the folder is unavailable.
    pub stale_if_error: bool,
}

impl FolderOrigin {
    /// Returns `None` without a valid `path`.
    fn read(table: &mut Reader<'_, '_>) -> Option<Self> {
        let path = absolute(table, "path")?;
        let remember = web::remember(table);
        let stale_if_error = table.boolean("stale_if_error").is_some_and(|allows| allows.value);
        // `WebOrigin` asks for both keys too, and the list of known keys must name them once.
        table.hide(&["remember_s", "stale_if_error"]);
        Some(Self { path, remember, stale_if_error })
    }
}

impl Place {
    /// Tries whether the folder of an origin can be served now.
    pub(crate) fn probe(&self) -> Result<(), String> {
        match self {
            Self::Folder(folder) => crate::folder::local::Folder::open(&folder.path).map(drop),
            Self::Web(_) => Ok(()),
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 9340)),
            clients: loopback(),
            max_connections: limit::get().map_or(u64::MAX, |bytes| bytes / LIMIT_PER_CONNECTION).min(4096)
                as usize,
            memory: SMALL_MEMORY,
            max_growth: 0,
            memory_for_buffers: SMALL_MEMORY,
            disks: Vec::new(),
            tls: None,
            log_requests: false,
            http2: true,
            peer_bandwidth: None,
            origins: BTreeMap::new(),
            registries: BTreeMap::new(),
            policies: BTreeMap::new(),
        }
    }
}

impl Config {
    /// Sets the default of `memory`. Without a memory limit, it follows the [`machine`]. Under a limit, it is a share that fits beside
    /// all other parts, and [grows](Self::max_growth) by the memory that they leave, up to half of the limit.
    fn set_default_memory(&mut self) {
        if let Some(limit) = limit::get() {
            self.memory = limit::capped(SMALL_MEMORY, if self.disks.is_empty() { 4 } else { 10 });
            let most = (limit / 2).min(machine::max_cache_bytes().unwrap_or(u64::MAX));
            self.max_growth = most.saturating_sub(self.memory);
        } else {
            self.memory = machine::cache_bytes().max(SMALL_MEMORY);
        }
        self.memory_for_buffers = self.memory.min(SMALL_MEMORY);
    }

    /// Returns the bytes that the node can keep.
    pub(crate) fn capacity(&self) -> u64 {
        if self.disks.is_empty() { self.memory } else { self.store().disk_capacity() }
    }

    pub(crate) fn store(&self) -> Settings {
        Settings { memory: self.memory, disks: self.disks.clone() }
    }

    /// Reads `[content]` and `[[origin]]`; `None` without `[content]`.
    pub fn read(document: &Document<'_>) -> Option<Self> {
        let origins = document.tables("origin", "[[origin]]");
        let Some(table) = document.table("content") else {
            if let Some(origin) = origins.first() {
                document.error(&origin.span, "[[origin]] serves nothing without [content]", "add [content]");
            }
            origins.into_iter().for_each(|table| _ = origin(table, document, &mut Self::default()));
            return None;
        };
        let mut config = Self::default();
        content(table, document, &mut config);
        origins.into_iter().for_each(|table| _ = origin(table, document, &mut config));
        Some(config)
    }
}

fn content(mut table: Reader<'_, '_>, document: &Document<'_>, config: &mut Config) {
    let place = listen(&mut table, &mut config.listen);
    if let Some(clients) = networks(&mut table, "clients") {
        config.clients = clients.value;
    }
    config.max_connections =
        integer(&mut table, "max_connections", 1..=1 << 20, config.max_connections as u64) as usize;
    let memory = size(&mut table, "memory", LEAST_MEMORY..=u64::MAX).map(|memory| memory.value.0);
    let keep_free_percent = table.integer("keep_free_percent", 1..=90).map(|percent| percent.value);
    for (path, capacity) in disks(&mut table, LEAST_CAPACITY, "/var/lib/smartswitch/content") {
        let disk = DiskSettings { path: path.clone(), capacity: capacity.0, keep_free_percent };
        config.disks.push(disk.clone());
        table.advise("capacity", move || on_drive(&path, move |_| disk.check_space()).flatten());
    }
    if let Some(memory) = memory {
        config.memory = memory;
        config.memory_for_buffers = memory;
    } else {
        config.set_default_memory();
    }
    config.http2 = table.boolean("http2").is_none_or(|offers| offers.value);
    config.log_requests = table.boolean("log_requests").is_some_and(|log| log.value);
    config.peer_bandwidth = bandwidth(&mut table, "peer_bandwidth");
    config.tls = tls(&mut table, "content.");
    let span = place.unwrap_or_else(|| table.span.clone());
    table.finish();
    document.listens("[content]", config.listen, &span);
}

fn bandwidth(table: &mut Reader<'_, '_>, key: &'static str) -> Option<u64> {
    size(table, key, LEAST_BANDWIDTH..=u64::MAX).map(|rate| rate.value.0)
}

fn origin(
    mut table: Reader<'_, '_>,
    document: &Document<'_>,
    Config { origins, registries, policies, clients, .. }: &mut Config,
) -> Option<()> {
    let name = name(&mut table);
    let name = table.required("name", "\"models\"", name);
    fleet(&mut table);
    let folder = FolderOrigin::read(&mut table);
    let policy = DiskPolicy::read(&mut table);
    let many = Registries::read(&mut table, document);
    let web = if table.has("registries") { None } else { WebOrigin::read(&mut table, document, clients) };
    let place = match (folder, web) {
        (Some(folder), None) => Some(Place::Folder(folder)),
        (None, Some(web)) => Some(Place::Web(Box::new(web))),
        (None, None) if table.has("path") || table.has("url") || table.has("registries") => None,
        _ => {
            let span = table.span.clone();
            table.error(&span, "an origin is a folder or an HTTP server", "give either `path` or `url`");
            None
        }
    };
    if let Some(place) = place.clone() {
        table.probe("path", move || place.probe());
    }
    table.finish_with(|table| {
        let name = name?;
        if origins.contains_key(&name.value) || registries.contains_key(&name.value) {
            let message = format!("there are two origins `{}`", name.value);
            table.error(&name.span, message, "give each a unique name");
        }
        if policy != DiskPolicy::default() {
            policies.insert(name.value.clone(), policy);
        }
        match many {
            Some(many) => _ = registries.insert(name.value, many),
            None => _ = origins.insert(name.value, place?),
        }
        Some(())
    })
}
