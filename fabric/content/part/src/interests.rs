//! Interests of NDN clients for `/files/ORIGIN/PATH`. Workers of the packet path answer them, and ask here for the packets and chunks
//! that they lack. [`fabric_interests::request`] lists the names.
//!
//! | module | contents |
//! |---|---|
//! | `host` | answers the question of a worker |
//! | `folders` | the versions and chunks of files in folders |
//! | `servers` | those of HTTP origins, by way of the HTTP cache |

mod folders;
mod host;
mod servers;

use std::io::{self, IoSlice};
use std::net::SocketAddrV4;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::counters::CounterSet;
use fabric_dataplane::function::{NetworkFunction, WorkerId};
use fabric_dataplane::named::NamedFlow;
use fabric_interests::function::InterestCounters;
use fabric_interests::host::QUESTIONS;
use fabric_interests::{Answers, Node, Question};
use fabric_switch::{Functions, Packet};
use futures_util::future::{try_join, try_join_all};
use naming::Digest;
use nix::fcntl::OFlag;
use nix::sys::uio::writev;
use nix::unistd::pipe2;
use tokio::io::{AsyncReadExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::sync::Semaphore;

use crate::peer::neighbours::{Neighbours, Station};
use crate::server::frontend::Frontend;
use host::Host;

/// The longest question with its length in front. The kernel writes as much to a pipe at once, or nothing (`PIPE_BUF`).
const MAX_QUESTION: usize = 4096;
/// How often the host frees the chunks that workers no longer need.
const FREE_SPENT: Duration = Duration::from_secs(1);

const _: () = assert!(fabric_interests::segment::CHUNK_LEN == fabric_content::chunk::CHUNK_LEN);

/// What the workers of the packet path need to answer Interests.
pub struct Interests {
    node: Arc<Node>,
    workers: Vec<Channel>,
    counters: CounterSet,
    /// Whether the workers also get Interests that are addressed to another node. A peer keeps that address when it forwards an Interest.
    is_on_path: bool,
}

/// The way between the host and a worker.
struct Channel {
    /// A pipe with the questions of the worker, each behind its length. Unlike other queues it wakes the host without a lock.
    questions: OwnedFd,
    asks: Arc<OwnedFd>,
    answers: Answers,
}

impl Functions for Interests {
    fn of_worker(&self, worker: WorkerId) -> Vec<Box<dyn NetworkFunction<Packet>>> {
        let Some(channel) = self.workers.get(usize::from(worker.0)) else { return Vec::new() };
        let pipe = Arc::clone(&channel.asks);
        let ask = Box::new(move |question: &[u8]| {
            let length = (question.len() as u16).to_be_bytes();
            let fits = question.len() <= MAX_QUESTION - length.len();
            fits && writev(&*pipe, &[IoSlice::new(&length), IoSlice::new(question)]).is_ok()
        });
        let (answers, published) = (channel.answers.clone(), self.counters.of_worker(worker));
        vec![Box::new(fabric_interests::Interests::new(Arc::clone(&self.node), ask, answers, published))]
    }

    fn counters(&self) -> Vec<CounterSet> {
        vec![self.counters.clone()]
    }

    fn named_flows(&self) -> Vec<NamedFlow> {
        vec![NamedFlow::To(self.address())]
    }
}

impl Interests {
    /// Prepares the workers of a node. `is_on_path` is `false` beside the kernel, where they get only Interests for the node's address.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn new(node: Node, workers: usize, is_on_path: bool) -> io::Result<Self> {
        let channel = |_| {
            let (questions, asks) = pipe2(OFlag::O_NONBLOCK | OFlag::O_CLOEXEC)?;
            Ok(Channel { questions, asks: Arc::new(asks), answers: Answers::new() })
        };
        let counters = CounterSet {
            by_worker: false,
            ..CounterSet::new::<InterestCounters>("interests", None, workers)
        };
        let workers = (0..workers).map(channel).collect::<io::Result<_>>()?;
        Ok(Self { node: Arc::new(node), workers, counters, is_on_path })
    }

    /// Returns the address to which clients send Interests.
    pub(crate) fn address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.node.address.addr(), fabric_interests::PORT)
    }

    /// Returns what neighbours need to pass Interests on to this node, or `None` if its workers would not get them.
    pub(crate) fn offered_station(&self) -> Option<Station> {
        self.is_on_path.then(|| self.station())
    }

    fn station(&self) -> Station {
        let Node { mac, address, clients, .. } = &*self.node;
        Station { mac: *mac, serves: Digest::of(format!("{} {clients:?}", address.trunc()).as_bytes()) }
    }

    /// Returns the counters of the workers.
    pub fn counters(&self) -> &CounterSet {
        &self.counters
    }

    /// Answers the questions of all workers.
    pub(crate) async fn serve(&self, frontend: Arc<Frontend>, neighbours: Arc<Neighbours>) -> io::Result<()> {
        let host = Arc::new(Host::new(frontend, neighbours, self.station()));
        let workers = try_join_all(self.workers.iter().map(|worker| worker.serve(&host)));
        try_join(workers, self.free_spent()).await.map(drop)
    }

    async fn free_spent(&self) -> io::Result<()> {
        loop {
            tokio::time::sleep(FREE_SPENT).await;
            self.workers.iter().for_each(|worker| worker.answers.free_spent());
        }
    }
}

impl Channel {
    async fn serve(&self, host: &Arc<Host>) -> io::Result<()> {
        let mut questions = BufReader::new(pipe::Receiver::from_owned_fd(self.questions.try_clone()?)?);
        let permits = Arc::new(Semaphore::new(QUESTIONS));
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return Ok(()) };
            let mut question = vec![0; questions.read_u16().await?.into()];
            questions.read_exact(&mut question).await?;
            let (host, answers) = (Arc::clone(host), self.answers.clone());
            tokio::spawn(async move {
                if let Some(question) = Question::read(&question) {
                    // Fails if the worker has ended.
                    _ = answers.send(Box::pin(host.answer(&question)).await);
                }
                drop(permit);
            });
        }
    }
}
