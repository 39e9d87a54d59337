//! The state of a node as JSON, for `/api/status`, the admin page, `smartswitch top` and scripts.

use serde::Serialize;
use serde_json::{Map, Value};

use crate::right::Right;

/// The node's state. Each part sets keys of its own. Counters count from the node's start; readers that show rates take
/// differences.
#[derive(Clone, Debug, Serialize)]
pub struct Status {
    right: Right,
    #[serde(flatten)]
    keys: Map<String, Value>,
}

impl Status {
    /// Returns an empty status for a client with this right.
    pub fn new(right: Right) -> Self {
        Self { right, keys: Map::new() }
    }

    /// Returns the client's right, with which a part redacts its keys, paths and records.
    pub fn right(&self) -> Right {
        self.right
    }

    /// Sets `key`, which no other part uses.
    pub fn set(&mut self, key: &str, value: &impl Serialize) {
        // Only maps with keys that are not text cannot be JSON; no status has such.
        let value = serde_json::to_value(value).unwrap_or_default();
        let before = self.keys.insert(key.to_owned(), value);
        debug_assert!(before.is_none(), "two parts set `{key}` in the status");
    }
}
