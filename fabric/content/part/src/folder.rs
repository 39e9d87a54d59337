//! Folders as origins, at this node or at another one.
//!
//! | module | contents |
//! |---|---|
//! | `files` | finds the origin of a file, and publishes this node's origins |
//! | `files::lookup` | finds the current version of a file, and decides when an older one may be served |
//! | `local` | a folder of this machine |
//! | `probe` | notices a folder that is missing |
//! | `remote` | a folder of other nodes |
//! | `origin` | the interface of both, and the names of their files |
//! | `descriptions` | the last known versions of other nodes' files, on this node's disk |
//! | `numbering` | version numbers for NDN |

pub(crate) mod descriptions;
pub(crate) mod files;
pub(crate) mod local;
pub(crate) mod numbering;
pub(crate) mod origin;
pub(crate) mod probe;
mod remote;
