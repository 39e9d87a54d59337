//! What an endpoint may use, and how long it waits.

/// Limits and times of an endpoint. [`Config::default`] suits nodes of a data center.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Connections at most, of all peers together. A peer needs one. Further ones are refused, and those asked for here
    /// fail. The same limit applies to TCP connections, in each direction.
    pub max_connections: usize,
    /// Handshakes of others at a time; four times as many wait up to a second for their turn, and more are dropped, to be
    /// tried again. From half of it on, who begins one has to show first that its address is its own.
    pub max_handshakes: usize,
    /// How long one address of a peer has for a handshake.
    pub dial_ms: u64,
    /// The longest pause after a failed dial.
    pub backoff_max_ms: u64,
    /// A connection is lost when nothing came for so long.
    pub idle_timeout_ms: u64,
    /// A packet is sent when there was none for so long, to keep a connection and to notice its loss. Below a third of
    /// `idle_timeout_ms`, so that two may be lost.
    pub keep_alive_ms: u64,
    /// A connection that nobody used for so long is closed; the next use makes it anew.
    pub unused_ms: u64,
    /// Bytes in flight of one stream: the bandwidth of a stream is this over the round-trip time.
    pub stream_window_bytes: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            max_connections: 4096,
            max_handshakes: 256,
            dial_ms: 2000,
            backoff_max_ms: 500,
            idle_timeout_ms: 6000,
            keep_alive_ms: 1500,
            unused_ms: 300_000,
            stream_window_bytes: 4 << 20,
        }
    }
}
