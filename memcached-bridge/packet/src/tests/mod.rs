//! The function under a worker over memory: frames in, frames out.

mod embedded;
mod emptying;
mod gathering;
mod hairpins;
mod hits;
mod in_kernel;
mod late;
mod marker;
mod pieces;
mod redirects;
mod reloads;
mod rig;
mod sampling;
mod several_pools;
mod top;
mod writes;
