//! The counters that each thread keeps for each route.

fabric_dataplane::counters! {
    /// Counters of one route in one thread.
    pub struct RouteCounters {
        /// Requests sent to another pool because a server failed or was down.
        failed_over,
        /// Reads retried in another pool after a miss.
        missed_over,
        /// Items that a replica lacked and got from another one.
        refilled,
        /// Refills given up: a server failed, the key was being written, too many waited, or the item is stale, too large or about to expire.
        refills_skipped,
        /// Requests that had no pool left to fail over to.
        out_of_pools,
        /// Deletes and touches sent to pools besides the one that answers.
        spread,
        /// Misses for which the older pool had the item.
        warm_hits,
        /// Misses for which the older pool had nothing, either.
        warm_misses,
        /// Items of the older pool that were not kept, since their key was written meanwhile.
        warm_overtaken,
        /// Misses for which the older pool was not asked: its server is down, a delayed flush is due, or too many are under way.
        warm_skipped,
        /// Misses for which the older pool did not answer, or the newer pool did not store the item.
        warm_lost,
        /// Requests that were sent to a shadow, too.
        shadowed,
        /// Requests not sent to a shadow pool because it was busy or its server was down.
        shadow_dropped,
        /// Writes that did not reach all replicas, because some were down.
        copies_missing,
        /// Reads sent to a faster replica instead of the deciding replica.
        read_elsewhere,
        /// Reads repeated at the deciding replica because the key was missing or being written.
        read_again,
    }
}
