//! What the packet path counts for each pool and worker.

fabric_dataplane::counters! {
    /// Counters of one pool on one worker. Names that begin with `drop_` count requests that ended here unanswered,
    /// names that begin with `refused_` those the node answered with an error itself.
    pub struct PoolCounters {
        /// Writes that waited for other nodes to invalidate their keys.
        postponed,
        /// Keys that the hot-key cache answered, including cached misses.
        hits,
        /// Requests sent on to a server by rewriting the destination MAC.
        redirected,
        /// Packets of redirected requests that left by their ingress port, because their server is behind it or was not seen yet.
        hairpinned,
        /// Requests for several keys that the node put together from its cache and several servers.
        gathered,
        /// Keys of the requests that the node split among its cache and several servers.
        gathered_keys,
        /// Keys of split requests that the hot-key cache answered. They also count as hits.
        gathered_hits,
        /// Write-class commands seen on their way to a server.
        writes,
        /// Replies that acknowledged a write in flight.
        writes_acknowledged,
        /// Replies that may acknowledge a write that is no longer tracked. Each invalidates the pool's cache.
        acknowledgements_unknown,
        /// Commands for the whole pool (flush_all), sent to every server.
        broadcasts,
        /// Frames to or from a server that bypassed the virtual address. Each invalidates the pool's cache.
        direct_frames,
        /// ARP requests for the virtual address answered.
        arp_replies,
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
        /// Fills that no server answered in time.
        fills_lost,
        /// Recache tokens of stale items that a fill won, and the node gave back.
        tokens_given_back,
        /// Probes sent to servers.
        probes_sent,
        /// Probes not answered in time.
        probes_lost,
        /// Times a server was flushed after it had been down (`flush_on_return`).
        servers_emptied,
        /// IPv4 fragments held until their datagram was whole.
        fragments_held,
        /// Datagrams of multi-datagram requests held until the request was whole.
        datagrams_held,
        /// Packets that belonged to another worker and were handed over.
        handed_over,
        /// Invalid commands, answered with memcached's own error.
        refused_invalid,
        /// Datagrams with commands for more than one server, or with too many commands.
        refused_mixed,
        /// Requests for more keys than the node gathers.
        refused_too_many_keys,
        /// Gathered replies that were too large, or refused by a server.
        refused_gather,
        /// Requests that were dropped because their sender is not in `clients`.
        drop_client_not_allowed,
        /// Packets with a wrong checksum.
        drop_bad_checksum,
        /// Datagrams too short for the 8-byte memcached UDP frame, or with a frame that counts no datagrams.
        drop_bad_frame,
        /// Datagrams that end in the middle of a command.
        drop_truncated_request,
        /// Requests that claim an address and port of the node or the pool as their source.
        drop_forged_request,
        /// Datagrams that claim the pool's address as their source but come from no server of it.
        drop_forged_reply,
        /// Fragments that overlap.
        drop_fragment_overlap,
        /// Fragments that are malformed or too many. Overlaps and wrong checksums are counted separately.
        drop_fragment_malformed,
        /// Fragments of datagrams whose UDP checksum is wrong once they are whole.
        drop_fragment_bad_checksum,
        /// Fragments of incomplete datagrams that timed out or were evicted.
        drop_fragment_expired,
        /// Datagrams of requests that contradict each other.
        drop_datagram_malformed,
        /// Datagrams of incomplete requests that timed out or were evicted.
        drop_datagram_expired,
        /// Multi-server requests dropped because too many were in flight.
        drop_gather_full,
        /// Requests for a server that is down and will be flushed before it is used again.
        drop_server_down,
        /// Gathered requests that some server did not answer in time.
        drop_gather_timeout,
        /// Writes that waited too long, for other nodes to drop the key or for a stalled worker, or that found too many waiting.
        drop_postponed,
        /// Gets whose value changed while the kernel answered them.
        drop_value_changed,
        /// Writes dropped because the table of writes in flight was full.
        drop_writes_in_flight_full,
        /// Replies to the node's own requests that came too late or match none.
        drop_reply_unexpected,
        /// Requests that ended because the packet pool was empty.
        drop_no_buffer,
    }
}
