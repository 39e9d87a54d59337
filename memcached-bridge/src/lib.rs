//! The code that `memcached-proxy`, `memcached-packet` and `memcached-server` share: the protocols, where a key lives, and what may be cached.
//!
//! Sans-io throughout: bytes, packets and the time come in, bytes and packets go out. The same code serves DPDK packets,
//! kernel sockets and simulations. It is not a client library, and it opens no connections.
//!
//! | module | what it is |
//! |---|---|
//! | [`protocol`] | ASCII, meta, binary and UDP frames: one request model, and replies |
//! | [`hashing`] | from a key to a server, byte for byte as twemproxy and libmemcached do it |
//! | [`hot`] | on a worker: which keys are hot, and the table they are answered from |
//! | [`coherence`] | across workers: which cached values may still be answered |
//! | [`offers`] | replies that the kernel may send on TCP connections |
//! | [`cluster`] | the list of servers that managed services give out |
//! | [`login`] | user names and passwords of clients, and the node's own at servers |
//! | [`members`] | which servers of a pool are alive, and the ring over them |
//! | [`random`] | seeded random numbers |

mod blocks;
pub mod cluster;
pub mod coherence;
pub mod hashing;
pub mod hot;
pub mod login;
pub mod members;
pub mod offers;
pub mod protocol;
pub mod random;
