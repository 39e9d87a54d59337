//! Decides when a command repeats a request that has failed for a reason that may pass. Rate limits are left to `pause`.

use std::collections::HashMap;
use std::time::Duration;

use crate::jobs::Report;

/// The longest pauses before the retries of one request.
const PAUSES: [Duration; 3] = [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4)];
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
    /// Returns whether a node gets an order again after the failure in `report`.
    pub(super) fn allows_retry(&self, report: &Report) -> bool {
        let has_outage = self.0.get(&report.node).is_some_and(|files| *files >= MAX_FAILED_FILES);
        report.retry_after_s.is_some() && !has_outage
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
    fn only_errors_that_may_pass_are_retried() {
        let is_retried = |seconds| FailedFiles::default().allows_retry(&failure("1", seconds));
        assert_eq!([None, Some(0)].map(is_retried), [false, true]);
    }

    #[test]
    fn a_rate_limit_is_recognized_in_the_reports_of_all_releases() {
        for (error, retry_after_s, is_limited) in [
            ("the origin answers 429 Too Many Requests", None, true),
            (
                "the origin does not send the rest of this version: it answers 429 Too Many Requests",
                None,
                true,
            ),
            ("the origin answers 503 Service Unavailable", Some(5), true),
            ("the origin answers 503 Service Unavailable", Some(0), false),
            ("it is down, or unknown to the directory", None, false),
        ] {
            let report = Report { error: Some(error.to_owned()), retry_after_s, ..Report::default() };
            assert_eq!(report.is_rate_limited(), is_limited, "{error}");
        }
    }

    #[test]
    fn a_node_with_an_outage_gets_no_retries_until_a_file_succeeds() {
        let mut failed = FailedFiles::default();
        (0..MAX_FAILED_FILES).for_each(|_| failed.note(&failure("1", Some(0))));
        let is_retried = |failed: &FailedFiles, node| failed.allows_retry(&failure(node, Some(0)));
        assert_eq!([is_retried(&failed, "1"), is_retried(&failed, "2")], [false, true]);
        failed.note(&Report { node: "1".to_owned(), ..Report::default() });
        assert!(is_retried(&failed, "1"));
    }
}
