//! The built-in memcached server, without I/O: bytes and the time come in, bytes and jobs for a disk go out.
//!
//! | module | what it is |
//! |---|---|
//! | [`session`] | one client's requests in all protocols, and their replies |
//! | [`store`] | the items, in memory and on disk |

pub mod session;
pub mod store;
