//! Origins: where files really are.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::outside::OriginRead;
use fabric_content::read::{Frame, Frames, pipeline};
use fabric_content::{Object, OriginAt, OriginError};
use futures_util::future::BoxFuture;
use naming::component::ComponentType;
use naming::{Component, Name, NameError, NameRef};
use node_budget::Budget;
use percent_encoding::percent_decode;
use prost::Message as _;

use crate::peer::wire::{Failure, File, Thing};

/// A place with files. Paths are names below the name of the origin.
pub(crate) trait FileTree: Send + Sync {
    /// Describes a file, or lists a folder.
    fn find<'a>(&'a self, path: NameRef<'a>) -> BoxFuture<'a, Result<Thing, Failure>>;
    /// Describes a file if that needs no waiting.
    fn find_unchanged(&self, _path: NameRef<'_>) -> Option<File> {
        None
    }
    /// Reads a chunk of a version of a file.
    fn read<'a>(
        &'a self,
        path: NameRef<'a>,
        file: File,
        chunk: u64,
    ) -> BoxFuture<'a, Result<Bytes, OriginError>>;
    /// Where it is. One on a disk of this machine may be asked often, and needs no copies there.
    fn at(&self) -> OriginAt;
    /// Returns the round-trip time to it.
    fn round_trip(&self) -> Duration {
        Duration::ZERO
    }
}

/// A file at its origin, as the fabric reads it.
pub(crate) struct OriginFile {
    pub(crate) origin: Arc<dyn FileTree>,
    /// Below the name of the origin.
    pub(crate) path: Name,
    pub(crate) file: File,
    pub(crate) object: Object,
}

impl fabric_content::Origin for OriginFile {
    fn object(&self) -> &Object {
        &self.object
    }

    fn ticket(&self) -> Vec<u8> {
        self.file.encode_to_vec()
    }

    fn open(self: Arc<Self>, read: OriginRead, budget: &Budget) -> Box<dyn Frames> {
        pipeline(budget, read.range, read.stripe, self.origin.round_trip(), move |index| {
            let this = Arc::clone(&self);
            async move {
                let bytes = this.origin.read(this.path.as_name(), this.file, index).await?;
                Ok(Frame { start: index * CHUNK_LEN, bytes, digest: None })
            }
        })
    }

    fn at(&self) -> OriginAt {
        self.origin.at()
    }
}

/// Returns the object that is a version of the file `name`.
pub(crate) fn object(name: NameRef<'_>, file: File) -> Result<Object, NameError> {
    Ok(Object { name: name.numbered(ComponentType::VERSION, file.version)?, length: file.length })
}

/// Returns the name of what a path of a URL stands for.
pub(crate) fn name(path: &str) -> Result<Name, NameError> {
    let root = [Component::generic(b"files")].into_iter();
    let parts = path.as_bytes().split(|byte| *byte == b'/').filter(|part| !part.is_empty());
    if !path.contains('%') {
        return Name::of(root.chain(parts.map(Component::generic)));
    }
    let decoded: Vec<Cow<'_, [u8]>> = parts.map(|part| percent_decode(part).into()).collect();
    Name::of(root.chain(decoded.iter().map(|part| Component::generic(part))))
}
