//! The proxy over memory: embedded servers behind it, no sockets, no clock.

mod cached;
mod copies;
mod decider;
mod dump;
mod emptying;
mod failing;
mod failover;
mod fastest;
mod flow;
mod handover;
mod limits;
mod lookahead;
mod many_keys;
mod marker;
mod misses;
mod newer;
mod order;
mod overlap;
mod refills;
mod replies;
pub(super) mod rig;
mod routes;
mod sasl;
mod shadow;
mod text;
mod traces;
mod warming;
