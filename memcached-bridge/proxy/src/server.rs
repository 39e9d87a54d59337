//! A server of a pool as one thread sees it: its connections, and whether it is worth asking.

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::Protocol;

use super::backend::BackendId;
use super::client::ClientId;

#[derive(Debug, Default)]
pub(super) struct Server {
    text: Vec<Option<BackendId>>,
    binary: Vec<Option<BackendId>>,
    /// Connections for large values that have none under way.
    pub(super) idle_uploads: Vec<BackendId>,
    /// Connections for large values, those that have one included.
    pub(super) uploads: usize,
    /// Clients that wait for one.
    pub(super) upload_waiters: Vec<ClientId>,
    /// Shared connections that have left their lanes.
    pub(super) apart: Vec<BackendId>,
    /// Bytes for each key in the last reply to more than [`FEW_KEYS`](super::apart::FEW_KEYS) keys.
    pub(super) item_len: Option<usize>,
    /// Connections that were given up, the oldest first.
    pub(super) lingering: Vec<BackendId>,
    /// The connection over which this thread watches it.
    pub(super) probe: Option<BackendId>,
    /// When it is asked next whether it answers.
    pub(super) probe_at: Nanos,
    /// It did not answer the login of a probe, and is probed by the other protocol before it counts as down.
    pub(super) tries_other_protocol: bool,
    /// It ended a connection, and there has been no new one: it may have lost what it held.
    pub(super) lost: bool,
    /// Since when it answers probes again, though it still counts as down.
    pub(super) answers_since: Option<Nanos>,
    /// Failures since it last answered.
    pub(super) failures: u32,
    /// How often it had come back when it last failed.
    pub(super) returns: u32,
    /// When this thread last paused its attempts to connect, and when that pause ends. A probe that the server answers ends it
    /// earlier.
    pub(super) paused_at: Nanos,
    pub(super) retry_at: Nanos,
    /// The connection that the request being read writes to, and its place in the request's parts.
    pub(super) part: Option<u16>,
}

impl Server {
    pub(super) fn new(lanes: usize) -> Self {
        Self { text: vec![None; lanes], binary: vec![None; lanes], ..Self::default() }
    }

    /// The shared connection of a lane, if there is one.
    pub(super) fn lane(&mut self, protocol: Protocol, lane: u8) -> &mut Option<BackendId> {
        match protocol {
            Protocol::Text => &mut self.text[usize::from(lane)],
            Protocol::Binary => &mut self.binary[usize::from(lane)],
        }
    }

    /// The same for a look at it.
    pub(super) fn open_lane(&self, protocol: Protocol, lane: u8) -> Option<BackendId> {
        match protocol {
            Protocol::Text => self.text[usize::from(lane)],
            Protocol::Binary => self.binary[usize::from(lane)],
        }
    }

    /// Forgets a connection, whatever it was used for.
    pub(super) fn forget(&mut self, backend: BackendId) {
        for lane in self.text.iter_mut().chain(&mut self.binary) {
            if *lane == Some(backend) {
                *lane = None;
            }
        }
        if self.probe == Some(backend) {
            self.probe = None;
        }
        self.idle_uploads.retain(|other| *other != backend);
        self.apart.retain(|other| *other != backend);
        self.lingering.retain(|other| *other != backend);
    }
}
