//! The configurable limits for a pool's clients: request rate, value size, TTL, and stall timeout.
//!
//! A request over a limit is refused at once, so its client can fall back as it does after a miss. Delaying the request instead would hit
//! the client's timeout, and many clients then mark the server as dead.
//!
//! | module | what it is |
//! |---|---|
//! | `ttl` | clamps the TTLs in requests |
//! | `progress` | detects stalled clients |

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

/// The limits for the clients of a pool or route. By default, only the stall timeout applies.
#[derive(Clone, Copy, Debug)]
pub struct ClientLimits {
    /// The maximum request rate of all clients together.
    pub rate: Option<Rate>,
    /// The maximum size of a value, in bytes.
    pub max_value: Option<usize>,
    /// The maximum TTL. A request with a longer TTL, or with none, gets this one.
    pub max_ttl: Option<MaxTtl>,
    /// How long a client may leave a request unfinished or a reply unread.
    pub stall: Duration,
    /// Which kinds of reads get a miss instead of an error when they fail.
    pub miss_on_error: MissOnError,
    /// The Unix time in seconds at which the proxy's clock ([`Nanos`]) was 0. It is needed to compare absolute expiry times with `max_ttl`.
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
    /// Returns the error for the client's current request if it exceeds a size or rate limit. A request that had to wait and is parsed again
    /// counts against the rate limits only once.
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

    /// Returns `head`, the request's command line or binary header, with its TTL clamped to `max_ttl`. Returns `None` if no change is needed.
    pub(crate) fn lower_ttl(&self, now: Nanos, request: &Request<'_>, head: &[u8]) -> Option<Vec<u8>> {
        let limits = &self.frontend.limits;
        limits.max_ttl?.lower(request, head, limits.unix(now))
    }
}

/// Returns the rate limit tokens that a request costs: one for each key. Requests such as `version` are free and so never refused, because
/// clients use them to find the end of a pipeline's replies.
fn tokens(request: &Request<'_>) -> u32 {
    match request.verb {
        Verb::Version | Verb::Noop | Verb::Quit | Verb::Sasl => 0,
        _ => request.keys().count().max(1) as u32,
    }
}
