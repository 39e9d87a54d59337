//! Pools whose list of servers is elsewhere: in DNS, or at the configuration endpoint of a managed service.
//!
//! A task for each such pool asks for the list again and again. A changed list reaches the pool as a reload of the configuration
//! would: the new pool stands beside the old one, and no request is lost. If an answer fails, the last list stays.
//!
//! | module | what it is |
//! |---|---|
//! | `dns` | addresses and SRV records |
//! | `endpoint` | `config get cluster` |
//! | `membership` | which servers a pool has, out of answers that differ |
//! | `adoption` | takes changed lists to the pools |

mod adoption;
mod dns;
mod endpoint;
mod membership;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use node_part::tls::ServerTls;
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::config::{Config, Place, Pool, Server, Source};
use crate::status::{ListStatus, PoolStatus};
use dns::Dns;
use membership::Membership;

/// The most servers that a list may have.
const MAX_SERVERS: usize = 1000;
/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// The shortest pause between two questions, whatever the answer's time to live is.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause between two questions.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The longest pause while an answer lacks servers that the pool has.
const RECHECK: Duration = Duration::from_secs(2);
/// The longest pause after a failure. The first is [`MIN_PAUSE`], and each is twice as long as the last.
const MAX_RETRY: Duration = Duration::from_secs(16);
/// How long other nodes may take to adopt a list after their previous answer has expired.
const SPREAD: Duration = Duration::from_secs(20);

/// A list of servers, and how long it may be used.
struct Answer {
    servers: Vec<Server>,
    valid: Duration,
}

/// The servers that were found for a pool.
#[derive(Clone)]
struct Found {
    pool: String,
    source: Source,
    servers: Vec<Server>,
}

/// Why a pool has not got its newest list, if something is wrong.
#[derive(Default)]
struct Problems {
    /// The list cannot be had.
    lookup: Option<String>,
    /// The list cannot be used.
    adoption: Option<String>,
    /// The list has changed, and other nodes may have another one until this time.
    spreads_until: Option<Instant>,
}

impl Problems {
    fn first(&self) -> Option<String> {
        self.lookup.clone().or_else(|| self.adoption.clone())
    }
}

/// Follows the lists of pools.
pub(crate) struct Discovery {
    followed: Mutex<HashMap<String, Followed>>,
    found: UnboundedSender<Found>,
    arrivals: Mutex<Option<UnboundedReceiver<Found>>>,
}

/// A pool whose list is followed. The task ends when this is dropped.
struct Followed {
    question: Question,
    problems: Arc<Mutex<Problems>>,
    _task: JoinSet<()>,
}

/// What has to be known to ask for a list.
#[derive(Clone, PartialEq)]
struct Question {
    source: Source,
    tls: Option<ServerTls>,
}

impl Discovery {
    pub(crate) fn new() -> Self {
        let (found, arrivals) = unbounded_channel();
        Self { followed: Mutex::default(), found, arrivals: Mutex::new(Some(arrivals)) }
    }

    /// Follows the lists of the pools in `config`, and no others. Has to be called inside a tokio runtime.
    pub(crate) fn follow(&self, config: &Config) {
        let mut followed = self.followed.lock();
        let questions: HashMap<&str, Question> =
            config.pools.iter().filter_map(|pool| Some((pool.name.as_str(), Question::of(pool)?))).collect();
        followed.retain(|pool, followed| questions.get(pool.as_str()) == Some(&followed.question));
        for (pool, question) in questions {
            if !followed.contains_key(pool) {
                followed.insert(pool.to_owned(), self.begin(pool.to_owned(), question));
            }
        }
    }

    fn begin(&self, pool: String, question: Question) -> Followed {
        let problems = Arc::<Mutex<Problems>>::default();
        let mut task = JoinSet::new();
        task.spawn(follow(pool, question.clone(), Arc::clone(&problems), self.found.clone()));
        Followed { question, problems, _task: task }
    }

    /// Returns whether a pool's list has changed so recently that other nodes may not have it yet.
    pub(crate) fn is_spreading(&self, pool: &str) -> bool {
        let followed = self.followed.lock();
        let Some(followed) = followed.get(pool) else { return false };
        let problems = followed.problems.lock();
        problems.spreads_until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns a line for each pool that does not get its newest list, with the remedy.
    pub(crate) fn faults(&self) -> Vec<String> {
        let fault = |(pool, followed): (&String, &Followed)| {
            let problem = followed.problems.lock().first()?;
            let source = &followed.question.source.place;
            Some(format!(
                "pool {pool} gets no new list of servers from {source}, and keeps its current servers: \
                 {problem}; check its `servers`, and the service that provides the list"
            ))
        };
        let mut faults = Vec::from_iter(self.followed.lock().iter().filter_map(fault));
        faults.sort();
        faults
    }

    /// Adds to `pool` where its list is, and what is wrong with it.
    pub(crate) fn describe(&self, pool: &mut PoolStatus) {
        let followed = self.followed.lock();
        let Some(followed) = followed.get(&pool.name) else { return };
        let source = followed.question.source.place.to_string();
        let problem = followed.problems.lock().first();
        if let Some(awaited) = pool.servers.iter_mut().find(|server| server.address == source) {
            let why = problem.clone().unwrap_or_else(|| "the list of servers has not arrived yet".to_owned());
            (awaited.alive, awaited.down) = (false, Some(why));
        }
        pool.list = Some(ListStatus { source, problem });
    }
}

impl Question {
    fn of(pool: &Pool) -> Option<Self> {
        let tls = pool.tcp.as_ref().and_then(|tcp| tcp.server_tls.clone());
        Some(Self { source: pool.source.clone()?, tls })
    }

    async fn ask(&self) -> Result<Answer, String> {
        let dns = Dns::new(self.source.dns)?;
        let answer = match &self.source.place {
            Place::Addresses { host, port } => dns.addresses(host, *port).await,
            Place::Records { name } => dns.records(name).await,
            Place::Endpoint { host, port } => endpoint::servers(&dns, host, *port, self.tls.as_ref()).await,
        }?;
        match answer.servers.len() {
            ..=MAX_SERVERS => Ok(answer),
            len => Err(format!("the list has {len} servers, but a pool can have at most {MAX_SERVERS}")),
        }
    }
}

/// Asks for the list of `pool` again and again.
async fn follow(
    pool: String,
    question: Question,
    problems: Arc<Mutex<Problems>>,
    found: UnboundedSender<Found>,
) {
    let (mut membership, mut retry) = (Membership::default(), MIN_PAUSE);
    // A caching resolver reports only the rest of a TTL.
    let mut longest_ttl = Duration::ZERO;
    loop {
        let answer = timeout(PATIENCE, question.ask()).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("no answer within {} s", PATIENCE.as_secs())));
        note(&pool, &question.source, &problems, answer.as_ref().err());
        let pause = match answer {
            Ok(Answer { servers, valid }) => {
                longest_ttl = longest_ttl.max(valid.min(MAX_PAUSE));
                let changed = membership.update(servers);
                if changed.is_some() || !membership.is_settled() {
                    let until = Instant::now() + longest_ttl + SPREAD;
                    problems.lock().spreads_until = Some(until);
                }
                if let Some(servers) = changed {
                    let found =
                        found.send(Found { pool: pool.clone(), source: question.source.clone(), servers });
                    // Nobody listens any more: the node stops.
                    if found.is_err() {
                        return;
                    }
                }
                retry = MIN_PAUSE;
                valid.clamp(MIN_PAUSE, if membership.is_settled() { MAX_PAUSE } else { RECHECK })
            }
            Err(_) => {
                let pause = retry;
                retry = (2 * retry).min(MAX_RETRY);
                pause
            }
        };
        sleep(pause).await;
    }
}

/// Notes whether the list can be had. The log has each change.
fn note(pool: &str, source: &Source, problems: &Mutex<Problems>, problem: Option<&String>) {
    let source = &source.place;
    let mut problems = problems.lock();
    match problem {
        Some(problem) if problems.lookup.as_ref() != Some(problem) => {
            tracing::warn!(
                pool,
                %source,
                problem,
                "no new list of servers: the pool keeps its current servers"
            );
        }
        None if problems.lookup.is_some() => {
            tracing::info!(pool, %source, "the list of servers is available again")
        }
        _ => {}
    }
    problems.lookup = problem.cloned();
}
