//! The protocols that nodes of earlier releases speak.
//!
//! | module | contents | for versions |
//! |---|---|---|
//! | `chunks` | requests for single chunks. A peer that TCP does not reach gets them too | up to 0.3.0 |
//! | `fetchers` | claims of nodes that know no distribution trees | 0.2.0 |
//! | `http_files` | an HTTP origin as a place with files | 0.1.0, and 0.2.0 for NDN |

pub(crate) mod chunks;
pub(crate) mod fetchers;
pub(crate) mod http_files;
