//! Decides which machine gets a server's datagrams. It must be the one that has the server's `address`, because TCP goes there.
//!
//! Beside the kernel, the node sends to the MAC address in the kernel's neighbour table. On ports of DPDK it sends only to `mac`, which the
//! switch may have bound to a port. There the table can only contradict `mac`, and the server then gets no datagrams.

use fabric_dataplane::packet::MacAddr;

/// The sources for the MAC address of one server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    /// The key `mac`.
    pub(super) configured: Option<MacAddr>,
    /// The kernel's entry for `address`.
    pub(super) entry: Option<Entry>,
}

/// The MAC address that the kernel has for a server's `address`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) mac: MacAddr,
    pub(super) scope: Scope,
    /// `false` if the kernel has lost the entry since.
    pub(super) is_current: bool,
}

/// The network of an [`Entry`]. A later variant says more about the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// Another network than the pool's. The server may have another NIC there.
    OtherNetwork,
    /// The pool's network.
    PoolNetwork,
    /// The interface at which the node works beside the kernel. The node uses this entry in place of `mac`.
    Followed,
}

/// The decision for one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Identity {
    /// The server's `address` is at this MAC address.
    Confirmed(MacAddr),
    /// The node uses `mac`, which the kernel neither confirms nor contradicts.
    Unconfirmed(MacAddr),
    /// The node uses the kernel's MAC address in place of `mac`.
    Corrected { configured: MacAddr, actual: MacAddr },
    /// The server gets no datagrams, because its `address` is not at its `mac`.
    Contradicted { configured: MacAddr, actual: MacAddr },
    /// The server gets no datagrams, because the kernel has its MAC address for the server at the index `other` too.
    Ambiguous { actual: MacAddr, other: usize },
    /// The server gets no datagrams, because its MAC address is unknown.
    Unknown,
}

/// The strength of a server's claim to a MAC address. A later variant wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Configured,
    Remembered,
    Current,
}

impl Evidence {
    fn claim(&self) -> Option<(MacAddr, Claim)> {
        match self.entry {
            Some(Entry { mac, scope: Scope::Followed, is_current: true }) => Some((mac, Claim::Current)),
            Some(Entry { mac, scope: Scope::Followed, is_current: false }) => Some((mac, Claim::Remembered)),
            _ => Some((self.configured?, Claim::Configured)),
        }
    }
}

impl Identity {
    /// Decides about the server at `index`, from the evidence for all servers of its pool.
    pub(super) fn of(index: usize, pool: &[Evidence]) -> Self {
        let Evidence { configured, entry } = pool[index];
        let Some((mac, claim)) = pool[index].claim() else { return Self::Unknown };
        let is_rival = |other: &usize| {
            *other != index && pool[*other].claim().is_some_and(|rival| rival.0 == mac && rival.1 >= claim)
        };
        match (0..pool.len()).find(is_rival) {
            Some(other) if claim == Claim::Current => return Self::Ambiguous { actual: mac, other },
            Some(_) => return Self::Unknown,
            None => {}
        }
        let Some(Entry { mac: actual, scope, .. }) = entry else { return Self::Unconfirmed(mac) };
        let Some(configured) = configured.filter(|configured| *configured != actual) else {
            return Self::Confirmed(actual);
        };
        let is_of_other_server = || pool.iter().any(|other| other.configured == Some(actual));
        match scope {
            Scope::Followed => Self::Corrected { configured, actual },
            Scope::OtherNetwork if !is_of_other_server() => Self::Unconfirmed(configured),
            Scope::OtherNetwork | Scope::PoolNetwork => Self::Contradicted { configured, actual },
        }
    }

    /// Returns the MAC address that gets the server's datagrams, if any does.
    pub(super) fn destination(self) -> Option<MacAddr> {
        match self {
            Self::Confirmed(mac) | Self::Unconfirmed(mac) | Self::Corrected { actual: mac, .. } => Some(mac),
            Self::Contradicted { .. } | Self::Ambiguous { .. } | Self::Unknown => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Identity::{Ambiguous, Confirmed, Contradicted, Corrected, Unconfirmed, Unknown};
    use super::Scope::{Followed, OtherNetwork, PoolNetwork};
    use super::*;

    const A: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);
    const B: MacAddr = MacAddr([2, 0, 0, 0, 0, 2]);
    const C: MacAddr = MacAddr([2, 0, 0, 0, 0, 3]);

    fn seen(configured: Option<MacAddr>, mac: MacAddr, scope: Scope) -> Evidence {
        Evidence { configured, entry: Some(Entry { mac, scope, is_current: true }) }
    }

    fn unseen(configured: Option<MacAddr>) -> Evidence {
        Evidence { configured, entry: None }
    }

    #[test]
    fn no_server_gets_the_datagrams_of_another() {
        let lost =
            Evidence { configured: None, entry: Some(Entry { mac: A, scope: Followed, is_current: false }) };
        for (pool, expected) in [
            ([seen(None, A, Followed), unseen(None)], [Confirmed(A), Unknown]),
            ([lost, unseen(Some(B))], [Confirmed(A), Unconfirmed(B)]),
            // The machine has moved to the other server's address.
            ([lost, seen(None, A, Followed)], [Unknown, Confirmed(A)]),
            // The lines are mixed up, and the second server is dead.
            (
                [seen(Some(B), A, Followed), unseen(Some(A))],
                [Corrected { configured: B, actual: A }, Unknown],
            ),
            (
                [seen(None, A, Followed), seen(None, A, Followed)],
                [Ambiguous { actual: A, other: 1 }, Ambiguous { actual: A, other: 0 }],
            ),
            (
                [seen(Some(A), C, PoolNetwork), seen(Some(B), B, PoolNetwork)],
                [Contradicted { configured: A, actual: C }, Confirmed(B)],
            ),
            // The first server has a second NIC.
            (
                [seen(Some(A), C, OtherNetwork), seen(Some(B), B, OtherNetwork)],
                [Unconfirmed(A), Confirmed(B)],
            ),
            (
                [seen(Some(B), A, OtherNetwork), seen(Some(A), B, OtherNetwork)],
                [Contradicted { configured: B, actual: A }, Contradicted { configured: A, actual: B }],
            ),
            ([seen(None, A, OtherNetwork), unseen(None)], [Unknown, Unknown]),
        ] {
            assert_eq!([0, 1].map(|index| Identity::of(index, &pool)), expected, "{pool:?}");
        }
    }
}
