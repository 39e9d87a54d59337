//! Other nodes and the directory. [`Channels`](crate::Channels) lists what this node answers.
//!
//! | module | contents |
//! |---|---|
//! | `republish` | publishes the disk again if the directory has lost this node's copies |
//! | `neighbours` | this node's requests to its peers and to the directory |
//! | `runs` | streams ranges of files and blocks to peers |
//! | `chunks` | single chunks, for peers that TCP does not reach |
//! | `purge_barrier` | holds requests back until the node has executed the purges that it missed |
//! | `wire` | the messages between nodes |

pub(crate) mod chunks;
pub(crate) mod neighbours;
pub(crate) mod purge_barrier;
pub(crate) mod republish;
pub(crate) mod runs;
pub(crate) mod wire;
