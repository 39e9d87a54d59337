//! Which member of a pool a key belongs to, as clients and proxies of memcached compute it.
//!
//! [`Ring::build`] takes the members and makes whatever table its distribution needs; [`Ring::locate`] answers
//! without allocation. Every answer of the distributions that others define equals theirs: the fixtures in
//! `tests/hashing_fixtures` were recorded from the proxies and libraries themselves.
//!
//! | distribution | as in | weights | when a member leaves |
//! |---|---|---|---|
//! | [`Ketama`](Distribution::Ketama) | twemproxy | points | its keys move, and a few more if weights differ |
//! | [`KetamaLibmemcached`](Distribution::KetamaLibmemcached) | libmemcached | points | the same |
//! | [`KetamaLibmemcachedUnweighted`](Distribution::KetamaLibmemcachedUnweighted) | libmemcached | none | its keys move |
//! | [`KetamaJava`](Distribution::KetamaJava) | xmemcached, spymemcached | points | its keys move |
//! | [`KetamaDalli`](Distribution::KetamaDalli) | dalli | points | its keys move, and a few more if weights differ |
//! | [`KetamaPhp`](Distribution::KetamaPhp) | PHP's `memcache` | points | its keys move |
//! | [`Modula`](Distribution::Modula) | twemproxy, libmemcached, gomemcache | repeated entries | nearly all keys move |
//! | [`ModulaPhp`](Distribution::ModulaPhp) | PHP's `memcache` | repeated entries | nearly all keys move |
//! | [`Rendezvous`](Distribution::Rendezvous) | Thaler & Ravishankar 1998 | exact | its keys move |
//! | [`RendezvousPymemcache`](Distribution::RendezvousPymemcache) | pymemcache | none | its keys move |
//! | [`Jump`](Distribution::Jump) | Lamping & Veach 2014 | repeated buckets | its keys move if it is the last |
//!
//! | module | what it is |
//! |---|---|
//! | `functions` | the hash functions |
//! | `part` | the part of a key that is hashed |
//! | `ring` | members, distributions, the ring |
//! | `points` | the points of ketama's relatives |
//! | `continuum` | the table that finds a point |
//! | `jump`, `rendezvous`, `pymemcache` | the others |

mod continuum;
mod functions;
mod jump;
mod part;
mod points;
mod pymemcache;
mod rendezvous;
mod ring;
#[cfg(test)]
mod tests;

pub use functions::KeyHash;
pub use part::HashedPart;
pub use ring::{
    Distribution, MAX_SHARES, Member, MemberIndex, Placement, Ring, RingError, RingTable, TableKind,
};
