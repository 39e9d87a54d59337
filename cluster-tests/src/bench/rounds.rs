//! The samples and failures of a benchmark that repeats its measurements in rounds.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::spread::Spread;

/// The samples of one measurement, by round. A round that failed has none.
#[derive(Debug)]
pub struct Rounds<S>(BTreeMap<usize, S>);

impl<S> Default for Rounds<S> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<S> Rounds<S> {
    /// Adds the sample of a round.
    pub fn insert(&mut self, round: usize, sample: S) {
        self.0.insert(round, sample);
    }

    /// The spread of a figure, over the samples that have it.
    pub fn spread<F: Into<Option<f64>>>(&self, figure: impl Fn(&S) -> F) -> Option<Spread> {
        Spread::of(self.0.values().filter_map(|sample| figure(sample).into()))
    }

    /// The spread of a figure, divided by that of `base` in the same round.
    pub fn relative<F: Into<Option<f64>>>(&self, base: &Self, figure: impl Fn(&S) -> F) -> Option<Spread> {
        let ratio = |(round, sample)| Some(figure(sample).into()? / figure(base.0.get(round)?).into()?);
        Spread::of(self.0.iter().filter_map(ratio))
    }

    /// The spread of a figure, less that of `base` in the same round.
    pub fn above(&self, base: &Self, figure: impl Fn(&S) -> f64) -> Option<Spread> {
        let difference = |(round, sample)| Some(figure(sample) - figure(base.0.get(round)?));
        Spread::of(self.0.iter().filter_map(difference))
    }

    /// The sum of a count over all rounds.
    pub fn sum(&self, count: impl Fn(&S) -> u64) -> u64 {
        self.0.values().map(count).sum()
    }
}

/// The measurements that failed, and how often.
#[derive(Debug, Default)]
pub struct Failures(BTreeMap<String, usize>);

impl Failures {
    /// Notes a failure.
    pub fn add(&mut self, what: impl Display, error: impl Display) {
        *self.0.entry(format!("{what}: {error}")).or_default() += 1;
    }

    /// One line of a report for each distinct failure.
    pub fn lines(&self) -> Vec<String> {
        let line = |(what, times): (&String, &usize)| match times {
            1 => what.clone(),
            _ => format!("{what} ({times} times)"),
        };
        self.0.iter().map(line).collect()
    }
}
