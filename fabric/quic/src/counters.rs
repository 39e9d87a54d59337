//! What an endpoint counts.

use node_budget::Counter;

node_budget::atomic_counters! {
    /// Counters since the start. They only grow.
    pub struct Counters {
        /// Connections that this node made.
        connections_dialed,
        /// Connections that peers made.
        connections_accepted,
        /// Connections that ended otherwise than by this node's will.
        connections_lost,
        /// Connections retired because a newer one with the same peer took their place.
        connections_retired,
        /// Connections closed because nobody used them.
        connections_unused,
        /// Connections closed because a certificate ended, or its authority is not believed any more.
        connections_expired,
        /// Connections refused or not dialed because there were as many as allowed.
        connections_full,
        /// Connections refused after the handshake, because the certificate names no node, or this one.
        connections_misnamed,
        /// Failed attempts to connect to a peer. An attempt tries all its addresses.
        dials_failed,
        /// Handshakes of others that failed: no certificate, one of an authority not believed, an expired one.
        handshakes_failed,
        /// Handshakes of others ignored because their turn did not come within a second.
        handshakes_ignored,
        /// Handshakes of others begun anew, to show that their address is their own.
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
        /// Calls of peers that were taken.
        calls_taken,
        /// Calls from peers that were refused at the limit of concurrent calls.
        calls_refused_busy,
        /// Streams opened.
        streams_opened,
        /// Streams of peers that were taken.
        streams_taken,
        /// Streams from peers that were refused at the limit of concurrent streams.
        streams_refused_busy,
        /// Streams of peers refused because nobody here serves their channel.
        refused_channel,
        /// Streams of peers refused because their bytes were none of the protocol, or too many.
        refused_malformed,
        /// Streams of peers refused because they stood still within a frame.
        refused_stalled,
        /// Bulk requests of this node that were answered over TCP.
        bulk_over_tcp,
        /// Bulk requests of this node that used QUIC, because TCP failed or all its connections were busy.
        bulk_over_quic,
        /// TCP connections that this node made.
        tcp_connections_dialed,
        /// TCP connections that this node could not make.
        tcp_dials_failed,
        /// TCP connections of others that failed their handshake, or exceeded a limit.
        tcp_connections_refused,
    }
}

pub(crate) fn add(counter: &Counter, count: u64) {
    counter.add(count);
}

pub(crate) fn one(counter: &Counter) {
    add(counter, 1);
}
