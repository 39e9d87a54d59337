//! The paths that one worker has seen lately: their sightings for the [`Health`](super::Health), and their trials.

use std::collections::HashMap;
use std::time::Duration;

use foldhash::fast::RandomState;

use super::{Cause, MAX_PATHS, Path, RETRY_S, Sighting};
use crate::time::Nanos;

/// Time between two reports.
const REPORT: Duration = Duration::from_millis(100);

// Flags of TCP.
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

#[derive(Default)]
struct Seen {
    /// The last packet that counts, until it is reported.
    sighting: Option<Sighting>,
    next_trial: Nanos,
    /// The client's port of the trial under way.
    trial: Option<u16>,
}

pub(super) struct Trials {
    paths: HashMap<Path, Seen, RandomState>,
    now: Nanos,
    next_report: Nanos,
}

impl Trials {
    pub(super) fn new() -> Self {
        Self { paths: HashMap::default(), now: Nanos(0), next_report: Nanos(0) }
    }

    /// Returns whether a client's segment from `port` is diverted. `bypass` is the state of its path.
    #[inline]
    pub(super) fn diverts(&mut self, path: Path, port: u16, flags: u8, bypass: Option<Cause>) -> bool {
        let is_syn = flags & (SYN | ACK) == SYN;
        let counts = is_syn || flags & RST != 0 || bypass.is_some();
        if !counts || self.paths.len() >= MAX_PATHS && !self.paths.contains_key(&path) {
            return bypass.is_none();
        }
        let seen = self.paths.entry(path).or_default();
        seen.sighting = Some(if flags & RST == 0 { Sighting::Attempt } else { Sighting::Reset });
        if is_syn {
            let is_repeated = seen.trial.take_if(|trial| *trial == port).is_some();
            if bypass == Some(Cause::NotDelivered) && !is_repeated && self.now >= seen.next_trial {
                seen.trial = Some(port);
                seen.next_trial = self.now + Duration::from_secs(RETRY_S.into());
            }
        }
        bypass.is_none() || seen.trial == Some(port)
    }

    /// Sets the time, and reports the sightings when they are due.
    pub(super) fn tick(&mut self, now: Nanos, mut report: impl FnMut((Path, Sighting))) {
        self.now = now;
        if now >= self.next_report {
            self.next_report = now + REPORT;
            self.paths.retain(|path, seen| {
                seen.sighting.take().into_iter().for_each(|sighting| report((*path, sighting)));
                now < seen.next_trial
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_takes_one_new_connection_and_lets_its_second_syn_pass() {
        let path = Path { client: [10, 0, 1, 1].into(), server: "10.0.9.1:80".parse().unwrap() };
        let (mut trials, lost, mut reported) = (Trials::new(), Some(Cause::NotDelivered), Vec::new());
        assert_eq!(
            [None, lost, lost, lost].map(|bypass| trials.diverts(path, 1, SYN, bypass)),
            [true, true, false, false]
        );
        trials.tick(Nanos(0) + Duration::from_secs(RETRY_S.into()), |sighting| reported.push(sighting));
        assert_eq!(reported, [(path, Sighting::Attempt)]);
        assert!(!trials.diverts(path, 2, SYN, Some(Cause::NoReturn)));
        let segments = [(1, ACK), (2, SYN), (3, SYN), (2, ACK), (2, SYN), (2, ACK)];
        let diverted = segments.map(|(port, flags)| trials.diverts(path, port, flags, lost));
        assert_eq!(diverted, [false, true, false, true, false, false]);
    }
}
