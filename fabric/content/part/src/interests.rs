//! Interests of NDN clients for files that fit one packet. Workers of the packet path answer them, and ask here about names that they do
//! not know.
//!
//! | name | content |
//! |---|---|
//! | `/files/ORIGIN/PATH` | the file |
//! | `/files/ORIGIN/PATH/v=N/seg=0` | a version of the file, which never changes |
//! | `/files/ORIGIN/PATH/32=metadata` | the name of the current version |

use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use fabric_content::Directory as _;
use fabric_content::chunk;
use fabric_dataplane::counters::CounterSet;
use fabric_dataplane::function::{NetworkFunction, WorkerId};
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::packet::udp4::Udp4;
use fabric_interests::function::InterestCounters;
use fabric_interests::packet::MAX_DATA;
use fabric_interests::{Answer, Answers, Data, Interest, Known, Node, Question};
use fabric_switch::{Functions, Packet};
use naming::component::ComponentType;
use naming::{Component, Digest, Name, NameRef};
use nix::fcntl::OFlag;
use nix::sys::uio::writev;
use nix::unistd::pipe2;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::files::Files;
use crate::neighbours::Neighbours;
use crate::wire::Failure;

/// How long workers use what may change: which version is the current one, which neighbour has a file, and that there is none.
const LIFETIME: Duration = Duration::from_secs(1);
/// How long workers and clients use a version of a file. It never changes.
const FOREVER: Duration = Duration::from_secs(86_400);
/// How long an Interest may wait. Clients ask again after four seconds by default.
const PATIENCE: Duration = Duration::from_secs(3);
/// Questions of a worker that are answered at a time. Further ones wait in its pipe.
const QUESTIONS: usize = 256;
/// The longest question with its length in front. The kernel writes as much to a pipe at once, or nothing (`PIPE_BUF`).
const MAX_QUESTION: usize = 4096;
/// The last component of the name of a file's metadata.
const METADATA: &[u8] = b"metadata";

/// What the workers of the packet path need to answer Interests.
pub struct Interests {
    node: Arc<Node>,
    workers: Vec<Channel>,
    counters: CounterSet,
}

/// A node whose workers answer Interests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Station {
    pub(crate) mac: MacAddr,
    /// Digest of its network and its clients. Neighbours pass Interests on only if theirs is the same, because a node does not tell them
    /// that it refuses a client.
    pub(crate) serves: Digest,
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
}

impl Interests {
    /// Prepares the workers of a node.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn new(node: Node, workers: usize) -> io::Result<Self> {
        let channel = |_| {
            let (questions, asks) = pipe2(OFlag::O_NONBLOCK | OFlag::O_CLOEXEC)?;
            Ok(Channel { questions, asks: Arc::new(asks), answers: Answers::new() })
        };
        let counters = CounterSet {
            by_worker: false,
            ..CounterSet::new::<InterestCounters>("interests", None, workers)
        };
        let workers = (0..workers).map(channel).collect::<io::Result<_>>()?;
        Ok(Self { node: Arc::new(node), workers, counters })
    }

    /// Returns what neighbours need to pass Interests on to this node.
    pub(crate) fn station(&self) -> Station {
        let Node { mac, address, clients } = &*self.node;
        Station { mac: *mac, serves: Digest::of(format!("{} {clients:?}", address.trunc()).as_bytes()) }
    }

    /// Returns the counters of the workers.
    pub fn counters(&self) -> &CounterSet {
        &self.counters
    }

    /// Answers the questions of all workers.
    pub(crate) async fn serve(&self, files: Arc<Files>, neighbours: Arc<Neighbours>) -> io::Result<()> {
        let host = Arc::new(Host { files, neighbours, station: self.station() });
        let workers = self.workers.iter().map(|worker| host.serve(worker));
        futures_util::future::try_join_all(workers).await.map(drop)
    }
}

/// Knows which files there are.
struct Host {
    files: Arc<Files>,
    neighbours: Arc<Neighbours>,
    /// This node.
    station: Station,
}

/// What an Interest asks for.
#[derive(Debug, PartialEq, Eq)]
enum Wanted {
    Current,
    Version(u64),
    Metadata,
}

impl Host {
    async fn serve(self: &Arc<Self>, worker: &Channel) -> io::Result<()> {
        let mut questions = pipe::Receiver::from_owned_fd(worker.questions.try_clone()?)?;
        let places = Arc::new(Semaphore::new(QUESTIONS));
        loop {
            let Ok(place) = Arc::clone(&places).acquire_owned().await else { return Ok(()) };
            let mut question = vec![0; questions.read_u16().await?.into()];
            questions.read_exact(&mut question).await?;
            let (host, answers) = (Arc::clone(self), worker.answers.clone());
            tokio::spawn(async move {
                if let Some(answer) = host.answer(question).await {
                    // Fails if the worker has ended.
                    _ = answers.send(answer);
                }
                drop(place);
            });
        }
    }

    async fn answer(&self, question: Vec<u8>) -> Option<Answer> {
        let asked = Question::read(&question)?;
        let udp = Udp4::parse(asked.frame)?;
        let name: Box<[u8]> = Interest::read(&asked.frame[udp.payload..udp.end])?.name.into();
        let root = self.files.root().as_name();
        let found = match NameRef::from_bytes(&name) {
            Ok(name) if name.starts_with(root) && name.len() > 2 => {
                timeout(PATIENCE, self.find(name, asked.may_pass_on)).await.ok().and_then(Result::ok)
            }
            _ => None,
        };
        let (known, lifetime) = found.unwrap_or((Known::Nothing, LIFETIME));
        Some(Answer { question, name, known, lifetime })
    }

    async fn find(&self, name: NameRef<'_>, may_pass_on: bool) -> Result<(Known, Duration), Failure> {
        let (file_name, wanted) = wanted(name);
        let nothing = (Known::Nothing, LIFETIME);
        // Origins know paths only. A file must not have many names.
        if file_name.components().any(|component| component.kind() != ComponentType::GENERIC) {
            return Ok(nothing);
        }
        let Some(file) = self.files.find(file_name).await?.file else { return Ok(nothing) };
        let found = self.files.open(file_name, file)?;
        let version = found.object.name.as_name();
        if wanted == Wanted::Metadata {
            let mut content = Vec::new();
            version.write_tlv(&mut content);
            let name = name.numbered(ComponentType::VERSION, file.version).map_err(Failure::gone)?;
            let name = segment(name.as_name())?;
            let data = Data::new(name.as_name(), LIFETIME, &content);
            return Ok(data.map_or(nothing, |data| (Known::Longer(data), LIFETIME)));
        }
        let is_other = matches!(wanted, Wanted::Version(version) if version != file.version);
        if is_other || file.length > MAX_DATA as u64 {
            return Ok(nothing);
        }
        let is_own = self.files.is_own(file_name);
        let local = if is_own { None } else { self.files.local(&found).await };
        if may_pass_on
            && !is_own
            && local.is_none()
            && let Some(mac) = self.neighbour_with(file_name, &found.object.name).await
        {
            return Ok((Known::Neighbour(mac), LIFETIME));
        }
        let fetched = match local {
            None if file.length > 0 => Some(self.files.fetch(&found, 0).await?),
            local => local,
        };
        let content =
            fetched.as_ref().and_then(|fetched| chunk::data(&fetched.chunk.bytes)).unwrap_or_default();
        let lifetime = if wanted == Wanted::Current { LIFETIME } else { FOREVER };
        let data = Data::new(name, lifetime, &content);
        Ok(data.map_or(nothing, |data| (Known::Data(data), lifetime)))
    }

    /// Returns the MAC address of a node of this rack that has a file, and answers Interests.
    async fn neighbour_with(&self, file: NameRef<'_>, object: &Name) -> Option<MacAddr> {
        let holders = self.neighbours.holders(std::slice::from_ref(object)).await;
        let copies = self.neighbours.living(holders.unwrap_or_default());
        let origins = self.files.nodes_with_origin(file).unwrap_or_default();
        for holder in copies.into_iter().chain(origins).filter(|holder| holder.near) {
            if let Some(mac) = self.neighbours.station(holder.node, &self.station).await {
                return Some(mac);
            }
        }
        None
    }
}

fn segment(version: NameRef<'_>) -> Result<Name, Failure> {
    version.numbered(ComponentType::SEGMENT, 0).map_err(Failure::gone)
}

fn last(name: NameRef<'_>) -> Component<'_> {
    name.components().last().unwrap_or(Component::generic(&[]))
}

/// Returns the name of the file that an Interest is about, and what it asks for.
fn wanted(name: NameRef<'_>) -> (NameRef<'_>, Wanted) {
    let parent = name.parent().unwrap_or_default();
    if last(name).kind() == ComponentType::KEYWORD && last(name).value() == METADATA {
        return (parent, Wanted::Metadata);
    }
    match (last(name).number(ComponentType::SEGMENT), last(parent).number(ComponentType::VERSION)) {
        (Some(0), Some(version)) => (parent.parent().unwrap_or_default(), Wanted::Version(version)),
        _ => (name, Wanted::Current),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_say_what_is_wanted() {
        for (name, file, expected) in [
            ("/files/o/a", "/files/o/a", Wanted::Current),
            ("/files/o/a/32=metadata", "/files/o/a", Wanted::Metadata),
            ("/files/o/a/v=7/seg=0", "/files/o/a", Wanted::Version(7)),
            ("/files/o/a/v=7/seg=1", "/files/o/a/v=7/seg=1", Wanted::Current),
            ("/files/o/metadata", "/files/o/metadata", Wanted::Current),
        ] {
            let name: Name = name.parse().expect("a name");
            let (found, wanted) = wanted(name.as_name());
            assert_eq!((found.to_string().as_str(), wanted), (file, expected));
        }
    }
}
