//! The last known version of each file of another node's folder. It is on this node's disk, so that the node can serve its copy after
//! a restart while the other node is unreachable, if the folder has `stale_if_error`.
//! The identities of other nodes' HTTP origins are kept in the same way.
//!
//! A description is the last part of a chunk's name: `/files/ORIGIN/PATH/32=described/DESCRIPTION`.

use std::sync::Arc;

use fabric_content::{Store, chunk};
use fabric_store::{Chunk, Keep};
use naming::component::ComponentType;
use naming::{Component, Name, NameRef};
use prost::Message;

#[derive(Clone)]
pub(crate) struct Descriptions(pub(crate) Arc<dyn Store>);

impl Descriptions {
    /// Replaces the description of a file. `None`: the file is gone.
    pub(crate) async fn keep<T: Message>(&self, name: NameRef<'_>, file: Option<T>) {
        let Some(prefix) = prefix(name) else { return };
        let new = file.and_then(|file| chunk_name(name, &file));
        for old in self.0.list(prefix.as_name(), usize::MAX).await.unwrap_or_default() {
            if Some(&old.name) != new.as_ref() {
                self.0.remove(old.name.as_name());
            }
        }
        if let Some(new) = new {
            self.0.put(new, Chunk::of(chunk::empty(0).freeze()), Keep::Disk);
        }
    }

    /// Returns a number that grows as the disk turns over.
    pub(crate) fn epoch(&self) -> u64 {
        self.0.epoch()
    }

    /// Writes an unchanged description again if it has left the disk. Once in each [epoch](Self::epoch) is enough.
    pub(crate) fn restore(&self, name: NameRef<'_>, file: &impl Message) {
        if let Some(name) = chunk_name(name, file) {
            self.0.restore(&name, Chunk::of(chunk::empty(0).freeze()));
        }
    }

    /// Counts a use of a description that has no chunks below its name, and that the store would therefore not keep.
    pub(crate) fn make_hot(&self, name: NameRef<'_>, file: &impl Message) {
        if let Some(name) = chunk_name(name, file) {
            self.0.make_hot(name.as_name());
        }
    }

    pub(crate) async fn find<T: Message + Default>(&self, name: NameRef<'_>) -> Option<T> {
        let stored = self.0.list(prefix(name)?.as_name(), 1).await?.pop()?;
        T::decode(stored.name.as_name().components().last()?.value()).ok()
    }
}

fn chunk_name(name: NameRef<'_>, file: &impl Message) -> Option<Name> {
    prefix(name)?.as_name().child(Component::generic(&file.encode_to_vec())).ok()
}

fn prefix(name: NameRef<'_>) -> Option<Name> {
    name.child(Component::typed(ComponentType::KEYWORD, b"described").ok()?).ok()
}
