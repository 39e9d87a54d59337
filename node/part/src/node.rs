//! The node's identity and its place for data: `[node]`.

use std::path::PathBuf;
use std::time::Duration;

use naming::{NodeId, Rack};

use crate::config::Document;
use crate::config::{machine, values};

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
        let name = values::name(&mut table).map_or(default.name, |name| name.value);
        let id = table.parsed::<NodeId>("id", "up to 16 hexadecimal digits in quotes, such as \"1\"");
        let rack = table.parsed::<Rack>("rack", "the name of a rack, such as \"row1/rack2\"");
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
        table.finish();
        let id = id.map_or(default.id, |id| id.value);
        let rack = rack.map_or(default.rack, |rack| rack.value);
        Self { name, id, rack, data, buffers, drain, upgrade_drain }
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
