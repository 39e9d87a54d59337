//! The time in which the other members count on this node. At other times it may write only under a [marker](crate::coherence::marker).
//!
//! The others go on without a node when its registration in the directory has lapsed. The node knows that time by its own clock, so it stores
//! the marker before, or stops writing. It is counted again when it is registered and all members have welcomed it.

use std::time::Duration;

use fabric_dataplane::time::Nanos;
use naming::NodeId;

use super::with_drift;
use crate::coherence::leases::{Leases, NEVER};

/// Writes stop so long before the registration lapses. It covers the drift of clocks, and the writes on their way.
const MARGIN: Duration = Duration::from_secs(1);
/// How long a running node waits for the directory before it takes itself to be cut off.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(5);
/// A longer time between two updates shows that the node has stood still.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
/// Time from a node's start until it stores the marker, if it has not registered by then.
const MARK_AFTER_START: Duration = Duration::from_secs(3);
/// Time from a node's first `Hello` until it stores the marker, if a member has not answered by then.
const MARK_AFTER_GREETING: Duration = Duration::from_secs(1);
/// Remaining time of a registration at which the node begins to store the marker.
const MARK_BEFORE_LAPSE: Duration = Duration::from_secs(2);

/// Returns whether a node may rely on a registration with so much time `left`. A renewal that comes later begins a new session.
pub fn is_registered(left: Duration) -> bool {
    left > MARGIN
}

/// The reason why some caching node may not count this one as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uncounted {
    /// The node has no registration, or it is about to lapse.
    NotRegistered,
    /// A member has not answered the node's greeting.
    NotWelcomed,
    /// The directory was just founded or restored. Other nodes may still be registered in the previous directory.
    NewDirectory,
    /// This other node has the same servers in a pool of another name.
    OtherName(NodeId),
}

#[derive(Debug)]
pub(super) struct Registration {
    /// Whether a node that is cut off refuses writes.
    pub(super) is_strict: bool,
    started: Nanos,
    /// End of the registration. `None` until the node has joined the pool in the directory.
    pub(super) until: Option<Nanos>,
    /// See [`View::blind_spot`](super::View::blind_spot).
    pub(super) blind_spot: Option<Uncounted>,
    /// Time from which a missing `Welcome` calls for the marker. `None` once all members have welcomed the node.
    unwelcome_from: Option<Nanos>,
    /// End of the wait for the members' `Welcome`. `None` if the node does not wait.
    joining_until: Option<Nanos>,
    /// End of the time in which the node may rely on its list of members.
    current_until: Nanos,
    /// Time of the last update, and the start of the time without a pause.
    updated: Nanos,
    awake_since: Nanos,
    /// The last time at which writes were allowed.
    last_open: Nanos,
    /// The first time at which writes were allowed, or will be if nothing changes.
    pub(super) first_open: Nanos,
}

impl Registration {
    pub(super) fn new(is_strict: bool, now: Nanos) -> Self {
        Self {
            is_strict,
            started: now,
            until: None,
            blind_spot: None,
            unwelcome_from: None,
            joining_until: None,
            current_until: Nanos(0),
            updated: now,
            awake_since: now,
            last_open: now,
            first_open: NEVER,
        }
    }

    /// Whether the node may rely on its list of members.
    pub(super) fn is_current(&self, now: Nanos) -> bool {
        now < self.current_until
    }

    pub(super) fn has_lapsed(&self, now: Nanos) -> bool {
        self.until.is_some_and(|until| now >= until)
    }

    pub(super) fn is_joining(&self) -> bool {
        self.joining_until.is_some()
    }

    /// Whether the node may have written without a directory.
    pub(super) fn may_have_written(&self, leases: &Leases, now: Nanos) -> bool {
        !self.is_strict && now >= self.first_write(leases)
    }

    fn first_write(&self, leases: &Leases) -> Nanos {
        self.started + with_drift(leases.lease()).max(DIRECTORY_TIMEOUT)
    }

    /// Holds writes until all members have welcomed the node. Without the strict setting the wait has a limit: a lease for the others
    /// to find it in the directory, and one for their leases to end. The first part outlasts each pause that a member does not notice.
    pub(super) fn begin_joining(&mut self, leases: &Leases, now: Nanos) {
        leases.stop_writes();
        self.unwelcome_from =
            Some(if leases.marker.is_needed(now) { now } else { now + MARK_AFTER_GREETING });
        self.joining_until = Some(now + with_drift(leases.lease().max(PAUSE) + leases.lease()));
    }

    /// Notes that the node is running. Returns whether it has stood still since the last call, as a member of the pool.
    pub(super) fn note_time(&mut self, now: Nanos) -> bool {
        let has_paused = now.since(std::mem::replace(&mut self.updated, now)) > PAUSE;
        if has_paused {
            self.awake_since = now;
        }
        has_paused && self.current_until > Nanos(0)
    }

    /// Returns from when the node needs the marker if nothing changes, and why.
    pub(super) fn marker_need(&self) -> Option<(Nanos, Uncounted)> {
        if let Some(reason) = self.blind_spot {
            return Some((Nanos(0), reason));
        }
        if self.is_strict {
            return None;
        }
        let unregistered_from =
            self.until.map_or(self.started + MARK_AFTER_START, |until| until - MARK_BEFORE_LAPSE);
        match self.unwelcome_from {
            Some(from) if from < unregistered_from => Some((from, Uncounted::NotWelcomed)),
            _ => Some((unregistered_from, Uncounted::NotRegistered)),
        }
    }

    fn update_marker(&mut self, leases: &Leases, is_welcome: bool, now: Nanos) {
        if is_welcome {
            self.unwelcome_from = None;
        }
        if self.blind_spot == Some(Uncounted::NewDirectory) {
            // This state ends by itself, and the first writes to a new fleet should not wait for the marker.
            leases.marker.want_until(now + PAUSE);
        }
        let counted_until = match self.until {
            Some(until) if self.unwelcome_from.is_none() && self.blind_spot.is_none() => until - MARGIN,
            _ => Nanos(0),
        };
        leases.marker.counted_until.set(counted_until);
        leases.marker.needed_from.set(self.marker_need().map_or(NEVER, |(from, _)| from));
    }

    /// Tells the threads when they may write. Returns whether writes may go on that waited.
    pub(super) fn update(&mut self, leases: &Leases, is_welcome: bool, now: Nanos) -> bool {
        let was_open = leases.writes_from.get() <= now && now < leases.writes_until.get();
        self.update_marker(leases, is_welcome, now);
        let Some(until) = self.until else {
            leases.writes_from.set(self.first_write(leases));
            leases.writes_until.set(if self.is_strict { Nanos(0) } else { NEVER });
            leases.refuses_from.set(if self.is_strict { self.started + DIRECTORY_TIMEOUT } else { NEVER });
            if now < self.first_open {
                self.first_open = if self.is_strict { NEVER } else { self.first_write(leases) };
            }
            return false;
        };
        let has_waited = |since: Nanos| now.since(since) >= DIRECTORY_TIMEOUT;
        self.current_until = self.current_until.max(until - MARGIN);
        if !self.is_strict && has_waited(self.awake_since) {
            // A node that has been running all the time is cut off if it has no renewal by now. It goes on, until it stands still.
            self.current_until = self.current_until.max(now + PAUSE);
        }
        self.joining_until = self.joining_until.filter(|end| !is_welcome && (self.is_strict || now < *end));
        let is_open = !self.is_joining() && self.is_current(now);
        if now < self.first_open {
            self.first_open = if is_open { now } else { NEVER };
        }
        if is_open {
            self.last_open = now;
            leases.acknowledges_until.set(self.current_until + MARGIN);
            leases.writes_from.set(Nanos(0));
            leases.writes_until.set(self.current_until);
        }
        let refuses = self.is_strict && has_waited(self.last_open.max(self.awake_since));
        leases.refuses_from.set(if refuses { now } else { NEVER });
        leases.caches_until.set(if self.is_strict { self.current_until } else { NEVER });
        is_open && !was_open
    }

    /// Returns the end of the time in which the node may rely on its list of members.
    pub(super) fn current_until(&self) -> Nanos {
        self.current_until
    }
}
