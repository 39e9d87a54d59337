//! External functions as a part of the node: their status, their reload, and their places in the rack.
//!
//! The visits themselves are the workers' job: see [`fabric_dataplane::visit`].

pub mod cli;
pub(crate) mod config;
pub(crate) mod kernel;
pub mod kind;
mod names;
mod placement;
mod relay;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use fabric_dataplane::visit::{Chain, Function, Policy};
use fabric_quic::Services;
use futures_util::future::BoxFuture;
use naming::NodeId;
use naming_directory_part::Directory;
use node_part::config::Document;
use node_part::metrics::Metrics;
use node_part::node::Node;
use node_part::status::Status;
use node_part::{BoxError, Draining, Part};
use parking_lot::{Mutex, MutexGuard};

use crate::Packet;
use cli::FunctionStatus;
pub use config::FunctionConfig;

/// The part's access to the packet path.
pub struct Workers {
    pub(crate) chain: Arc<Chain<Packet>>,
    /// The map `rules` of each eBPF program.
    pub(crate) kernel_rules: Vec<kernel::RuleMap>,
    pub(crate) allocate: Box<dyn Fn() -> Option<Packet> + Send + Sync>,
    /// Wakes the worker that reads the chain's inbox.
    pub(crate) wake: Box<dyn Fn() + Send + Sync>,
}

/// The external functions of a node.
pub struct ExternalFunctions {
    workers: Workers,
    node: NodeId,
    rack: String,
    directory: OnceLock<Arc<Directory>>,
    others: Mutex<Others>,
    not_relayed: AtomicU64,
}

/// The node's knowledge of other nodes.
#[derive(Default)]
struct Others {
    places: Vec<names::Place>,
    /// One for each function.
    placements: Vec<placement::Placement>,
    /// The number in the tickets of each node that sends packets here.
    issuers: BTreeMap<NodeId, u64>,
}

impl ExternalFunctions {
    /// Returns the part.
    pub fn new(workers: Workers, node: &Node) -> Arc<Self> {
        let placements = workers.chain.functions.iter().map(|_| Default::default()).collect();
        Arc::new(Self {
            workers,
            node: node.id,
            rack: node.rack.as_str().to_owned(),
            directory: OnceLock::new(),
            others: Mutex::new(Others { placements, ..Others::default() }),
            not_relayed: AtomicU64::new(0),
        })
    }

    /// Declares the channel on which other nodes relay packets.
    pub fn declare(self: &Arc<Self>, services: &mut Services) {
        let weak = Arc::downgrade(self);
        let take = move |message: fabric_quic::Message| {
            if let Some(part) = weak.upgrade() {
                part.receive(message.from, message.bytes);
            }
        };
        services.messages_to(&relay::VISITS, take);
    }

    /// Shares the functions with the other nodes of `directory`. To be called before the part runs.
    pub fn join(&self, directory: Arc<Directory>) {
        _ = self.directory.set(directory);
    }

    fn others(&self) -> MutexGuard<'_, Others> {
        self.others.lock()
    }

    fn describe(&self) -> Vec<FunctionStatus> {
        let (others, policies) = (self.others(), self.workers.chain.policies());
        let describe = |(index, function): (usize, &Function)| {
            let mut packets = function.counters.totals();
            let back = packets["unchanged"] + packets["changed"] + packets["answered"];
            packets.insert("dropped".to_owned(), packets["sent"].saturating_sub(back));
            let served_by = function.runs_here().then_some(self.node).or(others.placements[index].chosen);
            let places = others.places.iter().filter(|place| place.function == function.name);
            FunctionStatus {
                name: function.name.clone(),
                served_by: served_by.map(|node| node.to_string()),
                runs_on: places.map(|place| (place.node.to_string(), place.rack.clone())).collect(),
                if_gone: if policies[index].passes_if_gone { "pass" } else { "drop" }.to_owned(),
                rules: policies[index].rules.iter().map(ToString::to_string).collect(),
                packets,
            }
        };
        self.workers.chain.functions.iter().enumerate().map(describe).collect()
    }
}

/// Returns the policy that `document` has for a function.
fn policy_in(document: &Document<'_>, name: &str) -> Option<Policy> {
    config::read(document, Vec::new())
        .into_iter()
        .find(|function| function.name == name)
        .map(|function| function.policy)
}

impl Part for ExternalFunctions {
    fn serves(&self) -> Vec<String> {
        self.workers.chain.functions.iter().map(|function| format!("function {}", function.name)).collect()
    }

    fn status(&self, status: &mut Status) {
        let mut functions = self.describe();
        for rule in functions.iter_mut().flat_map(|function| &mut function.rules) {
            status.right().redact(rule);
        }
        status.set("external_functions", &functions);
    }

    fn metrics(&self, metrics: &mut Metrics) {
        for FunctionStatus { name, served_by, packets, .. } in self.describe() {
            let labels = [("function", name.as_str())];
            let help = "Whether the function answers, here or on another node.";
            metrics.gauge("smartswitch_function_up", help, &labels, f64::from(served_by.is_some()));
            let help = "Packets that were sent to the function and have not come back.";
            metrics.gauge("smartswitch_function_dropped", help, &labels, packets["dropped"] as f64);
        }
        let help = "Packets dropped on their way to or from another node.";
        metrics.counter("smartswitch_function_not_relayed_total", help, &[], self.not_relayed.load(Relaxed));
    }

    fn troubles(&self) -> Vec<String> {
        let gone = self.describe().into_iter().filter(|function| function.served_by.is_none());
        let trouble = |FunctionStatus { name, if_gone, .. }| {
            format!(
                "function {name} answers no probes, so `if_gone = \"{if_gone}\"` applies; start it, and let it send back frames that are not IP"
            )
        };
        gone.map(trouble).collect()
    }

    fn reloads(&self, path: &str, new: &Document<'_>) -> bool {
        let Some((name, key)) = path.strip_prefix("function.").and_then(|rest| rest.split_once('.')) else {
            return false;
        };
        key != "socket"
            && self.workers.chain.functions.iter().any(|function| function.name == name)
            && policy_in(new, name).is_some()
    }

    fn reload(&self, new: &Document<'_>) -> Result<(), BoxError> {
        let Workers { chain, kernel_rules, .. } = &self.workers;
        let policy = |(function, old): (&Function, &Policy)| {
            policy_in(new, &function.name).unwrap_or_else(|| old.clone())
        };
        let policies: Arc<[Policy]> = chain.functions.iter().zip(&*chain.policies()).map(policy).collect();
        kernel_rules.iter().for_each(|map| map.write(policies.iter()));
        chain.set_policies(policies);
        Ok(())
    }

    /// The last packets of other parts may have to visit another node.
    fn outlives_others(&self) -> bool {
        true
    }

    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        Box::pin(async move {
            let part = Arc::clone(&self);
            let relay = tokio::task::spawn_blocking(move || {
                part.relay(part.directory.get().map(Arc::as_ref), &draining)
            });
            let Some(directory) = self.directory.get() else { return Ok(relay.await?) };
            tokio::select! {
                ended = relay => Ok(ended?),
                () = names::keep(&self, directory) => Ok(()),
            }
        })
    }
}
