//! Reads ranges of partitions: once, however many consumers want them.
//!
//! ```text
//!  all records  ──► memory ──► the partition's leader, or a replica in the node's rack
//!  a view       ──► memory ──► a node in the leader's rack, if it is another one and the view is not dense
//!                       └────► all records, and the predicate
//! ```
//!
//! A read belongs to no consumer. What it returns stays in memory for others. `routing` chooses its server, [`stream::polls`] plans the
//! requests, `requests` sends them, and `ledger` wakes the consumers.

mod brokers;
mod ends;
mod expiry;
mod filtering;
mod ledger;
mod requests;
mod routing;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, ready};
use parking_lot::Mutex;
use stream::batch::batches;
use stream::polls::{Ask, Demand, Position, Read};
use stream::predicate::OnError;
use stream::ranges::{Amount, Chunk, Failures, Log, Ranges};
use stream::shares::Shares;
use stream::tails::Tails;
use tokio::sync::Semaphore;

use self::brokers::Advice;
pub(crate) use self::ends::Ends;
use self::ledger::Ledger;
use self::routing::Route;
use crate::cluster::Cluster;
use crate::codes::{NOT_LEADER, OUT_OF_RANGE};
use crate::counts::Counts;
use crate::neighbours::Neighbours;
use crate::registry::Registry;
use crate::view::View;

/// How long a broker or node may wait for new records.
pub(crate) const PATIENCE: Duration = stream::polls::MAX_WAIT;
/// How long the end of a partition counts as current after a broker has told it.
const FRESH: Duration = Duration::from_millis(100);

/// What somebody wants to read.
#[derive(Clone)]
pub(crate) struct Wanted {
    /// The topic with the records.
    pub(crate) topic: Arc<str>,
    pub(crate) view: Option<Arc<View>>,
    pub(crate) log: Log,
    pub(crate) offset: i64,
}

impl Wanted {
    fn no_records(&self) -> Chunk {
        Chunk { next: self.offset, ..Chunk::default() }
    }
}

impl Read for Wanted {
    fn position(&self) -> Position {
        (self.log, self.offset)
    }

    fn at(&self, offset: i64) -> Self {
        Self { offset, ..self.clone() }
    }
}

/// The records from the offset on: at least a batch if there is one. Or an error code of Kafka.
pub(crate) type Outcome = Result<Chunk, i16>;
/// The records of a source that a node has filtered, and those of them that it could not evaluate.
pub(crate) type LookedAt = (Amount, Failures);
pub(crate) type Fetch = Shared<BoxFuture<'static, Outcome>>;

/// The reads that have begun for a consumer.
pub(crate) struct Begun {
    pub(crate) fetches: Vec<Fetch>,
    /// Whether a server may hold records back until the consumer's deadline.
    pub(crate) is_held: bool,
}

/// The reads of one consumer that have the same route.
#[derive(Default)]
struct Routed {
    asks: Vec<Ask<Wanted>>,
    /// For each ask, its index among the consumer's reads, and the records that it has to bring.
    purposes: Vec<(usize, Wanted)>,
}

pub(crate) struct Fetches {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) neighbours: Neighbours,
    pub(crate) registry: Option<Registry>,
    ranges: Mutex<Ranges>,
    tails: Mutex<Tails>,
    shares: Mutex<Shares>,
    ledger: Mutex<Ledger>,
    advice: Mutex<Advice>,
    /// By the id of the topic and the partition.
    ends: Mutex<HashMap<(u128, i32), Ends>>,
    /// The number of requests so far.
    requests: AtomicUsize,
    /// As many predicates are evaluated at a time as there are processors.
    processors: Arc<Semaphore>,
    pub(crate) counts: Arc<Counts>,
}

impl Fetches {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        neighbours: Neighbours,
        memory: u64,
        registry: Option<Registry>,
    ) -> Arc<Self> {
        let processors = Arc::new(Semaphore::new(available_parallelism().map_or(1, usize::from)));
        let ranges = Mutex::new(Ranges::new(memory));
        let (tails, shares, ledger, advice, ends, requests, counts) = Default::default();
        Arc::new(Self {
            cluster,
            neighbours,
            registry,
            ranges,
            tails,
            shares,
            ledger,
            advice,
            ends,
            requests,
            processors,
            counts,
        })
    }

    /// Returns whether the partition is known to have records from the offset on.
    pub(crate) fn is_behind(&self, wanted: &Wanted) -> bool {
        self.end(&wanted.log).is_some_and(|end| wanted.offset < end)
    }

    /// Returns the offset up to which a log can be read with its isolation level.
    fn end(&self, log: &Log) -> Option<i64> {
        self.ends(log).map(|ends| if log.committed { ends.last_stable } else { ends.high_watermark })
    }

    /// Returns whether an answer without records could mislead: the last read has failed, or the partition may have grown unseen.
    pub(crate) fn is_in_doubt(&self, wanted: &Wanted, demand: &Demand) -> bool {
        let ledger = self.ledger.lock();
        let serving = || {
            let (route, read) = self.route(wanted)?;
            let (route, read) = self.substitute(&ledger, &route, &read, demand).unwrap_or((route, read));
            ledger.polls.get(&route)?.serving(read.position(), demand)
        };
        // A request that waits at the server returns as soon as this consumer needs it to.
        ledger.has_failed(wanted.position()) || self.is_stale(wanted) && serving().is_none()
    }

    /// Returns whether the node cannot tell if the partition has records from the offset on.
    fn is_stale(&self, wanted: &Wanted) -> bool {
        self.ends(&wanted.log).is_none_or(|ends| ends.told.elapsed() > FRESH && !self.is_behind(wanted))
    }

    /// Returns a higher offset at which a view has the same records as at `offset`, if one is known.
    pub(crate) fn skip(&self, view: &View, partition: i32, offset: i64) -> Option<i64> {
        let log = self.cluster.leader(&view.source, partition)?.log(partition, false, view.id);
        self.tails.lock().skip(log, offset)
    }

    /// Returns where a partition begins and ends, as far as answers have told.
    pub(crate) fn ends(&self, log: &Log) -> Option<Ends> {
        self.ends.lock().get(&(log.topic, log.partition)).copied()
    }

    /// Returns the bytes of memory that are in use.
    pub(crate) fn memory(&self) -> u64 {
        self.ranges.lock().bytes()
    }

    /// Returns records that are in memory.
    pub(crate) fn known(&self, wanted: &Wanted) -> Option<Chunk> {
        // Only the leader can say what a client has to do before the beginning of the log.
        let ends = self.ends(&wanted.log).filter(|ends| ends.log_start <= wanted.offset)?;
        let last_stable = if ends.epoch == wanted.log.epoch { ends.last_stable } else { -1 };
        self.ranges.lock().lookup(wanted.log, wanted.offset, last_stable)
    }

    /// Begins to read ranges for a consumer, or joins reads that are under way. Ranges of one server are read together.
    pub(crate) fn begin(self: &Arc<Self>, wanted: &[Wanted], demand: &mut Demand) -> Begun {
        let mut begun =
            Begun { fetches: vec![ready(Err(NOT_LEADER)).boxed().shared(); wanted.len()], is_held: false };
        let (mut routes, mut filtered) = (HashMap::<Route, Routed>::new(), Vec::new());
        let mut ledger = self.ledger.lock();
        for (index, wanted) in wanted.iter().enumerate() {
            let Some((route, read)) = self.route(wanted) else { continue };
            if wanted.view.is_some() && read.view.is_none() {
                filtered.push(index);
            }
            if let Some(chunk) = self.known(&read) {
                begun.fetches[index] = ready(Ok(chunk)).boxed().shared();
                demand.is_split = true;
                continue;
            }
            let (route, ask) = self.ask(&mut ledger, route, &read, demand);
            let routed = routes.entry(route).or_default();
            routed.asks.push(ask);
            routed.purposes.push((index, read));
        }
        demand.is_split |= routes.len() > 1;
        for (route, Routed { asks, purposes }) in routes {
            let polls = ledger.polls.entry(route.clone()).or_default();
            let plan = polls.plan(&asks, demand, Instant::now(), |read| self.is_current(&route, read));
            begun.is_held |= plan.is_held;
            for ((index, read), awaited) in purposes.into_iter().zip(plan.awaited) {
                let fetch = ledger.wait(awaited);
                begun.fetches[index] =
                    if awaited == read.position() { fetch } else { self.known_after(fetch, read) };
            }
            for poll in plan.polls {
                tokio::spawn(Arc::clone(self).send(route.clone(), poll));
            }
        }
        for index in filtered {
            begun.fetches[index] = self.filter(&mut ledger, &wanted[index], begun.fetches[index].clone());
        }
        begun
    }

    /// Returns the read that a consumer waits for, and its route. That is `read` itself, unless the other isolation level has a substitute.
    fn ask(
        &self,
        ledger: &mut Ledger,
        route: Route,
        read: &Wanted,
        demand: &mut Demand,
    ) -> (Route, Ask<Wanted>) {
        let has_failed = ledger.has_failed(read.position());
        let is_urgent = has_failed || self.is_stale(read);
        let Some((other_route, other)) =
            self.substitute(ledger, &route, read, demand).filter(|_| !has_failed)
        else {
            return (route, Ask { read: read.clone(), is_urgent, is_guest: false });
        };
        if let Some(polls) = ledger.polls.get_mut(&route).filter(|_| !self.is_behind(read)) {
            polls.leave(&read.log);
        }
        // A small marker may release many bytes that are in memory.
        demand.is_split |= other.offset != read.offset;
        (other_route, Ask { read: other, is_urgent, is_guest: true })
    }

    /// Returns the records that memory has for `read` once the read of another position has ended.
    fn known_after(self: &Arc<Self>, other: Fetch, read: Wanted) -> Fetch {
        let this = Arc::clone(self);
        let known = move |outcome| match outcome {
            // The other offset says nothing about this one.
            Ok(_) | Err(OUT_OF_RANGE) => Ok(this.known(&read).unwrap_or_else(|| read.no_records())),
            Err(error) => Err(error),
        };
        other.map(known).boxed().shared()
    }

    /// Keeps a chunk for others.
    fn store(&self, wanted: &Wanted, chunk: Chunk) -> Chunk {
        if let Some(first) = batches(&chunk.batches).next() {
            // A view that stops at errors has not looked at the records before the offset.
            let stops = wanted.view.as_ref().is_some_and(|view| view.options.on_error == OnError::Stop);
            let from = if stops { wanted.offset } else { first.base_offset().min(wanted.offset) };
            self.ranges.lock().insert(wanted.log, from, chunk.clone(), Instant::now());
            if wanted.view.is_some() {
                self.tails.lock().note(wanted.log, from, &chunk);
                self.shares.lock().note(wanted.log, &chunk);
            }
        }
        chunk
    }
}
