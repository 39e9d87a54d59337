//! `[[filter]]`: filters of datagrams on the packet path, with their counters.

mod config;
pub mod kind;
mod removed_keys;
mod status;
mod unfiltered;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use fabric_dataplane::counters::{CounterSet, Published};
use fabric_dataplane::function::{NetworkFunction, WorkerId};
use fabric_dataplane::time::Nanos;
use fabric_dataplane::worker::TICK;
use fabric_switch::{FilteredPorts, Functions, KernelCounts, Packet};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use node_part::config::Document;
use node_part::config::difference::first_key;
use node_part::metrics::Metrics;
use node_part::status::Status;
use node_part::{BoxError, Draining, Part};
use parking_lot::Mutex;
use stream::datagram::{DatagramFilters, FilterCounters, LossCounter, Mailbox, PendingFilters, WorkerFilter};
use tokio::sync::watch;

pub use config::FilterConfig;
pub(crate) use status::FilterStatus;
use unfiltered::Unfiltered;

/// Maximum number of datagrams that wait for one topic.
const MAX_WAITING: usize = 8192;
/// Maximum time that a reload waits for the workers. A stalled worker applies the filters when it continues.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The mailbox of each topic that gets datagrams.
pub type Mailboxes = BTreeMap<String, Arc<Mailbox>>;

/// The filters of a node.
pub struct Filters {
    filters: Mutex<Vec<Running>>,
    mailboxes: watch::Sender<Mailboxes>,
    /// `pending[worker]` passes new filters to that worker.
    pending: Vec<Arc<PendingFilters>>,
    /// Selects the datagrams that the worker gets, if the node is beside the kernel.
    ports: OnceLock<FilteredPorts>,
    /// The node's address on the switch.
    own: Option<Ipv4Addr>,
    mtu: u16,
}

struct Running {
    config: FilterConfig,
    mailbox: Option<Arc<Mailbox>>,
    /// The counters of each worker, and then the [shared ones](Self::shared_counters).
    counters: CounterSet,
    unfiltered: Unfiltered,
}

impl Running {
    fn on_worker(&self, worker: WorkerId) -> WorkerFilter {
        WorkerFilter::new(
            Arc::clone(&self.config.filter),
            self.mailbox.clone(),
            LossCounter::new(Arc::clone(self.shared_counters())),
            self.counters.of_worker(worker),
        )
    }

    /// Returns the counters that belong to no worker. They have the counts of the kernel and of the topic's writer.
    fn shared_counters(&self) -> &Arc<Published> {
        &self.counters.workers[self.counters.workers.len() - 1]
    }

    fn add_kernel_counts(&self, KernelCounts { fragmented, ipv6, bypassed }: KernelCounts) {
        self.shared_counters().add(&FilterCounters {
            fragmented,
            ipv6,
            bypassed,
            ..FilterCounters::default()
        });
    }

    fn notes(&self) -> Vec<String> {
        match &self.config.topic {
            Some(topic) if !self.config.filter.count_only => {
                self.unfiltered.notes(&self.config.name, topic, Instant::now())
            }
            _ => Vec::new(),
        }
    }
}

impl Filters {
    /// Makes the filters for all workers of a switch.
    pub fn new(filters: Vec<FilterConfig>, switch: &fabric_switch::Config) -> Self {
        let part = Self {
            filters: Mutex::default(),
            mailboxes: watch::Sender::default(),
            pending: switch.cores.iter().map(|_| Arc::default()).collect(),
            ports: OnceLock::new(),
            own: switch.address.map(|address| address.addr()),
            mtu: switch.mtu,
        };
        part.mailboxes.send_replace(part.replace(filters));
        part
    }

    /// Returns the mailboxes of the topics, which change with each reload.
    pub fn mailboxes(&self) -> watch::Receiver<Mailboxes> {
        self.mailboxes.subscribe()
    }

    /// Passes new filters to the workers, and returns their mailboxes. Existing filters keep their counters and queued datagrams.
    fn replace(&self, configs: Vec<FilterConfig>) -> Mailboxes {
        let mut mailboxes = Mailboxes::new();
        let mut filters = Vec::new();
        for config in configs {
            let mailbox = config.topic.as_ref().map(|topic| {
                Arc::clone(mailboxes.entry(topic.clone()).or_insert_with(|| self.mailbox_for(topic)))
            });
            let (counters, unfiltered) = self.counters_for(&config.name);
            filters.push(Running { config, mailbox, counters, unfiltered });
        }
        for (worker, pending) in (0..).map(WorkerId).zip(&self.pending) {
            pending.set(filters.iter().map(|filter| filter.on_worker(worker)).collect());
        }
        *self.filters.lock() = filters;
        mailboxes
    }

    fn mailbox_for(&self, topic: &str) -> Arc<Mailbox> {
        let existing = self.mailboxes.borrow().get(topic).cloned();
        existing.unwrap_or_else(|| Arc::new(Mailbox::new(MAX_WAITING, self.mtu.into())))
    }

    fn counters_for(&self, name: &str) -> (CounterSet, Unfiltered) {
        if let Some(existing) = self.filters.lock().iter().find(|filter| filter.config.name == name) {
            return (existing.counters.clone(), existing.unfiltered);
        }
        let counters = CounterSet::new::<FilterCounters>("filter", Some(name), self.pending.len() + 1);
        (CounterSet { by_worker: false, ..counters }, Unfiltered::default())
    }

    /// Moves the kernel's counts of each port to the filters of that port.
    fn collect_kernel_counts(&self, filters: &[Running]) {
        let Some(ports) = self.ports.get() else { return };
        let mut taken = BTreeMap::new();
        for running in filters {
            let port = running.config.filter.port;
            running.add_kernel_counts(*taken.entry(port).or_insert_with(|| ports.take_counts(port)));
        }
    }

    /// Has the kernel send the worker the datagrams of the current filters.
    fn update_ports(&self) {
        let Some(ports) = self.ports.get() else { return };
        let filters = self.filters.lock();
        ports.replace(
            filters.iter().map(|running| (running.config.filter.port, running.config.filter.receiver)),
        );
    }

    fn wait_for_workers(&self) {
        let deadline = Instant::now() + APPLY_TIMEOUT;
        while !self.pending.iter().all(|pending| pending.is_applied()) && Instant::now() < deadline {
            thread::sleep(TICK);
        }
    }

    fn describe(&self) -> Vec<FilterStatus> {
        self.filters
            .lock()
            .iter()
            .map(|running| FilterStatus::new(&running.config, &running.counters))
            .collect()
    }
}

impl Functions for Filters {
    fn of_worker(&self, worker: WorkerId) -> Vec<Box<dyn NetworkFunction<Packet>>> {
        let pending = Arc::clone(&self.pending[usize::from(worker.0)]);
        vec![Box::new(DatagramFilters::new(pending, self.own))]
    }

    fn counters(&self) -> Vec<CounterSet> {
        self.filters.lock().iter().map(|filter| filter.counters.clone()).collect()
    }

    fn notes(&self) -> Vec<String> {
        self.filters.lock().iter().flat_map(Running::notes).collect()
    }

    fn select_filtered(&self, ports: FilteredPorts) {
        _ = self.ports.set(ports);
        self.update_ports();
    }

    fn maintain(&self, _: Nanos) {
        // A reload holds the lock while it attaches programs, and the other functions of this thread must not wait for that.
        let Some(mut filters) = self.filters.try_lock() else { return };
        self.collect_kernel_counts(&filters);
        let now = Instant::now();
        filters.iter_mut().for_each(|running| running.unfiltered.check(&running.counters, now));
    }
}

impl Part for Filters {
    fn serves(&self) -> Vec<String> {
        let describe = |Running { config, .. }: &Running| {
            format!("filter {} (udp port {})", config.name, config.filter.port)
        };
        self.filters.lock().iter().map(describe).collect()
    }

    fn details(&self) -> Vec<String> {
        self.describe().iter().map(FilterStatus::summary).collect()
    }

    fn status(&self, status: &mut Status) {
        let mut filters = self.describe();
        filters.iter_mut().for_each(|filter| filter.redact(status.right()));
        status.set("filters", &filters);
    }

    /// The switch shows the counters.
    fn metrics(&self, _: &mut Metrics) {}

    fn reloads(&self, path: &str, _: &Document<'_>) -> bool {
        first_key(path) == "filter"
    }

    fn reload(&self, new: &Document<'_>) -> Result<(), BoxError> {
        self.collect_kernel_counts(&self.filters.lock());
        let mailboxes = self.replace(FilterConfig::read(new));
        self.update_ports();
        // Workers fill the mailbox of a removed topic until they have the new filters.
        self.wait_for_workers();
        for (topic, old) in self.mailboxes.send_replace(mailboxes.clone()) {
            if !mailboxes.contains_key(&topic) {
                old.close();
            }
        }
        Ok(())
    }

    /// The filters run on the workers, until the switch ends.
    fn run(self: Arc<Self>, mut draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        async move {
            _ = draining.wait_for(|draining| *draining).await;
            Ok(())
        }
        .boxed()
    }
}
