//! Open requests by id. A response counts only if it comes from a server that was asked.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use naming::NodeId;
use naming_directory_transport::wire::{Response, response::Body};
use prost::Message;
use prost::bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

/// The number of unread responses in a stream. Further responses are dropped, and the reader notices the gap.
const STREAM_LEN: usize = 256;

enum Sink {
    One(NodeId, oneshot::Sender<Body>),
    Many(BTreeSet<NodeId>, mpsc::Sender<Body>),
}

pub(crate) struct Calls {
    next: AtomicU64,
    sinks: Mutex<HashMap<u64, Sink>>,
}

/// An open request, and the channel of its responses. Dropping the call ends the request.
pub(crate) struct Call<'a, R> {
    pub(crate) id: u64,
    answers: R,
    calls: &'a Calls,
}

impl Calls {
    pub(crate) fn new() -> Self {
        // The ids must differ from those of an earlier run of this node.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { next: AtomicU64::new(now.as_micros() as u64), sinks: Mutex::default() }
    }

    /// Expects one response from this server.
    pub(crate) fn one(&self, asked: NodeId) -> Call<'_, oneshot::Receiver<Body>> {
        let (sink, answers) = oneshot::channel();
        self.enter(Sink::One(asked, sink), answers)
    }

    /// Expects any number of responses from these servers.
    pub(crate) fn many(&self, asked: impl IntoIterator<Item = NodeId>) -> Call<'_, mpsc::Receiver<Body>> {
        let (sink, answers) = mpsc::channel(STREAM_LEN);
        self.enter(Sink::Many(asked.into_iter().collect(), sink), answers)
    }

    /// Takes a response. Returns whether a call was waiting for it.
    pub(crate) fn answer(&self, from: NodeId, message: Bytes) -> bool {
        let Ok(Response { id, body: Some(body) }) = Response::decode(message) else { return false };
        let one = {
            let mut sinks = self.sinks();
            match sinks.get(&id) {
                Some(Sink::Many(asked, sink)) => {
                    return asked.contains(&from) && sink.try_send(body).is_ok();
                }
                Some(Sink::One(asked, _)) if *asked == from => sinks.remove(&id),
                Some(Sink::One(..)) | None => None,
            }
        };
        match one {
            Some(Sink::One(_, sink)) => sink.send(body).is_ok(),
            _ => false,
        }
    }

    /// A number that is unique on this node.
    pub(crate) fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    fn enter<R>(&self, sink: Sink, answers: R) -> Call<'_, R> {
        let id = self.number();
        self.sinks().insert(id, sink);
        Call { id, answers, calls: self }
    }

    fn sinks(&self) -> MutexGuard<'_, HashMap<u64, Sink>> {
        self.sinks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Call<'_, oneshot::Receiver<Body>> {
    pub(crate) async fn answer(mut self) -> Option<Body> {
        (&mut self.answers).await.ok()
    }
}

impl Call<'_, mpsc::Receiver<Body>> {
    pub(crate) async fn next(&mut self) -> Option<Body> {
        self.answers.recv().await
    }
}

impl<R> Drop for Call<'_, R> {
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

    fn response(id: u64) -> Bytes {
        Response { id, body: Some(Body::Done(Done {})) }.encode_to_vec().into()
    }

    #[tokio::test]
    async fn an_answer_counts_from_whom_was_asked() {
        let calls = Calls::new();
        let call = calls.one(node(1));
        assert!(!calls.answer(node(2), response(call.id)), "somebody else's");
        assert!(calls.answer(node(1), response(call.id)), "whatever others said before");
        assert!(!calls.answer(node(1), response(call.id)), "once");
        assert_eq!(call.answer().await, Some(Body::Done(Done {})));
        let mut stream = calls.many([node(1), node(3)]);
        assert!(!calls.answer(node(2), response(stream.id)));
        assert!(calls.answer(node(3), response(stream.id)) && calls.answer(node(1), response(stream.id)));
        assert!(stream.next().await.is_some() && stream.next().await.is_some());
        let id = stream.id;
        drop(stream);
        assert!(!calls.answer(node(1), response(id)), "nobody waits any more");
    }
}
