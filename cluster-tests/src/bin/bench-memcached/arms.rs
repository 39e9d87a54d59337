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
    /// Through SmartSwitch without its cache; no key is read twice in a short time.
    Miss,
    /// Through twemproxy, with the keys of `hit`.
    TwemproxyHot,
    /// Through SmartSwitch with its cache; every key is hot.
    Hit,
}

impl Arm {
    /// All, in the order in which they are measured.
    pub(crate) const ALL: [Arm; 5] = [Arm::Direct, Arm::Twemproxy, Arm::Miss, Arm::TwemproxyHot, Arm::Hit];

    /// Whether the clients read the few hot keys, and not the many cold ones.
    pub(crate) fn has_hot_keys(self) -> bool {
        matches!(self, Arm::TwemproxyHot | Arm::Hit)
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
            Arm::Miss => "SmartSwitch, miss",
            Arm::TwemproxyHot => "twemproxy, hot keys",
            Arm::Hit => "SmartSwitch, hit",
        })
    }
}

impl Serialize for Arm {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
