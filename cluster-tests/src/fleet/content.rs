//! Nodes with content.

use serde_json::Value;

use super::{Fleet, address, id};

impl Fleet {
    /// Lets a node serve content, with these sections `[[origin]]`. It reads them when it starts.
    pub fn add_content(&self, node: u64, origins: &str) {
        let disk = self.data(node).join("content");
        let content = format!(
            "[content]\nlisten = \"{}:9340\"\nclients = [\"10.64.0.0/24\"]\nmemory = \"64MiB\"\ndisk = {disk:?}\n\
             capacity = \"1GiB\"\n{origins}",
            address(node),
        );
        self.add_sections(node, &content);
    }

    /// The URL of a file at a node: `models/a.bin` is the file `a.bin` of the origin `models`.
    pub fn url(&self, node: u64, path: &str) -> String {
        format!("http://{}:9340/{path}", address(node))
    }

    /// Waits until each of `nodes` has so many disk `pools`, with all of them as owners.
    pub fn wait_owners(&self, nodes: &[u64], pools: usize) {
        for node in nodes {
            self.wait("the owners of the pooled disks", |fleet| {
                let status = fleet.admin(*node).status().ok()?;
                let complete = status["content"]["disk_pools"]
                    .as_array()?
                    .iter()
                    .filter(|pool| pool["nodes"] == nodes.len());
                (complete.count() == pools).then_some(())
            });
        }
    }

    /// Waits until the directory knows that `node` has all of a file on its disk. Asks the node `asked`.
    pub fn wait_copy(&self, asked: u64, node: u64, path: &str) {
        self.wait("copies in the directory", |fleet| {
            let found = fleet.admin(asked).get(&format!("/api/content/where?name=/files/{path}")).ok()?;
            let found: Value = serde_json::from_str(&found).ok()?;
            (found["copies"][id(node)] == found["chunks"]).then_some(())
        });
    }
}
