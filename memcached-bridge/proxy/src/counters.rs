//! The counters that each thread keeps for each pool.

use std::sync::atomic::{AtomicU64, Ordering};

use memcached_bridge::protocol::Verb;

fabric_dataplane::counters! {
    /// Counters of one pool in one thread. Names that begin with `cut_` count connections of clients that the node closed.
    pub struct ProxyCounters {
        /// Client connections accepted.
        clients_opened,
        /// Client connections closed.
        clients_closed,
        /// Requests as clients sent them, without `version`, `quit` and no-ops. A multi-key get counts once, for the pool of its last key.
        client_requests,
        /// Client requests that failed wholly or in part, even after any failover.
        client_failures,
        /// Keys that clients read, and that the hot-key cache did not answer.
        uncached_keys,
        /// Bytes received from clients.
        bytes_from_clients,
        /// Bytes received from servers.
        bytes_from_servers,
        /// Connection attempts to servers.
        connects,
        /// Connection attempts to servers that were refused or timed out.
        connects_failed,
        /// Connections to servers that ended with requests on them.
        connections_lost,
        /// Connections to servers that ended with no request on them.
        connections_idle_closed,
        /// Requests sent again since their connection had ended before they were answered.
        requests_repeated,
        /// Requests that a server did not answer in time.
        replies_timed_out,
        /// Connections on which a server sent a malformed reply.
        replies_garbled,
        /// Failed reads that were reported as misses (`miss_on_error`). A get of several keys counts once for each 64 KiB of its line.
        misses_on_error,
        /// Keys served from the hot-key cache, including cached misses.
        hits,
        /// Gets that did not reach their server, because they shared the reply to another get of the same key.
        gets_shared,
        /// Fills sent to servers for keys that turned hot or stay hot.
        fills_sent,
        /// Fills whose value was stored in the hot-key cache.
        fills_installed,
        /// Fills that found no item, and cached that miss, or that found a stale item.
        fills_missed,
        /// Hot values that were fetched but not cached, because of a concurrent write.
        fills_overtaken,
        /// Hot values that were fetched but not cached, because the value or its remaining TTL is not cacheable.
        fills_unfit,
        /// Fills that no server answered.
        fills_lost,
        /// Recache tokens that the node won with its own read of a stale item, for its cache or a replica. It tries to give each one back.
        tokens_given_back,
        /// Writes refused because the table of writes in flight was full.
        refused_writes_in_flight_full,
        /// Requests refused by the per-client rate limit.
        refused_client_rate,
        /// Requests refused by the pool's rate limit.
        refused_pool_rate,
        /// Requests refused because their value exceeds the pool's size limit.
        refused_too_large,
        /// Invalid commands, answered with memcached's own error.
        refused_invalid,
        /// Values streamed over a connection of their own.
        uploads,
        /// Times reading from a client paused because a server connection was full.
        waits_for_room,
        /// Times a get waited because the reply buffers were more than half full or reserved.
        waits_for_memory,
        /// Times a write waited for other nodes that had its key in their caches.
        waits_for_nodes,
        /// Writes refused because they waited too long for other nodes, or because their client gave up meanwhile.
        refused_late_writes,
        /// Times reading from a server paused because a client did not read its reply.
        waits_for_clients,
        /// Times a server connection was dedicated to one client with large replies.
        set_apart,
        /// Abandoned server connections that were closed with writes still unanswered.
        lingering_closed,
        /// Requests that were not traced though they were in the sample: too many traces were under way.
        traces_skipped,
        /// Probes of servers.
        probes_sent,
        /// Probes that were not answered.
        probes_lost,
        /// Times a server was flushed after it had been down (`flush_on_return`).
        servers_emptied,
        /// Clients disconnected because they did not read while the reply buffers were full.
        cut_slow,
        /// Clients disconnected because they did not read a reply or finish a request in time.
        cut_stalled,
        /// Clients disconnected because a server failed in the middle of their reply.
        cut_half_reply,
        /// Clients disconnected after an unrecoverable protocol error.
        cut_invalid,
    }
}

/// The result of a request, as metrics and traces report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The server executed the request, or had the key.
    Done,
    /// The key was missing, or a condition of the request was not met.
    Unmet,
    /// The hot-key cache answered the request.
    Cached,
    /// The server rejected the request as invalid.
    ClientError,
    /// The server reported an error of its own.
    ServerError,
    /// No server answered.
    Unavailable,
    /// The request exceeded a limit of the pool.
    Refused,
}

impl Outcome {
    /// All outcomes, in the order of their declaration.
    pub const ALL: [Outcome; 7] = [
        Outcome::Done,
        Outcome::Unmet,
        Outcome::Cached,
        Outcome::ClientError,
        Outcome::ServerError,
        Outcome::Unavailable,
        Outcome::Refused,
    ];

    /// Returns the outcome's label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Outcome::Done => "done",
            Outcome::Unmet => "unmet",
            Outcome::Cached => "cached",
            Outcome::ClientError => "client_error",
            Outcome::ServerError => "server_error",
            Outcome::Unavailable => "unavailable",
            Outcome::Refused => "refused",
        }
    }
}

const OUTCOMES: usize = Outcome::ALL.len();
const VERBS: usize = Verb::ALL.len();

/// One thread's request counters, by verb and outcome.
#[derive(Debug)]
pub struct RequestCounts {
    counts: [[AtomicU64; OUTCOMES]; VERBS],
}

impl Default for RequestCounts {
    fn default() -> Self {
        Self { counts: std::array::from_fn(|_| std::array::from_fn(|_| AtomicU64::new(0))) }
    }
}

impl RequestCounts {
    /// Returns each verb and outcome whose count is not 0, with that count.
    pub fn read(&self) -> impl Iterator<Item = (Verb, Outcome, u64)> + '_ {
        let each = Verb::ALL.into_iter().flat_map(|verb| Outcome::ALL.map(|outcome| (verb, outcome)));
        each.map(|(verb, outcome)| {
            (verb, outcome, self.counts[verb as usize][outcome as usize].load(Ordering::Relaxed))
        })
        .filter(|(_, _, count)| *count > 0)
    }

    #[inline]
    pub(crate) fn count(&self, verb: Verb, outcome: Outcome) {
        self.add(verb, outcome, 1);
    }

    /// Adds `requests` to a counter. Only one thread writes these counters, so they need no atomic addition.
    #[inline]
    pub(crate) fn add(&self, verb: Verb, outcome: Outcome, requests: u64) {
        let count = &self.counts[verb as usize][outcome as usize];
        count.store(count.load(Ordering::Relaxed) + requests, Ordering::Relaxed);
    }
}
