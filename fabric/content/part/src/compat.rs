//! The protocols and names of earlier releases.
//!
//! | module | contents | for versions |
//! |---|---|---|
//! | `chunks` | requests for single chunks. A peer that TCP does not reach gets them too | up to 0.3.0 |
//! | `http_files` | the version of an HTTP file, in stored objects and in NDN names | stored by 0.1.0; NDN names up to 0.2.0 |

pub(crate) mod chunks;
pub(crate) mod http_files;
