//! Decides which directory a node follows, and which messages it accepts. No I/O, no clock.
//!
//! 1. A new node follows the first directory from whose replica it hears. It remembers the directory on its disk.
//! 2. Every node follows a later generation of its directory as soon as any node names one. Its old replicas stop.
//! 3. A node without running replicas follows an unrelated directory only if its own is gone. Its own must have executed none of
//!    its commands for [`SILENCE`], and a majority of the members must serve the other one. Silence alone may be a partition.
//! 4. A node that has not reached its directory since its start knows no members. It follows an unrelated directory if only
//!    that one has answered for [`SILENCE`].

use std::collections::BTreeMap;
use std::time::Duration;

use naming::NodeId;
use naming_directory::DirectoryId;
use tokio::time::Instant;

use super::Stamp;
use crate::Channel;

#[cfg(test)]
mod tests;

/// Minimum time without an answer before a node gives up its directory. The node's lease has ended by then.
const SILENCE: Duration = Duration::from_secs(10);
/// The time for which a server of an unrelated directory is remembered.
const RIVAL_TTL: Duration = Duration::from_secs(20);
/// Maximum number of remembered servers of unrelated directories. Further ones are ignored.
const MAX_RIVALS: usize = 64;

/// The directories that a node remembers on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The directory that the node follows.
    pub followed: Option<DirectoryId>,
    /// The directory of the node's replicas, if it has any.
    pub replicas: Option<DirectoryId>,
}

impl Membership {
    /// Whether the node has replicas of a directory that it no longer follows. They must not run.
    pub fn is_superseded(self) -> bool {
        self.replicas.is_some() && self.replicas != self.followed
    }
}

/// A conflict between two directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Conflict {
    /// This node has replicas of the `old` directory, and follows the `new` one.
    Superseded { old: DirectoryId, new: DirectoryId },
    /// This node follows its `own` directory, and `node` serves the unrelated directory `other`.
    Rival { own: DirectoryId, node: NodeId, other: DirectoryId },
}

#[derive(Debug, Default)]
pub(super) struct Affiliation {
    membership: Membership,
    /// The node that named the followed directory first.
    pub(super) introducer: Option<NodeId>,
    has_opened_store: bool,
    /// Whether the server still has state or messages of the directory that the node has left.
    is_server_stale: bool,
    /// The time of the last command that the followed directory executed.
    confirmed_at: Option<Instant>,
    /// The members of the shard that executed that command.
    members: Vec<NodeId>,
    /// The servers of unrelated directories, with the time of their last message.
    rivals: BTreeMap<NodeId, (DirectoryId, Instant)>,
    /// The time since which only rivals have been heard.
    contested_since: Option<Instant>,
}

impl Affiliation {
    pub(super) fn followed(&self) -> Option<DirectoryId> {
        self.membership.followed
    }

    pub(super) fn stamp(&self) -> Stamp {
        match self.membership.followed {
            None => Stamp::Undecided,
            Some(own) if self.membership.replicas == Some(own) => Stamp::Serves(own),
            Some(own) => Stamp::Follows(own),
        }
    }

    pub(super) fn server_stamp(&self) -> Option<Stamp> {
        (!self.is_server_stale).then(|| self.stamp())
    }

    /// Takes the stamp of a message. Returns whether to handle the message.
    pub(super) fn receive(&mut self, from: NodeId, channel: Channel, stamp: Stamp, now: Instant) -> bool {
        self.rivals.retain(|node, (_, heard)| *node != from && now - *heard < RIVAL_TTL);
        if let Some(next) = self.choose(from, channel, stamp, now) {
            self.follow(next);
            self.introducer = Some(from);
        }
        let is_own = self.membership.followed.is_none_or(|own| match stamp {
            Stamp::Missing | Stamp::Undecided => !own.is_restored() || channel == Channel::Request,
            Stamp::Follows(other) | Stamp::Serves(other) => other == own,
        });
        is_own && (channel == Channel::Response || !self.is_server_stale)
    }

    /// Returns the directory to follow from now on, if the stamp changes it.
    fn choose(&mut self, from: NodeId, channel: Channel, stamp: Stamp, now: Instant) -> Option<DirectoryId> {
        match (self.membership.followed, stamp) {
            (None, Stamp::Serves(other)) => Some(other),
            (Some(own), Stamp::Follows(other) | Stamp::Serves(other)) if other.supersedes(own) => Some(other),
            (Some(own), Stamp::Serves(other)) if other == own => {
                self.contested_since = None;
                None
            }
            // Only members get Raft messages. So this node joined the sender's directory with a release that did not store its id.
            (_, Stamp::Serves(other))
                if channel == Channel::Raft
                    && self.stamp() == Stamp::Serves(DirectoryId::LEGACY)
                    && !other.is_restored() =>
            {
                self.membership.replicas = Some(other);
                Some(other)
            }
            (Some(own), Stamp::Serves(other)) if other.id != own.id => {
                if self.rivals.len() < MAX_RIVALS {
                    self.rivals.insert(from, (other, now));
                }
                self.contested_since.get_or_insert(now);
                (self.membership.replicas != Some(own) && self.is_replaced_by(other, now)).then_some(other)
            }
            _ => None,
        }
    }

    fn is_replaced_by(&self, other: DirectoryId, now: Instant) -> bool {
        let Some(confirmed_at) = self.confirmed_at else {
            return self.contested_since.is_some_and(|since| now - since >= SILENCE);
        };
        let has_moved =
            |member: &&NodeId| self.rivals.get(*member).is_some_and(|(serves, _)| *serves == other);
        now - confirmed_at >= SILENCE
            && 2 * self.members.iter().filter(has_moved).count() > self.members.len()
    }

    fn follow(&mut self, next: DirectoryId) {
        if self.followed().is_some_and(|own| own != next) {
            self.is_server_stale = true;
            (self.confirmed_at, self.contested_since) = (None, None);
            self.rivals.clear();
        }
        self.membership.followed = Some(next);
    }

    pub(super) fn confirm(&mut self, members: &[NodeId], now: Instant) {
        self.confirmed_at = Some(now);
        members.clone_into(&mut self.members);
    }

    pub(super) fn open_store(&mut self, stored: Membership) -> Membership {
        // Once the store has been open, the memory is at least as new as the disk.
        if !std::mem::replace(&mut self.has_opened_store, true)
            && let Some(remembered) = stored.followed
        {
            self.follow(remembered);
        }
        self.membership.replicas = stored.replicas.map(|stored| self.membership.replicas.unwrap_or(stored));
        if let Membership { followed: None, replicas: Some(own) } = self.membership {
            self.follow(own);
        }
        self.is_server_stale = false;
        self.membership
    }

    pub(super) fn found(&mut self, directory: DirectoryId) {
        self.follow(directory);
        self.membership.replicas = Some(directory);
    }

    pub(super) fn report(&mut self, has_replicas: bool) -> Option<Membership> {
        if self.is_server_stale {
            return None;
        }
        if !self.membership.is_superseded() {
            let followed = &mut self.membership.followed;
            self.membership.replicas = has_replicas.then(|| *followed.get_or_insert(DirectoryId::LEGACY));
        }
        Some(self.membership)
    }

    pub(super) fn conflict(&self, now: Instant) -> Option<Conflict> {
        let own = self.membership.followed?;
        if let Some(old) = self.membership.replicas.filter(|old| *old != own) {
            return Some(Conflict::Superseded { old, new: own });
        }
        let (&node, &(other, _)) = self.rivals.iter().find(|(_, (_, heard))| now - *heard < RIVAL_TTL)?;
        Some(Conflict::Rival { own, node, other })
    }
}
