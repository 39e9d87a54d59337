//! The datagrams of a filter that pass without its decision, and so never become records.

use std::time::{Duration, Instant};

use fabric_dataplane::counters::CounterSet;

/// The status has a note for this long after the last such datagram.
const NOTE_TTL: Duration = Duration::from_secs(3600);

/// A reason why datagrams pass unfiltered.
struct Cause {
    /// The field of `FilterCounters`.
    counter: &'static str,
    /// Completes the words "datagrams that".
    description: &'static str,
    remedy: &'static str,
}

const CAUSES: [Cause; 3] = [
    Cause {
        counter: "fragmented",
        description: "come in IP fragments",
        remedy: "let the senders shorten their lines, or raise the MTU of the network and `mtu` in [dataplane]",
    },
    Cause {
        counter: "ipv6",
        description: "come over IPv6",
        remedy: "give the senders the receiver's IPv4 address",
    },
    Cause {
        counter: "bypassed",
        description: "the worker cannot keep up with",
        remedy: "keep other programs off the worker's core, and see the limits in docs/interface.md",
    },
];

/// The state of one counter at the last check.
#[derive(Clone, Copy, Default)]
struct Reading {
    count: u64,
    last_growth: Option<Instant>,
}

/// Remembers when datagrams of one filter have last passed unfiltered, for each cause.
#[derive(Clone, Copy, Default)]
pub(super) struct Unfiltered([Reading; CAUSES.len()]);

impl Unfiltered {
    /// Notes which of the filter's counters have grown.
    pub(super) fn check(&mut self, counters: &CounterSet, now: Instant) {
        for (cause, reading) in CAUSES.iter().zip(&mut self.0) {
            let count = counters.total(cause.counter);
            if count > reading.count {
                *reading = Reading { count, last_growth: Some(now) };
            }
        }
    }

    /// Returns a note for each cause that has lately kept datagrams of the filter `name` from `topic`.
    pub(super) fn notes(&self, name: &str, topic: &str, now: Instant) -> Vec<String> {
        let mut notes = Vec::new();
        for (Cause { description, remedy, .. }, Reading { count, last_growth }) in CAUSES.iter().zip(self.0) {
            if last_growth.is_some_and(|time| now < time + NOTE_TTL) {
                notes.push(format!(
                    "datagrams that {description} pass filter `{name}` unread, and are missing in topic `{topic}` ({count} so far); {remedy}"
                ));
            }
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use stream::datagram::FilterCounters;

    use super::*;

    #[test]
    fn each_cause_has_a_note_that_ends_an_hour_after_its_last_datagram() {
        let counters = CounterSet::new::<FilterCounters>("filter", Some("a"), 1);
        let mut unfiltered = Unfiltered::default();
        let start = Instant::now();
        let mut notes_at = |minute: u64, added: FilterCounters| {
            let now = start + Duration::from_secs(60 * minute);
            counters.workers[0].add(&added);
            unfiltered.check(&counters, now);
            unfiltered.notes("a", "logs", now).len()
        };
        assert_eq!(notes_at(0, FilterCounters { matched: 1, ..FilterCounters::default() }), 0);
        assert_eq!(
            notes_at(1, FilterCounters { fragmented: 1, ipv6: 1, bypassed: 1, ..FilterCounters::default() }),
            3
        );
        assert_eq!(notes_at(60, FilterCounters { ipv6: 1, ..FilterCounters::default() }), 3);
        assert_eq!(notes_at(61, FilterCounters::default()), 1);
        assert_eq!(notes_at(120, FilterCounters::default()), 0);
    }
}
