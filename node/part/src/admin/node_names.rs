//! Finds the node that an argument of a command stands for: an id, or a name as other commands print it.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use naming::NodeId;

use super::Admin;

/// The known nodes, each with its name if it has one.
pub struct NodeNames(Vec<(NodeId, Option<String>)>);

impl NodeNames {
    /// Asks a node for the names of all nodes.
    ///
    /// # Errors
    /// If the node does not answer.
    pub fn fetch(admin: &Admin) -> Result<Self, Box<dyn Error>> {
        let listed: BTreeMap<String, Option<String>> = admin.get("/api/fleet/names", &[])?;
        let mut names = Self(Vec::new());
        for (id, name) in listed {
            names.add(id.parse()?, name);
        }
        Ok(names)
    }

    /// Adds a node that the command knows from another source.
    pub fn add(&mut self, node: NodeId, name: Option<String>) {
        self.0.push((node, name));
    }

    /// Returns the node with this id or name. An unknown id is returned too, because only the command knows whether that is an error.
    ///
    /// A name such as `db1` is also a valid id, so both meanings are tried. An id with all 16 digits is never ambiguous.
    ///
    /// # Errors
    /// If no node has the name, or if the text fits several nodes.
    pub fn resolve(&self, text: &str) -> Result<NodeId, String> {
        // A node without a name is shown as `node 2a`.
        let text = text.trim_prefix("node ");
        let id = text.parse::<NodeId>().ok();
        let fits =
            |(node, name): &&(NodeId, Option<String>)| id == Some(*node) || name.as_deref() == Some(text);
        let candidates: BTreeSet<NodeId> = self.0.iter().filter(fits).map(|(node, _)| *node).collect();
        match (&Vec::from_iter(candidates)[..], id) {
            (_, Some(id)) if id.to_string() == text => Ok(id),
            (&[node], _) | (&[], Some(node)) => Ok(node),
            ([], None) => Err(format!(
                "no node has the id or name `{text}`; `smartswitch status --all` lists the nodes"
            )),
            (several, _) => {
                let ids: Vec<String> = several.iter().map(NodeId::to_string).collect();
                Err(format!("`{text}` matches several nodes; give one of these ids: {}", ids.join(", ")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_must_fit_exactly_one_node() {
        let mut names = NodeNames(Vec::new());
        let nodes =
            [(1, "web"), (1, "web"), (2, "db1"), (3, "twin"), (4, "twin"), (5, "1"), (6, "0000000000000002")];
        for (id, name) in nodes {
            names.add(NodeId::new(id).unwrap(), Some(name.to_owned()));
        }
        let resolve = |text| names.resolve(text).map(NodeId::get);
        for (text, id) in
            [("web", 1), ("db1", 2), ("3", 3), ("node 4", 4), ("0000000000000002", 2), ("77", 0x77)]
        {
            assert_eq!(resolve(text), Ok(id), "{text}");
        }
        for (text, end) in [
            ("twin", "0000000000000003, 0000000000000004"),
            ("1", "0000000000000001, 0000000000000005"),
            ("Web", "lists the nodes"),
            ("", "lists the nodes"),
        ] {
            assert!(resolve(text).unwrap_err().ends_with(end), "{text}");
        }
    }
}
