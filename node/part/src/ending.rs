//! How a request for a file or a block has ended for its client.

use std::time::Duration;

use node_budget::Counter;

use crate::metrics::Metrics;
use crate::report::Traffic;

/// A client that leaves in the middle of a response has given up if it has waited this long for the next bytes.
pub const GIVE_UP_WAIT: Duration = Duration::from_secs(1);

/// The end of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The client has got a whole response that is no error.
    Complete,
    /// The request was refused because of the client: it may not read, or wants something that does not exist.
    ClientError,
    /// The request was refused because the node or its origin has failed, or limits its rate.
    ServerError,
    /// The response has broken off.
    Cut,
    /// The client has left before the response began, or after [`GIVE_UP_WAIT`] without further bytes.
    GaveUp,
    /// The client has left while bytes were flowing. That is normal: it has seeked, or has enough.
    Left,
}

impl Ending {
    const ALL: [Self; 6] =
        [Self::Complete, Self::ClientError, Self::ServerError, Self::Cut, Self::GaveUp, Self::Left];

    /// Returns its name in metrics, in the log and in traces.
    pub fn name(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::ClientError => "client_error",
            Self::ServerError => "server_error",
            Self::Cut => "cut",
            Self::GaveUp => "gave_up",
            Self::Left => "left",
        }
    }
}

/// The number of requests with each ending.
#[derive(Default)]
pub struct Endings([Counter; Ending::ALL.len()]);

impl Endings {
    /// Counts a request.
    pub fn add(&self, ending: Ending) {
        self.0[ending as usize].add(1);
    }

    /// Returns the number of requests, and of those that failed.
    pub fn traffic(&self) -> Traffic {
        let count = |ending: Ending| self.0[ending as usize].get();
        let failures = [Ending::ServerError, Ending::Cut, Ending::GaveUp].map(count).iter().sum();
        Traffic { requests: Ending::ALL.map(count).iter().sum(), failures, ..Traffic::default() }
    }

    /// Adds the counter `name` to `metrics`, with the further label `result`. Each ending has a series, also at 0.
    pub fn collect(&self, metrics: &mut Metrics, name: &str, help: &str, labels: &[(&str, &str)]) {
        for ending in Ending::ALL {
            let labels = [labels, &[("result", ending.name())]].concat();
            metrics.counter(name, help, &labels, self.0[ending as usize].get());
        }
    }
}
