//! The TC fast path: decides whether the host interface gets [its program](fabric_dpdk::egress), and keeps that up to date.

use std::collections::BTreeSet;
use std::sync::Arc;

use fabric_dataplane::io::PortId;
use fabric_dataplane::packet::tcp;
use fabric_dataplane::stations::StationsConfig;
use fabric_dataplane::visit::Rule;
use fabric_dpdk::{Clock, EgressProgram, KernelError, PortSpec};
use fabric_tc::Removals;

use crate::Functions;
use crate::config::{Config, KernelPath};
use crate::external::kernel::RuleMap;

/// The program on the host interface.
pub(crate) struct Egress {
    pub(crate) program: EgressProgram,
    pub(crate) rules: RuleMap,
    /// The note for the status, if the kernel has refused to attach the program.
    refusal: Option<String>,
    removals: Removals,
    interface: String,
    clock: Clock,
}

impl Egress {
    /// Loads and attaches the program. Returns `None` if the configuration has no use for it.
    pub(crate) fn start(
        config: &Config,
        names: &[(String, PortSpec)],
        functions: &[Arc<dyn Functions>],
        table: StationsConfig,
        clock: Clock,
    ) -> Result<Option<Self>, KernelError> {
        let Some(interface) = config.host_interface.clone() else { return Ok(None) };
        let Some(address) = config.address else { return Ok(None) };
        let has_xdp_port = names.iter().any(|(_, device)| device.is_xdp());
        // Only a worker adds the tag of the node's VLAN.
        if config.kernel_path == KernelPath::Never || config.vlan.is_some() || !has_xdp_port {
            return Ok(None);
        }
        let program = EgressProgram::load(table, config.host_port(), config.mac, address.addr())?;
        let watched: BTreeSet<u16> =
            functions.iter().flat_map(|functions| functions.host_tcp_ports()).collect();
        let fixed = watched.into_iter().map(|port| Rule { port: Some(port), ..Rule::default() }).collect();
        let rules = RuleMap { words: program.rules, protocol: tcp::PROTOCOL, fixed };
        rules.write(config.functions.iter().map(|function| &function.policy));
        for (port, (_, device)) in (0..).map(PortId).zip(names) {
            program.enable_port(port, device);
        }
        let mut egress =
            Self { program, rules, refusal: None, removals: Removals::default(), interface, clock };
        egress.attach();
        Ok(Some(egress))
    }

    /// Runs the program on the host interface, if that is new, or somebody has removed the program.
    pub(crate) fn attach(&mut self) {
        match self.program.attach(&self.interface) {
            Ok(was_removed) => {
                self.refusal = None;
                if was_removed {
                    self.removals.record(&self.interface);
                }
            }
            Err(error) => {
                self.refusal.get_or_insert_with(|| report_refusal(&error));
            }
        }
    }

    /// Returns the note for the status, if the program does not run, or was gone lately.
    pub(crate) fn note(&self) -> Option<String> {
        self.refusal.clone().or_else(|| self.removals.note())
    }

    /// Tells the program the time, so that its stations expire.
    pub(crate) fn update_time(&self) {
        self.program.set_time(self.clock.now());
    }
}

/// Logs that the kernel has refused the program, and returns the note for the status.
pub(crate) fn report_refusal(error: &KernelError) -> String {
    let note = format!(
        "workers carry all TCP of the host interface, at a higher CPU cost, because its TC program does not run: {error}; \
         the program needs Linux 6.1 with the modules sch_ingress and cls_bpf"
    );
    tracing::warn!("{note}");
    note
}
