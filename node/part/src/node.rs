//! The node's identity and its place for data: `[node]`.

mod auto_id;
mod shorten;

use std::path::PathBuf;
use std::time::Duration;

use naming::{NodeId, Rack};

use crate::config::{Document, Reader, machine, values};
use auto_id::IdSetting;
use shorten::{MAX_HOST_BYTES, shorten};

pub use auto_id::ID_FILE;

/// The least memory for buffers. It is enough to cache a few downloads at a time.
const MIN_BUFFERS: u64 = 32 << 20;
/// Maximum time for which a process drains: a day.
const MAX_DRAIN_S: u64 = 24 * 3600;

/// `[node]`, without the keys `address`, `mac` and `gateway`, which the packet path reads.
#[derive(Clone, Debug)]
pub struct Node {
    /// Name on pages and in messages.
    pub name: String,
    /// Id by which other nodes and their certificates know this one. It stays the same for as long as the node's data lives.
    pub id: NodeId,
    /// Whether the id comes from the data folder. Before [`Node::create_id`] has stored one, `id` is only a placeholder.
    pub has_auto_id: bool,
    /// The rack that the node is in. Copies are spread over racks.
    pub rack: Rack,
    /// Folder for data that outlives the process, if the configuration names one; see [`Node::data`].
    pub data: Option<PathBuf>,
    /// Bytes for the buffers of all parts, if the configuration has a limit.
    pub buffers: Option<u64>,
    /// How long downloads and uploads may go on once the node is told to stop.
    pub drain: Duration,
    /// How long they may go on in the old process after an upgrade.
    pub upgrade_drain: Duration,
}

impl Default for Node {
    fn default() -> Self {
        Self {
            name: "smartswitch".to_owned(),
            id: NodeId::FIRST,
            has_auto_id: false,
            rack: Rack::default(),
            data: None,
            buffers: None,
            drain: crate::GRACE,
            upgrade_drain: Duration::from_secs(3600),
        }
    }
}

impl Node {
    /// Reads `[node]`.
    pub fn read(document: &Document<'_>) -> Self {
        let default = Self::default();
        let Some(mut table) = document.table("node") else { return default };
        let name = values::name_with(&mut table, "`.`, `_`, `:` and `-`", MAX_HOST_BYTES)
            .map_or(default.name, |name| shorten(&name.value).unwrap_or(name.value));
        let id = table
            .parsed::<IdSetting>("id", "up to 16 hexadecimal digits in quotes, such as \"1\", or \"auto\"");
        let rack = table.rewritten::<Rack>("rack", "the name of a rack, such as \"row1/rack2\"", |text| {
            shorten(text).unwrap_or_else(|| text.to_owned())
        });
        let data = values::absolute(&mut table, "data");
        if let Some(data) = data.clone().filter(|_| document.has("directory")) {
            table.probe("data", move || machine::writable(&data.join("directory")));
        }
        let buffers = values::size(&mut table, "buffers", MIN_BUFFERS..=u64::MAX).map(|size| size.value.0);
        let mut seconds = |key, default: Duration| {
            Duration::from_secs(values::integer(&mut table, key, 0..=MAX_DRAIN_S, default.as_secs()))
        };
        let drain = seconds("drain_s", default.drain);
        let upgrade_drain = seconds("upgrade_drain_s", default.upgrade_drain);
        table.leave_to_others(&["address", "mac", "gateway", "vlan"]);
        let rack = rack.map_or(default.rack, |rack| rack.value);
        let node = Self { name, rack, data, buffers, drain, upgrade_drain, ..default };
        table.finish_with(|table| match id.map(|id| id.value) {
            None => node,
            Some(IdSetting::Fixed(id)) => Self { id, ..node },
            Some(IdSetting::Auto) => {
                Self { id: node.stored_id(table).unwrap_or_else(auto_id::random), has_auto_id: true, ..node }
            }
        })
    }

    fn stored_id(&self, table: &Reader<'_, '_>) -> Option<NodeId> {
        auto_id::load(&self.data()?).unwrap_or_else(|error| {
            table.probe("id", || Err::<(), _>(error));
            None
        })
    }

    /// Stores a random id if the node has `id = "auto"` and no id yet. From then on, [`Node::read`] returns that id.
    ///
    /// # Errors
    /// If the id can neither be read nor stored.
    pub fn create_id(self) -> Result<(), String> {
        if !self.has_auto_id {
            return Ok(());
        }
        auto_id::create(&self.data().ok_or("`id = \"auto\"` needs a folder; give `data` in [node]")?)
    }

    /// Returns the folder for data that outlives the process: the configured one, or the one that systemd gives a service,
    /// or the user's folder for data. `None` if there is none of these.
    pub fn data(&self) -> Option<PathBuf> {
        let place =
            |variable: &str| std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
        let below = |path: PathBuf| path.join("smartswitch");
        let system = || nix::unistd::geteuid().is_root().then(|| PathBuf::from("/var/lib/smartswitch"));
        let home = || place("HOME").map(|home| home.join(".local/share"));
        self.data
            .clone()
            .or_else(|| place("STATE_DIRECTORY"))
            .or_else(|| place("XDG_DATA_HOME").map(below))
            .or_else(system)
            .or_else(|| home().map(below))
    }
}
