//! What is compared.

use std::fmt;

use clap::ValueEnum;
use serde::{Serialize, Serializer};

/// One way from the client to the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Arm {
    /// Straight to the servers, half of the connections to each.
    Direct,
    /// Through twemproxy, with the keys of `miss`.
    Twemproxy,
    /// Through a default pool, which has no cache. No key is read twice in a short time.
    Miss,
    /// Like `miss`, but with `idle = "poll"`. It is measured only with a lone get.
    Poll,
    /// Through twemproxy, with the keys of `hit`.
    TwemproxyHot,
    /// Through a default pool, with the keys of `hit`. Gets that wait together share a request.
    Shared,
    /// Through a pool with `coherence`, which caches. Every key is hot.
    Hit,
}

impl Arm {
    /// All, in the order in which they are measured.
    pub(crate) const ALL: [Arm; 7] =
        [Arm::Direct, Arm::Twemproxy, Arm::Miss, Arm::Poll, Arm::TwemproxyHot, Arm::Shared, Arm::Hit];

    /// Whether the clients read the few hot keys, and not the many cold ones.
    pub(crate) fn has_hot_keys(self) -> bool {
        matches!(self, Arm::TwemproxyHot | Arm::Shared | Arm::Hit)
    }

    /// Returns the arm of twemproxy that has the same keys.
    pub(crate) fn baseline(self) -> Arm {
        if self.has_hot_keys() { Arm::TwemproxyHot } else { Arm::Twemproxy }
    }
}

impl fmt::Display for Arm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Arm::Direct => "direct",
            Arm::Twemproxy => "twemproxy",
            Arm::Miss => "default, cold keys",
            Arm::Poll => "polling, cold keys",
            Arm::TwemproxyHot => "twemproxy, hot keys",
            Arm::Shared => "default, hot keys",
            Arm::Hit => "cache, hot keys",
        })
    }
}

impl Serialize for Arm {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
