//! Origins: where files really are.

mod folder;
mod http;
mod numbering;
mod remote;

use std::sync::Arc;

use bytes::Bytes;
use fabric_content::{Object, OriginAt, OriginError, OriginObject};
use fabric_store::Keep;
use futures_util::future::BoxFuture;
use naming::component::ComponentType;
use naming::{Digest, Name, NameError, NameRef, NodeId};

use crate::config::Place;
use crate::wire::{Failure, File, Thing};

pub(crate) use http::describe;
pub(crate) use numbering::{NUMBER_BITS, Numbering};
pub(crate) use remote::Remote;

/// A place with files. Paths are names below the name of the origin.
pub(crate) trait Origin: Send + Sync {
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
}

/// Opens an origin of this node.
pub(crate) fn open(place: &Place) -> Result<Arc<dyn Origin>, String> {
    Ok(match place {
        Place::Folder(path) => Arc::new(folder::Folder::new(path)),
        Place::Web(web) => Arc::new(http::Server::new(web.url.clone(), &web.proxy)?),
    })
}

/// Tries whether the folder of an origin can be served now.
pub(crate) fn probe(place: &Place) -> Result<(), String> {
    match place {
        Place::Folder(path) => folder::Folder::open(path).map(drop),
        Place::Web(_) => Ok(()),
    }
}

/// Returns the identity of an origin. Two nodes with the same URL have the same origin, two nodes with a folder have different
/// ones.
pub(crate) fn identity(name: &str, place: &Place, node: NodeId) -> Digest {
    match place {
        Place::Folder(path) => Digest::of(format!("folder {node} {}", path.display()).as_bytes()),
        Place::Web(web) => web.identity(name),
    }
}

/// A file at its origin, as the fabric reads it.
pub(crate) struct OriginFile {
    pub(crate) origin: Arc<dyn Origin>,
    /// Below the name of the origin.
    pub(crate) path: Name,
    pub(crate) file: File,
}

impl OriginObject for OriginFile {
    fn read(&self, index: u64) -> BoxFuture<'_, Result<Bytes, OriginError>> {
        self.origin.read(self.path.as_name(), self.file, index)
    }

    fn keep(&self) -> Keep {
        if self.at() == OriginAt::ThisNode { Keep::Memory } else { Keep::Disk }
    }

    fn length(&self) -> u64 {
        self.file.length
    }

    fn at(&self) -> OriginAt {
        self.origin.at()
    }
}

/// Returns the object that is a version of the file `name`.
pub(crate) fn object(name: NameRef<'_>, file: File) -> Result<Object, NameError> {
    Ok(Object { name: name.numbered(ComponentType::VERSION, file.version)?, length: file.length })
}
