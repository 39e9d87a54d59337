//! The client of an HTTP origin.
//!
//! | module | contents |
//! |---|---|
//! | `exchange`, `redirect` | one request with the origin's rules: redirects, digests and links |
//! | `login` | the node's own tokens for a registry |
//! | `refreshes` | the queue of background revalidations |
//! | `health`, `recent` | the circuit breaker for requests, and recent problems for `smartswitch status` |
//! | `hang` | notices an origin that answers no request |
//! | `loops` | finds origins whose `url` leads back to a node |
//! | `outage` | tells a lasting failure from a single error |
//! | `breaker` | the circuit breaker for connections to a registry |
//! | `client` | sends one request, and notes rate limits |
//! | `connections`, `connector`, `dial`, `trust` | connections, also through a proxy, and their certificates |

mod breaker;
pub(crate) mod client;
pub(crate) mod connections;
pub(crate) mod connector;
mod dial;
pub(crate) mod exchange;
pub(super) mod hang;
pub(crate) mod health;
pub(crate) mod login;
pub(crate) mod loops;
pub(crate) mod outage;
pub(crate) mod recent;
mod redirect;
pub(crate) mod refreshes;
pub(crate) mod trust;
