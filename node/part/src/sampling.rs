//! Which requests are traced: the share `sample`.

use std::cell::Cell;

/// Target of the spans that are exported. The log never shows them.
pub const TRACE: &str = "trace";

/// How traces name the keys of requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TracedKeys {
    /// By a hash that only the node can compute, because keys may tell who does what.
    #[default]
    Hash,
    /// As they are.
    Plain,
}

/// The unit of shares is a billionth, so that decimal shares are exact.
const WHOLE: u32 = 1_000_000_000;

/// Picks a share of the requests. The default traces nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sampling {
    billionths: u32,
    follows: Follows,
}

/// The decisions of clients that take precedence over the share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Follows {
    #[default]
    Nobody,
    SampledParents,
    AllParents,
}

impl Sampling {
    /// Picks the given share of requests, from 0 (none) to 1 (all). Unless it is 0, also picks those that their clients trace.
    pub fn of_share(share: f64) -> Self {
        let billionths = (share.clamp(0.0, 1.0) * f64::from(WHOLE)).round() as u32;
        Self { billionths, follows: if share > 0.0 { Follows::SampledParents } else { Follows::Nobody } }
    }

    /// Follows a client's decision either way, and picks the given share of the other requests. That is OpenTelemetry's `ParentBased`.
    pub fn parent_based(share: f64) -> Self {
        Self { follows: Follows::AllParents, ..Self::of_share(share) }
    }

    /// Returns the share of the requests without a parent that are traced, from 0 to 1.
    pub fn share(self) -> f64 {
        f64::from(self.billionths) / f64::from(WHOLE)
    }

    /// Whether no request is traced, whatever its client says.
    pub fn is_off(self) -> bool {
        self.follows == Follows::Nobody
    }

    /// Returns whether this thread's next request is traced, if it belongs to a client's trace.
    pub fn picks_child(self, is_parent_sampled: bool) -> bool {
        match self.follows {
            Follows::Nobody => false,
            Follows::SampledParents => is_parent_sampled || self.picks(),
            Follows::AllParents => is_parent_sampled,
        }
    }

    /// Returns whether this thread's next request is traced, if it has no parent.
    pub fn picks(self) -> bool {
        thread_local! {
            /// Each request takes its share from this amount. The one that finds too little is picked, and adds a whole.
            static LEFT: Cell<u32> = const { Cell::new(0) };
        }
        if self.billionths == 0 {
            return false;
        }
        let left = LEFT.get();
        let picks = left < self.billionths;
        LEFT.set(if picks { left + WHOLE - self.billionths } else { left - self.billionths });
        picks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_is_picked() {
        for (share, expected) in
            [(1.0, 1000), (0.7, 700), (0.4, 400), (0.01, 10), (0.0, 0), (f64::MIN_POSITIVE, 0)]
        {
            let sampling = Sampling::of_share(share);
            assert_eq!((0..1000).filter(|_| sampling.picks()).count(), expected, "{share}");
        }
    }

    #[test]
    fn only_a_parent_based_sampler_follows_a_parent_either_way() {
        for (sampling, expected) in [
            (Sampling::of_share(0.0), [false, false]),
            (Sampling::of_share(f64::MIN_POSITIVE), [true, false]),
            (Sampling::of_share(1.0), [true, true]),
            (Sampling::parent_based(0.0), [true, false]),
            (Sampling::parent_based(1.0), [true, false]),
        ] {
            assert_eq!(
                [true, false].map(|is_sampled| sampling.picks_child(is_sampled)),
                expected,
                "{sampling:?}"
            );
        }
    }
}
