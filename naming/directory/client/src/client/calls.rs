//! Open requests by id. A response counts only if it comes from a server that was asked.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use naming::NodeId;
use naming_directory::DirectoryId;
use naming_directory_transport::wire::response::Body;
use node_budget::unix_time;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

/// The number of unread responses in a stream. Further responses are dropped, and the reader notices the gap.
const STREAM_LEN: usize = 256;

/// A response with its server, and the directory that the client followed when it arrived.
type Arrived = (NodeId, Body, Option<DirectoryId>);

struct Sink {
    asked: BTreeSet<NodeId>,
    answers: mpsc::Sender<Arrived>,
}

pub(crate) struct Calls {
    followed: watch::Receiver<Option<DirectoryId>>,
    next: AtomicU64,
    sinks: Mutex<HashMap<u64, Sink>>,
}

/// An open request, and the channel of its responses. Dropping the call ends the request.
pub(crate) struct Call<'a> {
    pub(crate) id: u64,
    /// The servers that did not answer a try in time. Further tries name them, so that followers forward a command.
    pub(super) silent: BTreeSet<NodeId>,
    answers: mpsc::Receiver<Arrived>,
    calls: &'a Calls,
}

impl Calls {
    pub(crate) fn new(followed: watch::Receiver<Option<DirectoryId>>) -> Self {
        // The ids must differ from those of an earlier run of this node.
        let now = unix_time(SystemTime::now());
        Self { followed, next: AtomicU64::new(now.as_micros() as u64), sinks: Mutex::default() }
    }

    /// Opens a request. All its tries have the same id, so a late answer to an earlier try counts.
    pub(crate) fn open(&self) -> Call<'_> {
        let (id, (sink, answers)) = (self.number(), mpsc::channel(STREAM_LEN));
        self.sinks().insert(id, Sink { asked: BTreeSet::new(), answers: sink });
        Call { id, silent: BTreeSet::new(), answers, calls: self }
    }

    /// Takes a response. Returns whether an open request has asked this server.
    pub(crate) fn answer(&self, from: NodeId, id: u64, body: Body) -> bool {
        let directory = *self.followed.borrow();
        let sinks = self.sinks();
        let sink = sinks.get(&id).filter(|sink| sink.asked.contains(&from));
        sink.map(|sink| drop(sink.answers.try_send((from, body, directory)))).is_some()
    }

    /// A number that is unique on this node.
    pub(crate) fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    fn sinks(&self) -> MutexGuard<'_, HashMap<u64, Sink>> {
        self.sinks.lock()
    }
}

impl Call<'_> {
    /// Accepts responses from this server from now on.
    pub(crate) fn expect(&self, server: NodeId) {
        if let Some(sink) = self.calls.sinks().get_mut(&self.id) {
            sink.asked.insert(server);
        }
    }

    /// The next response with its server. `None` if there is none by `until`. Skips responses of a directory that the client has left.
    pub(crate) async fn next(&mut self, until: Instant) -> Option<(NodeId, Body)> {
        loop {
            let (server, body, directory) = timeout_at(until, self.answers.recv()).await.ok()??;
            if directory == *self.calls.followed.borrow() {
                return Some((server, body));
            }
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.calls.sinks().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use naming_directory_transport::wire::Done;

    fn node(number: u64) -> NodeId {
        NodeId::new(number).unwrap()
    }

    #[tokio::test]
    async fn an_answer_counts_from_whom_was_asked() {
        let (calls, done) = (Calls::new(watch::channel(None).1), || Body::Done(Done {}));
        let mut call = calls.open();
        let id = call.id;
        [1, 3].into_iter().for_each(|number| call.expect(node(number)));
        assert!(!calls.answer(node(2), id, done()), "somebody else's");
        for number in [3, 1] {
            assert!(calls.answer(node(number), id, done()));
            assert_eq!(call.next(Instant::now()).await, Some((node(number), done())));
        }
        drop(call);
        assert!(!calls.answer(node(1), id, done()), "nobody waits any more");
    }
}
