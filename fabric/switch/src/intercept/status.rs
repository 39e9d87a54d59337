//! What is intercepted, and why not: for the status, the metrics and the log.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fabric_dataplane::intercept::Cause;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use node_part::metrics::Metrics;
use node_part::report::{Report, Upstream};
use node_part::status::Status;
use node_part::{BoxError, Draining, Part};
use serde_json::{Value, json};

use super::Interceptor;
use super::server::Server;

/// Occurs in the trouble about a server that is down.
const SERVER_DOWN: &str = "the server does not answer";

/// Why clients reach a server directly.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Why {
    #[error("its first probe is under way")]
    Starting,
    #[error("its name is not resolved: {0}; check the name, and /etc/resolv.conf")]
    Unresolved(String),
    #[error("it is an address of this machine; only other machines can be intercepted")]
    Local,
    #[error(
        "the node lacks a capability; give it CAP_NET_ADMIN, and CAP_NET_BIND_SERVICE for a port below 1024"
    )]
    Rights,
    #[error(
        "the node cannot listen there: {0}; nothing else may listen at that address, or at that port of all addresses"
    )]
    Port(String),
    #[error("{SERVER_DOWN}: {0}; clients see that themselves until it is back")]
    Down(String),
    #[error(
        "no packets of `clients` pass this machine; it must be their switch, their router, or a Linux bridge with an address in their network"
    )]
    NoPath,
    #[error("the kernel has no rules for it: {0}")]
    Kernel(String),
    #[error("{0}")]
    Firewall(String),
    #[error(
        "this machine translates its address (DNAT), as kube-proxy does; name the servers behind that address instead"
    )]
    Translated,
    #[error(
        "the diverted connections of {0} do not reach the node, so they pass uncached; add `meta mark 83 accept` to the firewall's input chain, after rules that drop the clients that `forward` denies, and check `rp_filter` and the route to the clients"
    )]
    NotDelivered(String),
    #[error(
        "the server's replies to {0} do not return through this machine, so their connections pass uncached; route both directions through it, or remove them from `clients`"
    )]
    NoReturn(String),
}

impl Why {
    /// Whether the cause is the network around the node, whose health check then passes.
    fn is_fault(&self) -> bool {
        matches!(self, Self::Translated | Self::NotDelivered(_) | Self::NoReturn(_))
    }
}

/// The value of `state` in the status and in metrics.
fn label(state: &Result<(), Why>) -> &'static str {
    match state {
        Ok(()) => "intercepted",
        Err(Why::Starting) => "starting",
        Err(Why::Unresolved(_)) => "unresolved",
        Err(Why::Local) => "local",
        Err(Why::Rights) => "no_rights",
        Err(Why::Port(_)) => "port_taken",
        Err(Why::Down(_)) => "server_down",
        Err(Why::NoPath) => "no_path",
        Err(Why::Kernel(_)) => "kernel_refuses",
        Err(Why::Firewall(_)) => "firewall",
        Err(Why::Translated) => "translated",
        Err(Why::NotDelivered(_)) => "not_delivered",
        Err(Why::NoReturn(_)) => "no_return_path",
    }
}

/// One address of a server.
struct Row {
    owner: String,
    server: String,
    address: Option<SocketAddrV4>,
    state: Result<(), Why>,
    /// The number of clients whose connections have failed, and that bypass the node.
    bypassed: usize,
}

impl Row {
    fn problem(&self, why: &Why) -> String {
        format!("{} is not intercepted: {why}", self.name())
    }

    fn name(&self) -> String {
        let address =
            self.address.map(|address| address.to_string()).filter(|address| *address != self.server);
        let address = address.map(|address| format!(" at {address}")).unwrap_or_default();
        format!("{}{address} ({})", self.server, self.owner)
    }
}

impl Interceptor {
    fn open_servers(&self) -> Vec<Arc<Server>> {
        self.0.servers.lock().iter().filter(|server| server.is_open()).cloned().collect()
    }

    fn rows(&self) -> Vec<Row> {
        let (outcomes, mut rows) = (self.0.outcomes.lock().clone(), Vec::new());
        let bypass = self.0.diverted.borrow().bypass.clients();
        for server in self.open_servers() {
            let service = server.service();
            rows.extend(server.states().into_iter().map(|(address, state)| {
                let outcome = address.and_then(|address| outcomes.get(&address)).cloned();
                let failed = |cause| {
                    address.and_then(|address| bypass.get(&(address, cause)).cloned()).unwrap_or_default()
                };
                let [not_delivered, no_return] = [Cause::NotDelivered, Cause::NoReturn].map(failed);
                let fault = server
                    .is_translated()
                    .then_some(Why::Translated)
                    .or(name_clients(&not_delivered).map(Why::NotDelivered))
                    .or(name_clients(&no_return).map(Why::NoReturn));
                let state = state.and(outcome.unwrap_or(Err(Why::Starting))).and(fault.map_or(Ok(()), Err));
                let bypassed = not_delivered.len() + no_return.len();
                Row { owner: service.owner.clone(), server: service.server.clone(), address, state, bypassed }
            }));
        }
        rows
    }

    /// Describes the servers that are not intercepted for one of the `wanted` reasons.
    fn problems(&self, wanted: fn(&Why) -> bool) -> Vec<String> {
        let problem = |row: &Row| {
            let why = row.state.as_ref().err().filter(|why| wanted(why))?;
            Some(row.problem(why))
        };
        self.rows().iter().filter_map(problem).collect()
    }
}

fn name_clients(clients: &[Ipv4Addr]) -> Option<String> {
    match clients {
        [] => None,
        [one] => Some(one.to_string()),
        [first, ..] => Some(format!("{} clients, such as {first},", clients.len())),
    }
}

impl Part for Interceptor {
    fn serves(&self) -> Vec<String> {
        self.rows().iter().filter(|row| row.state.is_ok()).map(Row::name).collect()
    }

    fn status(&self, status: &mut Status) {
        let describe = |Row { owner, server, address, state, bypassed }: Row| {
            let why = state.as_ref().err().map(ToString::to_string);
            json!({ "owner": owner, "server": server, "address": address, "state": label(&state), "why": why, "bypassed_clients": bypassed })
        };
        status.set("intercept", &self.rows().into_iter().map(describe).collect::<Vec<Value>>());
    }

    fn metrics(&self, metrics: &mut Metrics) {
        for Row { owner, server, address, state, bypassed } in self.rows() {
            let address = address.map(|address| address.to_string()).unwrap_or_default();
            let labels =
                [("owner", &*owner), ("server", &server), ("address", &address), ("state", label(&state))];
            let help = "1 if connections to the address are intercepted. Otherwise `state` says why not.";
            metrics.gauge("smartswitch_intercept_active", help, &labels, f64::from(state.is_ok()));
            let help =
                "Clients that reach the address directly, because their intercepted connections have failed.";
            metrics.gauge("smartswitch_intercept_bypassed_clients", help, &labels[..3], bypassed as f64);
        }
        for server in self.open_servers() {
            let service = server.service();
            for (outcome, count) in [("served", &server.served), ("relayed", &server.relayed)] {
                let labels = [("owner", &*service.owner), ("server", &service.server), ("outcome", outcome)];
                let help = "Intercepted connections: served by the node, or relayed to the server unread.";
                metrics.counter(
                    "smartswitch_intercept_connections_total",
                    help,
                    &labels,
                    count.load(Ordering::Relaxed),
                );
            }
        }
    }

    fn troubles(&self) -> Vec<String> {
        self.problems(|why| !matches!(why, Why::Starting | Why::Firewall(_)) && !why.is_fault())
    }

    fn faults(&self) -> Vec<String> {
        [self.problems(Why::is_fault), self.0.retries.faults()].concat()
    }

    fn report(&self, report: &mut Report) {
        for row in self.rows() {
            if let Err(why @ Why::Down(_)) = &row.state {
                let problem = Some(row.problem(why));
                let kind = "server".to_owned();
                report.upstreams.push(Upstream { kind, name: row.name(), problem, ..Upstream::default() });
            }
        }
    }

    fn is_outage(&self, problem: &str) -> bool {
        problem.contains(SERVER_DOWN)
    }

    fn external_faults(&self) -> Vec<String> {
        self.problems(|why| matches!(why, Why::Firewall(_)))
    }

    /// Ending the interception resets its connections, so the other parts drain first.
    fn outlives_others(&self) -> bool {
        true
    }

    fn hand_over(self: Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        Some(Self::clone(&self).release().boxed())
    }

    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        Self::clone(&self).steer(draining).boxed()
    }
}
