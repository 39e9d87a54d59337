//! Opens the blocks that releases up to 0.4.0 have cached. Their version was only the generation stamp.
//!
//! A migration at the start would need a DataNode's checksum for each block. So the node looks for one when it first learns a block's digest.

use hdfs_bridge::proto::Block;
use md5::{Digest as _, Md5};
use naming::space::Version;

use crate::HdfsPart;
use crate::reading::Loaded;

/// Returns the version that those releases gave a block. Peers may have other bytes under it.
pub(crate) fn version(block: &Block) -> Version {
    Version(block.generation)
}

/// Whether all of a block is cached under that version, and has this digest.
pub(super) async fn is_cached(part: &HdfsPart, block: &Block, digest: &[u8]) -> bool {
    let Some(object) = part.object(block, version(block)) else { return false };
    let mut cached = Md5::new();
    let mut position = 0;
    while position < object.length {
        let fragment = part.content.objects().find(&object, position).await;
        let loaded = fragment.and_then(|fragment| Loaded::of(fragment, object.length));
        let Some(loaded) = loaded.filter(|loaded| loaded.start == position) else { return false };
        cached.update(&loaded.checksums.values);
        position = loaded.range().end;
    }
    cached.finalize()[..] == *digest
}
