//! The layout of the name space.
//!
//! ```text
//! /hdfs/<cluster>/<block pool>/<block>/v=<version>/seg=<n>   chunk n of a finalized block, immutable
//! /node/<node id>/...                                       what a node itself answers
//! ```

use crate::component::{Component, ComponentType};
use crate::{Name, NameError, NodeId};

/// Which version of a thing: a digest of an HDFS block, say. What has one never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

fn generic<const N: usize>(parts: [&[u8]; N]) -> Result<Name, NameError> {
    Name::of(parts.map(Component::generic))
}

/// A chunk of a finalized HDFS block.
///
/// # Errors
/// If the parts are longer than a name may be.
pub fn hdfs_chunk(
    cluster: &str,
    block_pool: &str,
    block: u64,
    version: Version,
    chunk: u64,
) -> Result<Name, NameError> {
    let block = block.to_string();
    let name = generic([b"hdfs", cluster.as_bytes(), block_pool.as_bytes(), block.as_bytes()])?;
    let name = name.as_name().numbered(ComponentType::VERSION, version.0)?;
    name.as_name().numbered(ComponentType::SEGMENT, chunk)
}

/// The prefix of the names of all nodes.
pub fn nodes() -> Name {
    // The name is never too long.
    generic([b"node"]).unwrap_or_default()
}

/// What a node itself answers for.
pub fn node(id: NodeId) -> Name {
    // The name is never too long.
    generic([b"node", id.to_string().as_bytes()]).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout() {
        let chunk = hdfs_chunk("c1", "BP-1", 17, Version(1001), 3).unwrap();
        assert_eq!(chunk.to_string(), "/hdfs/c1/BP-1/17/v=1001/seg=3");
        let id = NodeId::new(1).unwrap();
        assert_eq!(node(id).to_string(), "/node/0000000000000001");
    }
}
