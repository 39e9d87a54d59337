//! Which requests are traced: one of `1 / sample`.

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

/// Picks one of so many requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sampling {
    period: u32,
}

impl Sampling {
    /// Picks the given share of requests, from 0 (none) to 1 (all).
    pub fn of_share(share: f64) -> Self {
        let period = if share > 0.0 { (1.0 / share).round().clamp(1.0, f64::from(u32::MAX)) } else { 0.0 };
        Self { period: period as u32 }
    }

    /// Returns how many requests there are for each one that is traced; 0 if none is.
    pub fn period(self) -> u32 {
        self.period
    }

    /// Returns whether this thread's next request is traced.
    pub fn picks(self) -> bool {
        thread_local! {
            static LEFT: Cell<u32> = const { Cell::new(0) };
        }
        // The longest period picks nothing, not even a thread's first request. Only clients then begin traces.
        if self.period == 0 || self.period == u32::MAX {
            return false;
        }
        LEFT.with(|left| {
            let picks = left.get() == 0;
            left.set(if picks { self.period - 1 } else { left.get() - 1 });
            picks
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_so_many_is_picked() {
        for (share, expected) in [(1.0, 1000), (0.01, 10), (0.0, 0), (f64::MIN_POSITIVE, 0)] {
            let sampling = Sampling::of_share(share);
            assert_eq!((0..1000).filter(|_| sampling.picks()).count(), expected, "{share}");
        }
    }
}
