//! The HTTP server for clients.
//!
//! | module | contents |
//! |---|---|
//! | `listeners` | the addresses for clients |
//! | `connect` | clients that begin with `CONNECT`, and go on with plain HTTP |
//! | `intercept` | requests that clients have sent to an origin's own server |
//! | `frontend` | passes each request to a folder or to the HTTP cache |
//! | `pipelining` | how long a response may wait behind earlier ones |
//! | `stop` | serves new clients while the node finishes its downloads |

mod connect;
pub(crate) mod frontend;
pub(crate) mod intercept;
pub(crate) mod listeners;
mod pipelining;
mod stop;
