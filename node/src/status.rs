//! The state of the node and all its parts.

pub mod ask;
pub mod fleet;

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use node_budget::Budget;
use node_part::metrics::Metrics;
use node_part::report::{Report, Setting};
use node_part::right::Right;
use node_part::status::Status;
use node_part::{BoxError, Part, watchdog};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::certificates::Certificate;
use crate::memory;
use crate::telemetry::TraceProblem;

/// The parts of the running node, for the admin server.
pub(crate) struct Registry {
    name: String,
    version: &'static str,
    started: Instant,
    budget: Budget,
    entries: Mutex<Vec<Entry>>,
    certificates: Mutex<Vec<Certificate>>,
    trace_problem: TraceProblem,
}

#[derive(Clone)]
struct Entry {
    name: &'static str,
    /// `None` while the part cannot be opened.
    part: Option<Arc<dyn Part>>,
    routes: Router,
    troubles: Vec<String>,
    /// The fault of a part that has ended by itself.
    end: Option<String>,
}

impl Entry {
    fn describe(self) -> PartStatus {
        let Self { name, part, mut troubles, end, .. } = self;
        let name = name.to_owned();
        if let Some(fault) = end {
            return PartStatus { name, faults: vec![fault], ..PartStatus::default() };
        }
        let Some(part) = part else { return PartStatus { name, troubles, ..PartStatus::default() } };
        troubles.extend(watchdog::trouble(&name));
        PartStatus {
            name,
            runs: true,
            serves: part.serves(),
            troubles,
            notes: part.notes(),
            faults: [part.faults(), part.external_faults()].concat(),
            details: part.details(),
        }
    }
}

/// A part, as `/api/status` has it under `parts`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PartStatus {
    /// The part's name, such as `kafka`.
    pub name: String,
    /// Whether the part has started, and has not ended.
    pub runs: bool,
    /// What the part serves, and where.
    pub serves: Vec<String>,
    /// What the part waits for.
    pub troubles: Vec<String>,
    /// What works worse than it could.
    #[serde(default)]
    pub notes: Vec<String>,
    /// What has failed while the part still serves.
    #[serde(default)]
    pub faults: Vec<String>,
    /// The state of the part's resources, for people.
    #[serde(default)]
    pub details: Vec<String>,
}

impl PartStatus {
    /// Returns the part as a client with this right sees it.
    pub(crate) fn redacted(mut self, right: Right) -> Self {
        for messages in [&mut self.troubles, &mut self.notes, &mut self.faults, &mut self.details] {
            messages.iter_mut().for_each(|message| right.redact_message(message));
        }
        self
    }

    /// Describes the part for people: one line, and one more for each trouble, fault, note and detail.
    pub fn lines(&self) -> Vec<String> {
        let state = match (self.runs, self.faults.is_empty()) {
            (true, _) => self.services(),
            (false, true) => "not started".to_owned(),
            (false, false) => "not running".to_owned(),
        };
        let troubles = self.troubles.iter().map(|trouble| format!("  WAITS: {trouble}"));
        let notes = self.notes.iter().map(|note| format!("  NOTE: {note}"));
        let faults = self.faults.iter().map(|fault| format!("  FAULT: {fault}"));
        let details = self.details.iter().map(|detail| format!("  {detail}"));
        let head = std::iter::once(format!("{:<10} {state}", self.name));
        head.chain(troubles).chain(faults).chain(notes).chain(details).collect()
    }

    /// Lists what the part serves, without repeating the part's name at the start.
    fn services(&self) -> String {
        let list = self.serves.join(", ");
        match list.split_once(' ') {
            Some((first, rest)) if first.eq_ignore_ascii_case(&self.name) => rest.to_owned(),
            _ => list,
        }
    }
}

/// The node itself, as `/api/status` has it under `node`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Name of the node.
    pub name: String,
    /// Version of the binary with its commit, such as `0.3.0+1a2b3c4d`.
    pub version: String,
    /// Seconds since the start.
    pub uptime_seconds: f64,
}

impl Registry {
    /// A registry without parts. `name` is the node's.
    pub(crate) fn new(
        name: String,
        version: &'static str,
        started: Instant,
        budget: Budget,
        trace_problem: TraceProblem,
    ) -> Self {
        Self {
            name,
            version,
            started,
            budget,
            entries: Mutex::default(),
            certificates: Mutex::default(),
            trace_problem,
        }
    }

    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.entries.lock()
    }

    /// Returns the certificates that are in use.
    pub(crate) fn certificates(&self) -> MutexGuard<'_, Vec<Certificate>> {
        self.certificates.lock()
    }

    fn change<T>(&self, name: &'static str, change: impl FnOnce(&mut Entry) -> T) -> T {
        let mut entries = self.entries();
        let index = entries.iter().position(|entry| entry.name == name).unwrap_or_else(|| {
            entries.push(Entry { name, part: None, routes: Router::new(), troubles: Vec::new(), end: None });
            entries.len() - 1
        });
        change(&mut entries[index])
    }

    /// Notes a part that was opened.
    pub(crate) fn add(&self, name: &'static str, part: &Arc<dyn Part>) {
        let routes = Arc::clone(part).routes();
        self.change(name, |entry| (entry.part, entry.routes) = (Some(Arc::clone(part)), routes));
    }

    /// Notes that a part has ended by itself.
    pub(crate) fn set_ended(&self, part: &'static str, error: &BoxError) {
        tracing::error!(part, %error, "a part has ended; the others continue");
        self.change(part, |entry| entry.end = Some(format!("it has ended: {error}; restart the node")));
    }

    /// Forgets a part that the configuration does not have.
    pub(crate) fn remove(&self, name: &str) {
        self.entries().retain(|entry| entry.name != name);
    }

    /// Notes the troubles of a part, and logs the new ones. Returns whether the last one has just ended.
    pub(crate) fn set_troubles(&self, part: &'static str, troubles: Vec<String>) -> bool {
        let before = self.change(part, |entry| std::mem::replace(&mut entry.troubles, troubles.clone()));
        for trouble in troubles.iter().filter(|trouble| !before.contains(trouble)) {
            tracing::warn!(part, "a part waits, and tries again: {trouble}");
        }
        let has_recovered = troubles.is_empty() && !before.is_empty();
        if has_recovered {
            tracing::info!(part, "a part is no longer waiting");
        }
        has_recovered
    }

    /// Returns the parts that were opened.
    pub(crate) fn parts(&self) -> Vec<Arc<dyn Part>> {
        self.entries().iter().filter_map(|entry| entry.part.clone()).collect()
    }

    /// Returns the parts that were opened, with their names.
    pub(crate) fn named_parts(&self) -> Vec<(&'static str, Arc<dyn Part>)> {
        self.entries().iter().filter_map(|entry| Some((entry.name, entry.part.clone()?))).collect()
    }

    /// Returns the part with this name, if it is open.
    pub(crate) fn part(&self, name: &str) -> Option<Arc<dyn Part>> {
        self.entries().iter().find(|entry| entry.name == name)?.part.clone()
    }

    /// Returns the routes of all parts that were opened.
    pub(crate) fn routes(&self) -> Router {
        self.entries().iter().map(|entry| entry.routes.clone()).fold(Router::new(), Router::merge)
    }

    /// Describes the parts that serve something, wait for something, or have a fault.
    pub(crate) fn describe(&self) -> Vec<PartStatus> {
        let entries = self.entries().clone();
        entries
            .into_iter()
            .map(Entry::describe)
            .chain([self.describe_certificates()])
            .filter(|part| [&part.serves, &part.troubles, &part.faults].iter().any(|lines| !lines.is_empty()))
            .chain(self.describe_traces())
            .collect()
    }

    /// Describes why traces are not sent, as the note of a part `traces`. Clients do not suffer, so that is no fault.
    fn describe_traces(&self) -> Option<PartStatus> {
        let notes = vec![self.trace_problem.get()?];
        Some(PartStatus { name: "traces".to_owned(), runs: true, notes, ..PartStatus::default() })
    }

    /// Describes the expired certificates as the faults of a part `tls`, because several parts may use one file.
    fn describe_certificates(&self) -> PartStatus {
        let faults = self.certificates().iter().filter_map(Certificate::fault).collect();
        PartStatus { name: "tls".to_owned(), runs: true, faults, ..PartStatus::default() }
    }

    /// Returns the state of everything, as a client with this right sees it.
    pub(crate) fn status(&self, right: Right) -> Status {
        let mut status = Status::new(right);
        let node = NodeStatus {
            name: self.name.clone(),
            version: self.version.to_owned(),
            uptime_seconds: self.started.elapsed().as_secs_f64(),
        };
        status.set("node", &node);
        status.set("buffers", &memory::status(&self.budget));
        status.set("parts", &Vec::from_iter(self.describe().into_iter().map(|part| part.redacted(right))));
        let Report { traffic, mut upstreams, .. } = self.report();
        upstreams
            .iter_mut()
            .flat_map(|upstream| &mut upstream.problem)
            .for_each(|text| right.redact_message(text));
        status.set("traffic", &traffic);
        status.set("upstreams", &upstreams);
        self.parts().iter().for_each(|part| part.status(&mut status));
        status
    }

    /// Returns the node's summary for the view of the fleet.
    pub(crate) fn report(&self) -> Report {
        let problems = |PartStatus { name, troubles, faults, .. }| {
            let part = self.part(&name);
            let is_own = move |problem: &String| !part.as_ref().is_some_and(|part| part.is_outage(problem));
            troubles.into_iter().chain(faults).filter(is_own).map(move |problem| format!("{name}: {problem}"))
        };
        let mut report = Report {
            name: self.name.clone(),
            version: self.version.to_owned(),
            uptime_ms: self.started.elapsed().as_millis() as u64,
            problems: self.describe().into_iter().flat_map(problems).collect(),
            ..Report::default()
        };
        self.parts().iter().for_each(|part| part.report(&mut report));
        report
    }

    /// Returns all counters and gauges.
    pub(crate) fn metrics(&self) -> Metrics {
        let mut metrics = Metrics::default();
        let labels = [("node", self.name.as_str()), ("version", self.version)];
        let help = "Always 1; its labels name the node, and the version with its commit.";
        metrics.gauge("smartswitch_info", help, &labels, 1.0);
        let uptime = self.started.elapsed().as_secs_f64();
        metrics.gauge("smartswitch_uptime_seconds", "Seconds since the node started.", &[], uptime);
        for PartStatus { name, runs, troubles, faults, .. } in self.describe() {
            let labels = [("part", name.as_str())];
            metrics.gauge("smartswitch_part_runs", "1 if the part has started.", &labels, f64::from(runs));
            let help = "Problems that make the part unhealthy; `smartswitch status` lists them.";
            metrics.gauge("smartswitch_part_troubles", help, &labels, troubles.len() as f64);
            let help = "Failures that do not stop the part from serving; `smartswitch status` lists them.";
            metrics.gauge("smartswitch_part_faults", help, &labels, faults.len() as f64);
        }
        for Setting { kind, name, aspect, digest } in &self.report().settings {
            let help =
                "A digest of one aspect of a pool, route or origin. Nodes that agree have the same value.";
            let labels = [("kind", kind.as_str()), ("name", name), ("aspect", aspect)];
            metrics.gauge("smartswitch_setting_digest", help, &labels, f64::from(*digest));
        }
        memory::collect(&self.budget, &mut metrics);
        self.certificates().iter().for_each(|certificate| certificate.collect(&mut metrics));
        self.parts().iter().for_each(|part| part.metrics(&mut metrics));
        metrics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_its_part_once() {
        for (name, serves, line) in [
            ("memcached", "memcached [::1]:11211 (tcp)", "memcached  [::1]:11211 (tcp)"),
            ("memcached", "pool memcached [::1]:11211", "memcached  pool memcached [::1]:11211"),
            ("kafka", "Kafka [::1]:9092", "kafka      [::1]:9092"),
        ] {
            let serves = vec![serves.to_owned()];
            let part = PartStatus { name: name.to_owned(), runs: true, serves, ..PartStatus::default() };
            assert_eq!(part.lines(), [line]);
        }
    }
}
