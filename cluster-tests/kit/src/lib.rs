//! Tools that simulations share with the tests of racks. They have no I/O and no dependencies.
//!
//! | module | contents |
//! |---|---|
//! | [`copies`] | the history of the directory's clients, and the model that checks it |
//! | [`linearizability`] | the search for an order of concurrent operations that a model accepts |
//! | [`random`] | a small seeded generator |

pub mod copies;
pub mod linearizability;
pub mod random;
