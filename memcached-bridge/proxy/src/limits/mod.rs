//! What clients of a pool may do: requests per second, sizes and lives of items, and how long they may take.
//!
//! A request beyond a limit is refused in its turn, so that its client can go on at once with what it does on a miss. Slowing
//! the client down instead would run into its deadline, and clients give a server up that misses deadlines.
//!
//! | module | what it is |
//! |---|---|
//! | `ttl` | requests with a shorter life for their item |
//! | `progress` | who stands still |

mod progress;
mod ttl;

use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::{Request, Verb};
use node_part::limits::{Rate, TokenBucket};

use crate::MAX_STALL;
use crate::clients::client::Client;
use crate::failure::Failure;
use crate::servers::Servers;

pub use crate::clients::misses::MissOnError;
pub use progress::{ENOUGH_BYTES, FIRST_REQUEST, Progress};
pub use ttl::MaxTtl;

/// The limits of a pool. None unless told.
#[derive(Clone, Copy, Debug)]
pub struct ClientLimits {
    /// Requests of all clients together.
    pub rate: Option<Rate>,
    /// The largest value in bytes.
    pub max_value: Option<usize>,
    /// The longest life of an item; what is to live longer lives as long.
    pub max_ttl: Option<MaxTtl>,
    /// How long a client may leave a request unfinished or a reply unread.
    pub stall: Duration,
    /// The reads that get a miss instead of an error when they fail.
    pub miss_on_error: MissOnError,
    /// The Unix time in seconds when [`Nanos`] was 0; what expires at a point in time is measured by it.
    pub unix_at_zero: u64,
}

impl Default for ClientLimits {
    fn default() -> Self {
        let miss_on_error = MissOnError::default();
        Self { rate: None, max_value: None, max_ttl: None, stall: MAX_STALL, miss_on_error, unix_at_zero: 0 }
    }
}

impl ClientLimits {
    pub(crate) fn unix(&self, now: Nanos) -> u64 {
        self.unix_at_zero + now.0 / 1_000_000_000
    }
}

impl Client {
    /// Why the request that stands at the front of the client's input is not carried out, if it is beyond a limit. Asked
    /// again for the same request, it says the same and counts it once.
    pub(crate) fn check_limits(
        &mut self,
        servers: &mut Servers,
        request: &Request<'_>,
        value_len: usize,
    ) -> Option<Failure> {
        let is_counted = std::mem::replace(&mut self.is_counted, true);
        let (frontend, counters) = (&self.frontend, &mut servers.pools[usize::from(self.pool)].counters);
        if frontend.limits.max_value.is_some_and(|most| value_len > most) {
            counters.refused_too_large += u64::from(!is_counted);
            return Some(Failure::TooLarge);
        }
        if is_counted || self.bucket.is_none() && frontend.bucket.is_none() {
            return None;
        }
        let tokens = tokens(request);
        let lets_pass = |bucket: Option<&TokenBucket>| {
            tokens == 0 || bucket.is_none_or(|bucket| bucket.take(tokens, servers.now.0))
        };
        if !lets_pass(self.bucket.as_deref()) {
            counters.refused_client_rate += 1;
            return Some(Failure::ClientRate);
        }
        if !lets_pass(frontend.bucket.as_ref()) {
            counters.refused_pool_rate += 1;
            return Some(Failure::PoolRate);
        }
        None
    }

    /// The head of `request` with a shorter life for its item, if it asks for a longer one than the pool allows.
    pub(crate) fn lower_ttl(&self, now: Nanos, request: &Request<'_>, head: &[u8]) -> Option<Vec<u8>> {
        let limits = &self.frontend.limits;
        limits.max_ttl?.lower(request, head, limits.unix(now))
    }
}

/// What a request costs: one for each key. What the node answers itself is free, so that a client finds its place again.
fn tokens(request: &Request<'_>) -> u32 {
    match request.verb {
        Verb::Version | Verb::Noop | Verb::Quit | Verb::Sasl => 0,
        _ => request.keys().count().max(1) as u32,
    }
}
