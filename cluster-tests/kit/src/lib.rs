//! Tools that simulations share with the tests of racks. They have no I/O and no dependencies.
//!
//! | module | contents |
//! |---|---|
//! | [`linearizability`] | the search for an order of concurrent operations that a model accepts |
//! | [`random`] | a small seeded generator |

pub mod linearizability;
pub mod random;
