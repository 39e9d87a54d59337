//! What a worker counts.

crate::counters! {
    /// What one worker received, sent, and dropped, and why.
    pub struct WorkerCounters {
        /// Frames received from ports.
        received,
        /// Bytes received from ports.
        received_bytes,
        /// Frames that ports took for sending.
        transmitted,
        /// Packets taken over from other workers.
        taken_over,
        /// Packets handed over to other workers.
        handed_over,
        /// Packets that functions created, or held and sent later.
        emitted,
        /// Replies sent on the ingress port of their request.
        replied,
        /// Unicast packets forwarded to the port of their destination.
        switched,
        /// Broadcast, multicast and unknown unicast packets flooded to all other ports.
        flooded,
        /// MAC addresses learned.
        stations_learned,
        /// MAC addresses that moved to another port.
        stations_moved,
        /// MAC addresses evicted because their bucket of the MAC table was full.
        stations_evicted,
        /// Packets consumed or dropped by a function. Its own counters give the reason.
        ended_by_function,
        /// Dropped: fewer than the 14 bytes of an Ethernet header.
        runt,
        /// Dropped: its source address is pinned to another port.
        spoofed_station,
        /// Dropped: its destination is one of the addresses that a bridge does not forward.
        link_local_group,
        /// Dropped: the destination is on the ingress port.
        same_port,
        /// Dropped: it is for the node itself, and no function claimed it.
        unclaimed,
        /// Dropped: to be flooded, and there is no other port.
        no_other_port,
        /// Copies of flooded packets that were not sent because no buffer was free.
        flood_no_packet,
        /// Dropped: a reply to a packet that has no ingress port.
        no_ingress,
        /// Dropped: the port did not accept the packet for sending.
        port_refused,
        /// Dropped: the other worker's mailbox was full.
        mailbox_full,
        /// Dropped: there is no such worker.
        mailbox_unknown,
    }
}
