//! Reports that somebody has removed the node's TC programs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Time for which the status mentions a removal. The program is back within a second, so nobody would see a shorter note.
const NOTE_TTL: Duration = Duration::from_secs(600);

/// The interfaces that have lost a program lately, each with the time of its last loss.
#[derive(Debug, Default)]
pub struct Removals(BTreeMap<String, Instant>);

impl Removals {
    /// Records that a program was gone from `interface`, and is attached again. Logs it, unless the status mentions that interface already.
    pub fn record(&mut self, interface: &str) {
        self.0.retain(|_, removed| removed.elapsed() < NOTE_TTL);
        if self.0.insert(interface.to_owned(), Instant::now()).is_none() {
            tracing::warn!("{}", describe(interface));
        }
    }

    /// Returns the note for the status, if there were removals lately.
    pub fn note(&self) -> Option<String> {
        let recent = self.0.iter().filter(|(_, removed)| removed.elapsed() < NOTE_TTL);
        let interfaces: Vec<&str> = recent.map(|(interface, _)| interface.as_str()).collect();
        (!interfaces.is_empty()).then(|| describe(&interfaces.join(", ")))
    }
}

fn describe(interfaces: &str) -> String {
    format!(
        "somebody has removed the node's TC program from {interfaces}, and the node has attached it again; \
         let other tools keep the qdisc `clsact` and the eBPF links there"
    )
}
