//! Gives back the recache tokens that the node's own reads have won by accident. A token is the right to renew a stale item.
//!
//! memcached tells the first `mg` of a stale item to renew it (`W`), and the others to wait (`Z`). The node's reads cannot opt out, and
//! the node renews nothing. So it passes the token on, without changing the item's CAS value:
//!
//! 1. It marks the item stale again, and names the CAS value that the item keeps (`md KEY I C7 E7`).
//! 2. Older servers, such as memcached 1.6.18, refuse the flag `E`. The node then keeps the token, and turns the next `Z` for the key into `W`.
//! 3. If no client reads the key within [`MAX_HELD`], the clients that renew it may be using another node. The node then marks the item
//!    stale without `E`. This is the only step that changes the CAS value. Without it, the item would stay stale until it expires.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::reply::MetaGetReply;
use memcached_bridge::protocol::{Head, Protocol, Verb, ascii, render};
use parking_lot::Mutex;

use crate::in_flight::{InFlight, Owner};
use crate::servers::backend::BackendId;
use crate::servers::{PoolLane, Servers};

/// How long the node keeps a recache token (`W`) that its own read has won, to pass it to the next client that reads the key.
pub(crate) const MAX_HELD: Duration = Duration::from_secs(10);
/// Maximum number of recache tokens (`W`) that the node keeps for a pool. Further ones are given back at once, by marking the item stale
/// again, which changes its CAS value.
const MAX_TOKENS: usize = 4096;

/// The recache tokens (`W`) that the node's own reads have won and could not give back. Each goes to the next client that reads its key. All
/// threads of a pool share them.
#[derive(Debug, Default)]
pub(crate) struct Tokens {
    by_key: Mutex<BTreeMap<Vec<u8>, Token>>,
    /// Whether `by_key` is not empty. Most replies check only this, and so need no lock.
    has_any: AtomicBool,
}

#[derive(Clone, Copy, Debug)]
struct Token {
    cas: u64,
    until: Nanos,
}

impl Tokens {
    fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    fn change<R>(&self, change: impl FnOnce(&mut BTreeMap<Vec<u8>, Token>) -> R) -> R {
        let mut by_key = self.by_key.lock();
        let result = change(&mut by_key);
        self.has_any.store(!by_key.is_empty(), Ordering::Relaxed);
        result
    }
}

/// If the node's own read of `key` has won the recache token (`W`), marks the item stale again, so that a client can win the token.
pub(crate) fn give_back(servers: &mut Servers, pool: usize, key: &[u8], reply: MetaGetReply<'_>) {
    let MetaGetReply::Hit { stale: true, won, cas, .. } = reply else { return };
    if won {
        servers.pools[pool].counters.tokens_given_back += 1;
        return mark_stale(servers, pool, key, cas, true);
    }
    // The node may already hold this item's token. Update the CAS value stored with it, which an `ms` with `I` may have changed.
    servers.pools[pool].shared.tokens().change(|by_key| by_key.get_mut(key).map(|token| token.cas = cas));
}

/// Gives back the recache tokens that the node has held for `MAX_HELD` without a client reading their keys, by marking the items stale again.
pub(crate) fn give_back_unclaimed(servers: &mut Servers, pool: usize) {
    let (now, tokens) = (servers.now, servers.pools[pool].shared.tokens());
    if !tokens.has_any() {
        return;
    }
    let due: Vec<_> = tokens.change(|by_key| by_key.extract_if(.., |_, token| token.until <= now).collect());
    for (key, token) in due {
        mark_stale(servers, pool, &key, token.cas, false);
    }
}

/// Handles the `reply` to `front`, the `md` that gives a recache token back. If the server refused it, keeps the token for the next client
/// that reads the key.
pub(crate) fn keep_if_refused(servers: &mut Servers, id: BackendId, front: &InFlight, reply: &[u8]) {
    if !reply.starts_with(b"CLIENT_ERROR") {
        return;
    }
    let Some((pool, key, Some(cas))) = request_of(servers, id, front) else { return };
    let token = Token { cas, until: servers.now + MAX_HELD };
    let is_kept = servers.pools[pool].shared.tokens().change(|by_key| {
        let has_room = by_key.len() < MAX_TOKENS;
        if has_room {
            by_key.insert(key.clone(), token);
        }
        has_room
    });
    if !is_kept {
        mark_stale(servers, pool, &key, cas, false);
    }
}

/// Passes a recache token that the node holds to a client: returns the start of the reply to the client's `mg`, with `W` in place of `Z`.
/// Returns `None` if the reply stays unchanged.
pub(crate) fn hand_over(servers: &Servers, id: BackendId, front: &InFlight, reply: &[u8]) -> Option<Vec<u8>> {
    let tokens = servers.pools[usize::from(servers.backends.get(id)?.server.pool)].shared.tokens();
    if !tokens.has_any() {
        return None;
    }
    let line = ascii::line_of(reply);
    let words = || line.split(|byte| *byte == b' ');
    if !words().any(|word| word == b"X") {
        return None;
    }
    let (_, key, _) = request_of(servers, id, front)?;
    // Drop the node's token in any case. If the reply has `W` and no `Z`, the server has issued a new token, and the reply stays unchanged.
    tokens.change(|by_key| by_key.remove(&key)).filter(|_| words().any(|word| word == b"Z"))?;
    let words: Vec<&[u8]> = words().filter(|word| *word != b"Z").chain([&b"W"[..]]).collect();
    Some([&words.join(&b' '), &reply[line.len()..]].concat())
}

/// Returns the pool, the key and the CAS argument of `front`, the oldest request of a connection.
fn request_of(servers: &Servers, id: BackendId, front: &InFlight) -> Option<(usize, Vec<u8>, Option<u64>)> {
    let backend = servers.backends.get(id)?;
    let Head::Complete { request, .. } = Protocol::Text.parse_head(backend.outgoing.range(0, front.end)?)
    else {
        return None;
    };
    Some((usize::from(backend.server.pool), request.key()?.to_vec(), request.cas))
}

/// Marks the item with this CAS value stale again, so that its next reader wins the recache token. No cache has to be invalidated, because
/// stale items are never cached.
fn mark_stale(servers: &mut Servers, pool: usize, key: &[u8], cas: u64, keeps_cas: bool) {
    let Ok(backend) = servers.connection_for(PoolLane { pool: pool as u16, lane: 0 }, key, Protocol::Text)
    else {
        return;
    };
    let owner = if keeps_cas { Owner::Token } else { Owner::Nobody };
    let in_flight = InFlight::new(owner, Verb::MetaDelete, Shape::Meta, servers.now);
    servers.send(backend, in_flight, |out| render::mark_stale(out, key, cas, keeps_cas));
}
