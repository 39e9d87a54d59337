//! Runs the [`Fetcher`], which makes all decisions about fetching, and carries out its actions.
//!
//! `upstream` sends its requests, `jobs` starts its filter jobs, and `filtering` applies views.

mod filtering;
mod jobs;
mod upstream;

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use node_budget::Budget;
use parking_lot::Mutex;
use stream::fetch::{Action, ConsumerId, Fetcher, Response, ResponseLimits, Subject, TopicKey, ViewInfo};
use stream::tails::OffsetAndEpoch;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{timeout, timeout_at};

use crate::buffers::{Buffers, Credit};
use crate::cluster::Cluster;
use crate::connection::NodeRequest;
use crate::counts::Counts;
use crate::filter_threads::FilterThreads;
use crate::neighbours::Neighbours;
use crate::registry::Registry;
use crate::view::View;

/// Time within which each node notices a broker's restart. Until then, a peer can hand back the records that this node has forgotten.
const RESTART_NOTICE_TIME: Duration = Duration::from_secs(10);

pub(crate) struct Fetches {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) neighbours: Arc<Neighbours>,
    pub(crate) registry: Option<Registry>,
    pub(crate) counts: Arc<Counts>,
    buffers: Buffers,
    pub(crate) filter_threads: FilterThreads,
    /// This lock is taken before those of the cluster and the neighbours.
    state: Mutex<State>,
}

struct State {
    fetcher: Fetcher,
    /// The tasks that wait for the responses of consumers.
    responders: HashMap<ConsumerId, oneshot::Sender<Response>>,
    /// The queues of requests for the consumers' own connections to their brokers.
    connections: HashMap<ConsumerId, mpsc::UnboundedSender<NodeRequest>>,
    /// The views that consumers read, by their ids. Views with the same rule share an id, even if their sources differ.
    views: HashMap<u64, Vec<Weak<View>>>,
}

impl State {
    fn views_with_id(&self, id: u64) -> impl Iterator<Item = Arc<View>> {
        self.views.get(&id).into_iter().flatten().filter_map(Weak::upgrade)
    }
}

/// A consumer of the [`Fetcher`], which is removed when this is dropped.
pub(crate) struct ConsumerHandle {
    pub(crate) id: ConsumerId,
    /// The requests that have to be sent on the consumer's own connection. It has at most a few, because each has to end before the next.
    pub(crate) requests: mpsc::UnboundedReceiver<NodeRequest>,
    fetches: Arc<Fetches>,
}

impl Drop for ConsumerHandle {
    fn drop(&mut self) {
        let mut state = self.fetches.state.lock();
        state.fetcher.remove_consumer(self.id);
        state.responders.remove(&self.id);
        state.connections.remove(&self.id);
    }
}

impl Fetches {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        neighbours: Neighbours,
        cache_bytes: u64,
        registry: Option<Registry>,
        budget: &Budget,
    ) -> Arc<Self> {
        let neighbours = Arc::new(neighbours);
        let seed = RandomState::new().hash_one(0) as u32;
        let mut state = State {
            fetcher: Fetcher::new(cache_bytes, &neighbours.rack, Arc::clone(&neighbours) as _, seed),
            responders: HashMap::new(),
            connections: HashMap::new(),
            views: HashMap::new(),
        };
        state.fetcher.set_budget(budget);
        Arc::new(Self {
            cluster,
            neighbours,
            registry,
            counts: Arc::default(),
            buffers: Buffers::new(budget),
            filter_threads: FilterThreads::new(),
            state: Mutex::new(state),
        })
    }

    /// Calls the fetcher with the current metadata and time, and starts all its actions.
    pub(crate) fn with_fetcher<T>(self: &Arc<Self>, call: impl FnOnce(&mut Fetcher, Instant) -> T) -> T {
        self.with_fetcher_and_credit(None, call)
    }

    /// Like [`Self::with_fetcher`], for a response whose `credit` covers the filter jobs that it starts.
    fn with_fetcher_and_credit<T>(
        self: &Arc<Self>,
        mut credit: Option<Credit>,
        call: impl FnOnce(&mut Fetcher, Instant) -> T,
    ) -> T {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.fetcher.set_metadata(&self.cluster.metadata(), now);
        let result = call(&mut state.fetcher, now);
        while let Some(action) = state.fetcher.poll_action() {
            self.start_action(action, &mut state, credit.as_mut());
        }
        result
    }

    fn start_action(self: &Arc<Self>, action: Action, state: &mut State, credit: Option<&mut Credit>) {
        match action {
            Action::Send(request) => self.start_request(request, state),
            Action::Filter(job) => {
                // A failure is reported under the name of the view, so one with the right source is preferred.
                let view =
                    state.views_with_id(job.read.log.view).max_by_key(|view| view.source == *job.read.topic);
                self.start_filter(job, view, credit);
            }
            Action::Resume(consumer) => {
                let this = Arc::clone(self);
                tokio::spawn(async move {
                    this.with_fetcher(|fetcher, now| fetcher.handle_timeout(consumer, now))
                });
            }
            Action::Respond(consumer, response) => {
                if let Some(responder) = state.responders.remove(&consumer) {
                    _ = responder.send(response);
                }
            }
            Action::RefreshMetadata(reason) => self.cluster.request_refresh(reason),
        }
    }

    pub(crate) fn add_consumer(self: &Arc<Self>) -> ConsumerHandle {
        let (sender, requests) = mpsc::unbounded_channel();
        let mut state = self.state.lock();
        let id = state.fetcher.add_consumer();
        state.connections.insert(id, sender);
        ConsumerHandle { id, requests, fetches: Arc::clone(self) }
    }

    /// Returns the subject for a view of the topic with this name and id. The caller must keep the view while it is read.
    pub(crate) fn subject_of_view(&self, view: &Arc<View>, source: &str, source_id: u128) -> Subject {
        let mut state = self.state.lock();
        if !state.views_with_id(view.id).any(|known| Arc::ptr_eq(&known, view)) {
            state.views.entry(view.id).or_default().push(Arc::downgrade(view));
        }
        let info = ViewInfo { id: view.id, source_id, stops_at_errors: view.options.on_error.can_stop() };
        Subject { topic: source.into(), view: Some(info) }
    }

    /// Waits for the response to the consumer's last request. Returns `None` if the consumer is removed, or sends another request.
    pub(crate) async fn response(
        self: &Arc<Self>,
        consumer: ConsumerId,
        subjects: &HashMap<TopicKey, Result<Subject, i16>>,
        limits: ResponseLimits,
    ) -> Option<Response> {
        let (responder, mut response) = oneshot::channel();
        self.state.lock().responders.insert(consumer, responder);
        let mut next_timeout = self.with_fetcher(|fetcher, now| {
            fetcher.begin_response(consumer, subjects, limits, now);
            fetcher.next_timeout(consumer, now)
        });
        while let Some(time) = next_timeout {
            if let Ok(response) = timeout_at(time.into(), &mut response).await {
                return response.ok();
            }
            next_timeout = self.with_fetcher(|fetcher, now| {
                fetcher.handle_timeout(consumer, now);
                fetcher.next_timeout(consumer, now)
            });
        }
        let response = response.try_recv().ok();
        if response.is_none() {
            self.state.lock().responders.remove(&consumer);
        }
        response
    }

    /// Returns a later position at which a view has the same next record as at `position`, if one is known.
    pub(crate) fn skip_unmatched(
        &self,
        view: &View,
        partition: i32,
        position: OffsetAndEpoch,
    ) -> Option<OffsetAndEpoch> {
        let log = self.cluster.metadata().leader(&view.source, partition)?.log(partition, false, view.id);
        self.state.lock().fetcher.skip_unmatched(log, position)
    }

    pub(crate) fn cached_bytes(&self) -> u64 {
        self.state.lock().fetcher.cached_bytes()
    }

    /// Returns the addresses of the brokers that keep refusing fetch sessions.
    pub(crate) fn brokers_without_sessions(&self) -> BTreeSet<Arc<str>> {
        self.state.lock().fetcher.brokers_without_sessions()
    }

    /// Removes old records, and all else that nobody uses.
    pub(crate) fn expire(self: &Arc<Self>) {
        self.registry.iter().for_each(Registry::forget_unknown);
        self.state.lock().views.retain(|_, views| {
            views.retain(|view| view.strong_count() > 0);
            !views.is_empty()
        });
        self.buffers.expire();
        self.with_fetcher(Fetcher::expire);
    }

    /// Refreshes the metadata whenever the fetcher needs that. Never ends.
    pub(crate) async fn refresh_metadata_on_demand(self: Arc<Self>) {
        loop {
            self.cluster.refresh_when_requested().await;
            self.with_fetcher(|_, _| ());
        }
    }

    /// Empties the cache whenever a broker may have restarted, because it may have been restored from a backup. Never ends.
    pub(crate) async fn clear_cache_at_restarts(self: Arc<Self>) {
        let clear_cache = || self.state.lock().fetcher.clear_cache();
        loop {
            self.cluster.restarted.notified().await;
            clear_cache();
            while timeout(RESTART_NOTICE_TIME, self.cluster.restarted.notified()).await.is_ok() {
                clear_cache();
            }
            clear_cache();
        }
    }
}
