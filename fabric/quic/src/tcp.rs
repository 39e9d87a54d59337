//! Bulk replies over TLS on TCP, with the certificates and the port number of QUIC.
//!
//! QUIC costs twice the CPU time for each byte, and all of it on the endpoint's one thread. A TCP connection is encrypted and read by
//! the task that needs the bytes, on any thread.
//!
//! A connection carries one request and its reply at a time, and then returns to a pool. So there is no multiplexer: the kernel does the
//! flow control, a slow reader delays nobody else, and closing the connection cancels a reply at once.
//!
//! TCP connections belong to the QUIC connection with their peer, and end with it. So QUIC alone decides whether a peer is alive and
//! trusted. A request that gets no reply over TCP is sent again over QUIC, which also tells the reason for a refusal. Only
//! an upgrade lets the replies that are under way outlast their QUIC connection.
//!
//! | module | contents |
//! |---|---|
//! | [`wire`] | the bytes on a connection; no I/O |
//! | `socket` | socket options, and the TLS stream |
//! | `pool`, `dial` | the connections to a peer, and the fallback to QUIC |
//! | `reply` | receives a reply |
//! | `server`, `sender` | accepts connections, and sends replies |

mod dial;
pub(crate) mod pool;
pub(crate) mod reply;
pub(crate) mod sender;
pub(crate) mod server;
mod socket;
pub mod wire;
