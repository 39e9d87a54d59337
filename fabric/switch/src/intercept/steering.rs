//! Gives the rules for the servers that are up to the kernel and to the workers.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::counters::CounterSet;
use fabric_dataplane::function::{NetworkFunction, WorkerId};
use fabric_dataplane::intercept::nftables::{self, Machine};
use fabric_dataplane::intercept::{Bypass, Divert, DivertCounters, Inbox, Path, Relays, Rules, intersect};
use fabric_dataplane::packet::MacAddr;
use ipnet::Ipv4Net;
use nix::net::if_::if_nametoindex;
use node_part::{BoxError, Draining, GRACE, listen};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::linux::{self, Netfilter};
use super::status::Why;
use super::{Interceptor, queries};
use crate::{Config, Functions, Packet};

/// Time between two renewals of the kernel's rules. Each finds the bridges and their ports anew.
const RENEW: Duration = Duration::from_secs(1);
/// Maximum time by which interception delays the start of a new process.
const RELEASE: Duration = Duration::from_millis(300);
/// Time between two checks for unacknowledged bytes while the node stops.
const FLUSH: Duration = Duration::from_millis(50);

/// Whether the connections to each server that is up are diverted.
pub(super) type Outcomes = BTreeMap<SocketAddrV4, Result<(), Why>>;

/// The rules in force, and their exceptions.
#[derive(Default, PartialEq)]
pub(super) struct Diverted {
    rules: Rules,
    pub(super) bypass: Bypass,
}

impl Diverted {
    pub(super) fn contains(&self, path: Path) -> bool {
        self.rules.contains(path) && self.bypass.cause(path).is_none()
    }
}

/// The workers of the packet path.
pub(super) struct Workers {
    interface: String,
    pub(super) relays: Arc<Relays>,
    address: Ipv4Net,
    mac: MacAddr,
    vlan: Option<u16>,
    inboxes: Vec<Inbox>,
    counters: CounterSet,
}

impl Workers {
    /// Returns `None` if the host is no port of the switch.
    pub(super) fn new(config: &Config) -> Option<Self> {
        Some(Self {
            interface: config.host_interface.clone()?,
            address: config.address?,
            relays: Arc::default(),
            mac: config.mac,
            vlan: config.vlan,
            inboxes: config.cores.iter().map(|_| Inbox::default()).collect(),
            counters: CounterSet::new::<DivertCounters>("intercept", None, config.cores.len()),
        })
    }

    /// Returns the host interface if a worker has diverted `client`. If a Linux bridge or router has, the server's replies arrive
    /// there, and a socket that is bound to the host interface would not get them.
    pub(super) fn interface_for(&self, client: Ipv4Addr) -> Option<&str> {
        (self.address.contains(&client) && self.relays.has_diverted(client)).then_some(&self.interface)
    }
}

impl Functions for Workers {
    fn of_worker(&self, worker: WorkerId) -> Vec<Box<dyn NetworkFunction<Packet>>> {
        let inbox = self.inboxes[usize::from(worker.0)].clone();
        let (relays, counters) = (Arc::clone(&self.relays), self.counters.of_worker(worker));
        vec![Box::new(Divert::new(self.mac, self.address, self.vlan, inbox, relays, counters))]
    }

    fn counters(&self) -> Vec<CounterSet> {
        vec![self.counters.clone()]
    }
}

impl Interceptor {
    /// Keeps the rules up to date until the other parts have stopped, and their clients have got their last bytes.
    pub(super) async fn steer(self, mut draining: Draining) -> Result<(), BoxError> {
        let mut netfilter = None;
        let mut drained = pin!(async {
            _ = draining.wait_for(|draining| *draining).await;
            // At an upgrade the other parts are still draining. Each intercepted connection has a receiver.
            if let Some(drain) = self.0.drain.get().filter(|_| listen::handover::has_begun()) {
                _ = tokio::time::timeout(*drain, self.0.diverted.closed()).await;
            }
        });
        loop {
            let is_used = !self.0.servers.lock().is_empty() || netfilter.is_some();
            tokio::select! {
                () = self.0.changed.notified() => {}
                () = sleep(RENEW), if is_used => {}
                () = &mut drained => break,
            }
            let this = self.clone();
            netfilter = spawn_blocking(move || this.apply(netfilter)).await?;
        }
        let (servers, deadline) =
            (Vec::from_iter(self.0.outcomes.lock().keys().copied()), Instant::now() + GRACE);
        while netfilter.is_some() && Instant::now() < deadline && listen::has_unacknowledged(&servers) {
            sleep(FLUSH).await;
        }
        self.publish(Diverted::default());
        spawn_blocking(move || drop(netfilter)).await?;
        self.0.has_ended.send_replace(true);
        Ok(())
    }

    /// Waits a moment for the interception to end. If connections keep it longer, the new process retries until it has ended.
    pub(super) async fn release(self) {
        _ = tokio::time::timeout(RELEASE, self.0.has_ended.subscribe().wait_for(|has_ended| *has_ended))
            .await;
    }

    /// Applies the rules that hold now. After an error nothing is diverted, and the next call begins anew.
    fn apply(&self, netfilter: Option<Netfilter>) -> Option<Netfilter> {
        let (bridges, is_router) = (linux::bridges(), linux::forwards());
        self.0.bridges.lock().clone_from(&bridges);
        let switch = self.0.workers.get().map(|workers| workers.address);
        let networks: Vec<Ipv4Net> = bridges.iter().map(|bridge| bridge.address).chain(switch).collect();
        let (mut rules, mut outcomes) = (Rules::default(), Outcomes::new());
        for server in self.0.servers.lock().iter() {
            let clients = server.service().networks();
            let passes =
                is_router || networks.iter().any(|network| !intersect(&clients, *network).is_empty());
            for address in server.states().into_iter().filter_map(|(address, state)| state.ok().and(address))
            {
                outcomes.insert(address, if passes { Ok(()) } else { Err(Why::NoPath) });
                rules.0.extend((passes && !clients.is_empty()).then(|| (address, clients.clone())));
            }
        }
        if !rules.0.is_empty()
            && let Some(refusal) = self.0.firewall.lock().refusal(&bridges)
        {
            withdraw(&mut rules, &mut outcomes, &Why::Firewall(refusal));
        }
        let bypass = self.review(&rules, netfilter.is_some());
        let host_interface =
            self.0.workers.get().and_then(|workers| if_nametoindex(&*workers.interface).ok());
        let machine = Machine { bridges, is_router, host_interface };
        let applied = (!rules.0.is_empty()).then(|| {
            let mut netfilter = netfilter.map_or_else(Netfilter::open, Ok)?;
            netfilter.apply(nftables::ruleset(&rules, &bypass, &machine)).map(|()| netfilter)
        });
        match &applied {
            Some(Ok(_)) => self.0.firewall.lock().note_renewal(),
            Some(Err(error)) => withdraw(&mut rules, &mut outcomes, &Why::Kernel(error.to_string())),
            None => {}
        }
        let mut known = self.0.outcomes.lock();
        for server in rules.0.keys().filter(|server| known.get(server) != Some(&Ok(()))) {
            tracing::info!(%server, "connections to a server are intercepted");
        }
        for (server, outcome) in
            outcomes.iter().filter(|(server, outcome)| known.get(server) != Some(outcome))
        {
            if let Err(why @ Why::Firewall(_)) = outcome {
                tracing::warn!(%server, "a server is not intercepted: {why}");
            }
        }
        self.publish(Diverted { rules, bypass });
        *known = outcomes;
        applied?.ok()
    }

    /// Collects the sightings of the kernel and the workers, and returns the clients that bypass the node.
    fn review(&self, rules: &Rules, has_tables: bool) -> Bypass {
        let of_kernel = if has_tables { queries::sightings() } else { Ok(Vec::new()) };
        match &of_kernel {
            Ok(_) => self.0.retries.succeed("sightings"),
            Err(error) => {
                let effect = "so clients whose intercepted connections fail get no bypass";
                let fault = format!(
                    "the sets of nftables cannot be read, {effect}: {error}; check that `nft list ruleset` works"
                );
                self.0.retries.fail("sightings", fault);
            }
        }
        let mut sightings = of_kernel.unwrap_or_default();
        sightings.extend(
            self.0.workers.get().into_iter().flat_map(|workers| &workers.inboxes).flat_map(Inbox::sightings),
        );
        self.0.health.lock().review(&sightings, rules, Instant::now().into_std())
    }

    /// Gives the rules to the workers, and resets the connections that they no longer divert.
    fn publish(&self, diverted: Diverted) {
        if *self.0.diverted.borrow() == diverted {
            return;
        }
        if let Some(workers) = self.0.workers.get() {
            let rules = diverted.rules.within(workers.address);
            workers.inboxes.iter().for_each(|inbox| inbox.send(&rules, &diverted.bypass));
        }
        let (now, before) = (diverted.bypass.clone(), self.0.diverted.send_replace(diverted).bypass);
        for (Path { client, server }, cause) in now.0.iter().filter(|(path, _)| !before.0.contains_key(path))
        {
            tracing::warn!(%client, %server, ?cause, "a client bypasses interception; `smartswitch status` has the remedy");
        }
        for Path { client, server } in before.0.keys().filter(|path| !now.0.contains_key(path)) {
            tracing::info!(%client, %server, "the bypass of a client has ended");
        }
    }
}

/// Removes all rules, and gives their servers this reason.
fn withdraw(rules: &mut Rules, outcomes: &mut Outcomes, why: &Why) {
    outcomes.extend(std::mem::take(&mut rules.0).into_keys().map(|server| (server, Err(why.clone()))));
}
