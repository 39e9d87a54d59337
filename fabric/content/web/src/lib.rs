//! Rules of the relay for HTTP origins, without I/O.
//!
//! The relay passes each request and each reply on as it came. Only the body of a `GET` may come from the fabric instead of the origin:
//!
//! ```text
//!  GET ─► is there a record of this URL, and a copy of its body?
//!           no  ─► the origin's reply; its body is kept while it passes, if it has a certain name
//!           yes ─► the origin is asked by a conditional request, with the client's own credentials
//!                    the same body ─► the copy
//!                    anything else ─► the origin's reply
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`place`] | the address of a server, and URLs there |
//! | [`rules`] | the needs of an origin's clients, and those of the known kinds |
//! | [`fields`] | header fields: which of them pass, and which the node adds |
//! | [`links`] | points the links in replies at the node |
//! | [`name`] | the names of URLs and digests in the fabric |
//! | [`body`] | which body a reply has |
//! | [`sha256`] | digests of bodies, and their check |
//! | [`record`] | the stored description of a URL, and whether a reply permits its copy |

pub mod body;
pub mod fields;
pub mod links;
pub mod name;
pub mod place;
pub mod record;
pub mod rules;
pub mod sha256;
pub mod vendor;

pub use body::{Body, Part};
pub use place::Place;
pub use record::Record;
pub use rules::Rules;
pub use sha256::Sha256;
