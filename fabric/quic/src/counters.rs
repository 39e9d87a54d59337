//! What an endpoint counts.

use node_budget::Counter;

node_budget::atomic_counters! {
    /// Counters since the start. They only grow.
    pub struct Counters {
        /// Connections that this node made.
        connections_dialed,
        /// Connections that peers made.
        connections_accepted,
        /// Connections that ended without this node closing them.
        connections_lost,
        /// Connections retired because a newer one with the same peer took their place.
        connections_retired,
        /// Idle connections closed.
        connections_unused,
        /// Connections closed because a certificate expired or its CA is no longer trusted.
        connections_expired,
        /// Connections refused or not dialed at the connection limit.
        connections_full,
        /// Connections refused after the handshake, because the certificate names no node, or this one.
        connections_misnamed,
        /// Failed attempts to connect to a peer. An attempt tries all its addresses.
        dials_failed,
        /// Incoming handshakes that failed, as with a missing, untrusted or expired certificate.
        handshakes_failed,
        /// Incoming handshakes dropped after waiting for a second in the queue.
        handshakes_ignored,
        /// Incoming handshakes answered with a QUIC Retry to validate the peer's address.
        handshakes_retried,
        /// Messages handed to the transport.
        messages_sent,
        /// Bytes of the messages handed to the transport.
        messages_sent_bytes,
        /// Messages received.
        messages_received,
        /// Bytes of the messages received.
        messages_received_bytes,
        /// Messages dropped because the peer's queue was full.
        messages_dropped_full,
        /// Messages dropped because there was no connection and none could be made.
        messages_dropped_unreachable,
        /// Messages dropped because the connection broke, or the peer refused their channel, while they were written.
        messages_dropped_lost,
        /// Messages dropped because they were larger than their channel allows.
        messages_dropped_too_long,
        /// Messages dropped because nothing is known of the peer.
        messages_dropped_unknown_peer,
        /// Calls made.
        calls_made,
        /// Calls made that failed, for whatever reason.
        calls_failed,
        /// Calls accepted from peers.
        calls_taken,
        /// Calls from peers that were refused at the limit of concurrent calls.
        calls_refused_busy,
        /// Streams opened.
        streams_opened,
        /// Streams accepted from peers.
        streams_taken,
        /// Streams from peers that were refused at the limit of concurrent streams.
        streams_refused_busy,
        /// Incoming streams refused because this node does not serve their channel.
        refused_channel,
        /// Incoming streams refused because their data was malformed or too long.
        refused_malformed,
        /// Incoming streams refused because they stalled within a frame.
        refused_stalled,
        /// Bulk requests of this node that were answered over TCP.
        bulk_over_tcp,
        /// Bulk requests of this node that used QUIC, because TCP failed or all its connections were busy.
        bulk_over_quic,
        /// TCP connections that this node made.
        tcp_connections_dialed,
        /// TCP connections that this node could not make.
        tcp_dials_failed,
        /// Incoming TCP connections that failed their handshake or exceeded a limit.
        tcp_connections_refused,
    }
}

pub(crate) fn add(counter: &Counter, count: u64) {
    counter.add(count);
}

pub(crate) fn one(counter: &Counter) {
    add(counter, 1);
}
