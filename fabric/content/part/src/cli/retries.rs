//! Decides when a command repeats a request that has failed for a reason that may pass.

use std::collections::HashMap;
use std::time::Duration;

use crate::jobs::Report;

/// The longest pauses before the retries of one request.
const PAUSES: [Duration; 3] = [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4)];
/// Maximum `Retry-After` that a command waits for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);
/// A node gets no retries after so many files in a row have failed there despite them. Each further file would hold up the other nodes.
const MAX_FAILED_FILES: u32 = 32;

/// Returns the pauses before the retries of one request. They are random, so that requests that fail together spread out.
pub(super) fn pauses() -> impl Iterator<Item = Duration> {
    PAUSES.into_iter().map(|pause| pause.mul_f64(0.5 + fastrand::f64() / 2.0))
}

/// The number of files in a row that have failed at each node for a reason that may pass.
#[derive(Default)]
pub(super) struct FailedFiles(HashMap<String, u32>);

impl FailedFiles {
    /// Returns the least pause before a node gets an order again. `None` if its last `report` is final.
    pub(super) fn retry_after(&self, report: &Report) -> Option<Duration> {
        let pause = Duration::from_secs(report.retry_after_s?);
        let has_outage = self.0.get(&report.node).is_some_and(|files| *files >= MAX_FAILED_FILES);
        (report.error.is_some() && pause <= MAX_RETRY_AFTER && !has_outage).then_some(pause)
    }

    /// Notes the final report of a node about a file.
    pub(super) fn note(&mut self, report: &Report) {
        if report.retry_after_s.is_some() {
            let files = self.0.entry(report.node.clone()).or_default();
            *files = files.saturating_add(1);
        } else {
            self.0.remove(&report.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(node: &str, retry_after_s: Option<u64>) -> Report {
        Report { node: node.to_owned(), error: Some("no".to_owned()), retry_after_s, ..Report::default() }
    }

    #[test]
    fn only_errors_that_pass_soon_are_retried() {
        let pause = |seconds| FailedFiles::default().retry_after(&failure("1", seconds));
        assert_eq!([None, Some(7), Some(3600)].map(pause), [None, Some(Duration::from_secs(7)), None]);
    }

    #[test]
    fn a_node_with_an_outage_gets_no_retries_until_a_file_succeeds() {
        let mut failed = FailedFiles::default();
        (0..MAX_FAILED_FILES).for_each(|_| failed.note(&failure("1", Some(0))));
        let is_retried = |failed: &FailedFiles, node| failed.retry_after(&failure(node, Some(0))).is_some();
        assert_eq!([is_retried(&failed, "1"), is_retried(&failed, "2")], [false, true]);
        failed.note(&Report { node: "1".to_owned(), ..Report::default() });
        assert!(is_retried(&failed, "1"));
    }
}
