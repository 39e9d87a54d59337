//! What is printed and saved.

use cluster_tests::bench::comparison::Comparison;
use cluster_tests::bench::report::{self, Section};
use cluster_tests::bench::results::Run;
use serde::Serialize;

use crate::box_cpu::BoxCpu;
use crate::capacity::Capacity;
use crate::defaults::Defaults;
use crate::flood::Flood;
use crate::rack::RackResults;

/// The results of one call of the program.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// When, where and how.
    #[serde(flatten)]
    pub(crate) run: Run,
    /// Section `box-cpu`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) box_cpu: Option<BoxCpu>,
    /// Section `capacity`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) capacity: Option<Capacity>,
    /// Section `defaults`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) defaults: Option<Defaults>,
    /// Section `flood`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) flood: Option<Flood>,
    /// Section `forms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) forms: Option<Comparison>,
    /// Section `guests`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) guests: Option<Comparison>,
    /// Section `rack`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rack: Option<RackResults>,
    /// Section `sizes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sizes: Option<Comparison>,
    /// Sections that could not be measured, and why.
    pub(crate) failures: Vec<String>,
}

impl report::Report for Report {
    fn run(&self) -> &Run {
        &self.run
    }

    fn sections(&self) -> Vec<Section> {
        let twemproxy = self.box_cpu.as_ref().and_then(|box_cpu| box_cpu.twemproxy_capacity);
        vec![
            Section::new("memswitch-box-cpu", self.box_cpu.iter().flat_map(BoxCpu::tables)),
            Section::new("memswitch-defaults", self.defaults.as_ref().map(|defaults| defaults.rows.table())),
            Section::new("memswitch-capacity", self.capacity.as_ref().map(Capacity::table)),
            Section::new("memswitch-flood", self.flood.as_ref().map(|flood| flood.table(twemproxy))),
            Section::new("memswitch-forms", self.forms.as_ref().map(Comparison::table)),
            Section::new("memswitch-guests", self.guests.as_ref().map(Comparison::table)),
            Section::new("memswitch-rack", self.rack.iter().flat_map(RackResults::tables)),
            Section::new("memswitch-sizes", self.sizes.as_ref().map(Comparison::table)),
        ]
    }

    fn failures(&self) -> Vec<&str> {
        let failures = self.failures.iter().chain(self.rack.iter().flat_map(|rack| &rack.failures));
        failures.map(String::as_str).collect()
    }
}
