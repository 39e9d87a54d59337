//! The state of a filter in `/api/status` and in `smartswitch stream status`.

use fabric_dataplane::counters::CounterSet;
use node_part::admin::say;
use node_part::right::Right;
use node_part::terminal::counted;
use serde::{Deserialize, Serialize};

use super::FilterConfig;

/// A filter in `/api/status`. The defaults stand for fields that older nodes lack.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FilterStatus {
    name: String,
    topic: Option<String>,
    /// The predicate.
    r#where: String,
    /// Whether datagrams that cannot be evaluated pass.
    passes_failures: bool,
    count_only: bool,
    /// Datagrams that matched.
    matched: u64,
    /// Datagrams that did not match.
    unmatched: u64,
    /// Datagrams that could not be evaluated.
    failed: u64,
    /// The reason why the last of those could not be evaluated.
    failure: Option<String>,
    /// Datagrams that passed, but did not become records.
    lost: u64,
    /// Datagrams in IPv4 fragments, which passed unfiltered.
    fragmented: u64,
    /// Datagrams over IPv6, which passed unfiltered.
    ipv6: u64,
    /// Other datagrams that passed unfiltered.
    bypassed: u64,
}

impl FilterStatus {
    pub(super) fn new(config: &FilterConfig, counters: &CounterSet) -> Self {
        let count = |name: &str| counters.total(name);
        let filter = &config.filter;
        Self {
            name: config.name.clone(),
            topic: config.topic.clone(),
            r#where: filter.predicate.source().to_owned(),
            passes_failures: filter.passes_failures,
            count_only: filter.count_only,
            matched: count("matched"),
            unmatched: count("unmatched"),
            failed: count("failed"),
            failure: filter.last_failure.reason(&filter.predicate),
            lost: count("lost"),
            fragmented: count("fragmented"),
            ipv6: count("ipv6"),
            bypassed: count("bypassed"),
        }
    }

    /// Redacts the predicate, and the last failure, which quotes a datagram.
    pub(super) fn redact(&mut self, right: Right) {
        right.redact(&mut self.r#where);
        self.failure.iter_mut().for_each(|failure| right.redact(failure));
    }

    /// Returns the filter's main counts as one line.
    pub(super) fn summary(&self) -> String {
        let Self { name, matched, unmatched, lost, .. } = self;
        let effect = match &self.topic {
            _ if self.count_only => "; it only counts".to_owned(),
            Some(topic) => format!(", {lost} lost on the way to topic {topic}"),
            None => String::new(),
        };
        let matched = counted(matched, "datagram");
        format!("filter {name}: {matched} matched, {unmatched} did not{effect}")
    }

    /// Prints the filter's lines of `stream status`.
    pub(crate) fn show(&self) {
        let Self { failed, fragmented, ipv6, bypassed, .. } = self;
        say(format_args!("{}", self.summary()));
        if fragmented + ipv6 + bypassed > 0 {
            say(format_args!(
                "  passed unfiltered: {fragmented} in fragments, {ipv6} over IPv6, {bypassed} others"
            ));
        }
        if *failed > 0 {
            let setting = if self.passes_failures { "pass" } else { "drop" };
            say(format_args!("  {failed} could not be evaluated (on_error = \"{setting}\")"));
        }
        if let Some(failure) = &self.failure {
            say(format_args!("  the last one, {failure}"));
        }
    }
}
