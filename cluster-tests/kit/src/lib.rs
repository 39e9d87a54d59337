//! Tools that tests and simulations of other crates share with the tests of racks. They need no root and start no program.
//!
//! | module | contents |
//! |---|---|
//! | [`copies`] | the history of the directory's clients, and the model that checks it |
//! | [`linearizability`] | the search for an order of concurrent operations that a model accepts |
//! | [`ports`] | free ports of the loopback interface |
//! | [`random`] | a small seeded generator |
//! | [`size`] | the short and the full size of a test |
//! | `streams` | random memcached commands, and the comparison of two servers' replies (feature `streams`) |

pub mod copies;
pub mod linearizability;
pub mod ports;
pub mod random;
pub mod size;
#[cfg(feature = "streams")]
pub mod streams;
