//! Recache tokens that a fill has won.
//!
//! Of the readers of a stale item (`md ... I`) memcached tells one that it should make the item anew, and the others that somebody
//! does. A fill reads like any of them and cannot ask not to be told; but it makes nothing anew. So the token goes back:
//! the item is marked stale once more, and the next client that asks is told. Between the two it is a loser like others.

use memcached_bridge::hot::Fill;
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::reply::MetaGetReply;
use memcached_bridge::protocol::{Verb, render};

use crate::in_flight::{InFlight, Owner, Writes};
use crate::servers::Servers;
use crate::servers::backend::BackendId;

/// Gives back what `fill` has won by its reply, over the connection that it came by.
pub(crate) fn give_token_back(servers: &mut Servers, id: BackendId, fill: &Fill, reply: MetaGetReply<'_>) {
    let MetaGetReply::Hit { won: true, cas, .. } = reply else { return };
    let Some(to) = servers.backends.get_mut(id) else { return };
    let pool = usize::from(to.server.pool);
    // It changes the CAS: a write like any other.
    if servers.begin_numbered_write(pool, servers.writes, fill.hash).is_err() {
        return;
    }
    servers.pools[pool].shared.coherence().recall(fill.hash, servers.now);
    let writes = Writes { first: servers.writes, count: 1, hash: Some(fill.hash) };
    servers.writes += 1;
    let Some(to) = servers.backends.get_mut(id) else { return };
    render::mark_stale(to.outgoing.tail(), &fill.key, cas);
    let mut in_flight = InFlight::new(Owner::Nobody, Verb::MetaDelete, Shape::Meta, servers.now);
    in_flight.writes = Some(writes);
    servers.post(id, in_flight);
    servers.pools[pool].counters.tokens_given_back += 1;
}
