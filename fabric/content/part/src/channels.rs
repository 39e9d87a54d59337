//! Answers other nodes.

use std::sync::Arc;

use bytes::Bytes;
use fabric_content::Content;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::claim::{Claim, encode_sources};
use fabric_content::span::Query;
use fabric_quic::{IncomingCall, Services};
use fabric_store::Store;
use naming::NameRef;
use naming::component::ComponentType;
use node_budget::{Lane, guarded, limit};
use opentelemetry::trace::FutureExt as _;
use prost::Message as _;
use tokio::sync::mpsc;

use crate::bandwidth::Limiter;
use crate::config::Place;
use crate::folder::files::{Files, Own};
use crate::http::{WEB, peers};
use crate::jobs::census;
use crate::peer::chunks::{self, CHECKED_CHUNKS, Giver};
use crate::peer::neighbours::Station;
use crate::peer::runs;
use crate::peer::wire::{
    DISCARDS, Failure, MAX_LOOKUPS, MAX_READS, ORIGINS, Question, RUNS, SPANS, STATIONS, Serves, TREES,
    Thing, answer,
};
use crate::trace;
use crate::{ContentPart, jobs};

/// Chunks that can be on their way to peers when the budget for buffers is used up. The cache and the folders each have so many.
const LANE_SLOTS: usize = 16;

/// Spawns the task that serves one channel.
type SpawnHandler = Box<dyn FnOnce(Arc<ContentPart>) + Send>;

/// The channels on which the part answers other nodes. They are declared before the node's endpoint listens, and served once the
/// part runs. Requests wait in between.
pub struct Channels {
    handlers: Vec<SpawnHandler>,
}

impl Channels {
    /// Declares each channel together with its handler.
    pub fn declare(services: &mut Services) -> Self {
        let handlers = vec![
            handler(services.calls(&TREES), |calls, part| trees(calls, part.content.clone())),
            handler(services.calls(&SPANS), |calls, part| spans(calls, part.content.clone())),
            handler(services.calls(&DISCARDS), |calls, part| discards(calls, part.store.clone())),
            handler(services.calls(&census::CENSUS), |calls, part| {
                census::serve(calls, Arc::clone(&part.census))
            }),
            handler(services.calls(&ORIGINS), |calls, part| {
                origins(calls, Arc::clone(&part.files), new_lane(&part), Arc::clone(&part.web.peer_limiter))
            }),
            handler(services.calls(&STATIONS), |calls, part| {
                stations(calls, part.interests.as_ref().and_then(|interests| interests.offered_station()))
            }),
            handler(services.streams(&jobs::ORDERS), |streams, part| {
                jobs::serve(streams, Arc::clone(&part.dispatcher))
            }),
            handler(services.streams(&WEB), |streams, part| {
                peers::serve_requests(streams, Arc::clone(&part.web))
            }),
            handler(services.streams(&RUNS), |streams, part| {
                runs::serve(streams, part.content.clone(), Arc::clone(&part.web.peer_limiter))
            }),
            handler(services.streams(&CHECKED_CHUNKS), |streams, part| {
                let giver = Giver { content: part.content.clone(), lane: new_lane(&part) };
                chunks::serve(streams, giver, Arc::clone(&part.web.peer_limiter))
            }),
            handler(services.tcp_server(), |server, _| server.run()),
        ];
        Self { handlers }
    }

    /// Starts the handlers. They keep running while the part drains, so that peers can finish their downloads.
    pub(crate) fn serve(self, part: &Arc<ContentPart>) {
        for spawn in self.handlers {
            spawn(Arc::clone(part));
        }
    }
}

/// Pairs the receiver of a channel with the function that serves it.
fn handler<R, F>(receiver: R, serve: impl FnOnce(R, Arc<ContentPart>) -> F + Send + 'static) -> SpawnHandler
where
    R: Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    Box::new(move |part| {
        tokio::spawn(serve(receiver, part));
    })
}

fn new_lane(part: &ContentPart) -> Lane {
    Lane::new(part.content.budget(), limit::scaled_len(LANE_SLOTS))
}

/// Names the sources of the nodes that read an object.
async fn trees(mut calls: mpsc::Receiver<IncomingCall>, content: Content) {
    while let Some(call) = calls.recv().await {
        let (Some(routes), Ok(claim)) = (content.routes().cloned(), Claim::decode(call.request())) else {
            continue;
        };
        tokio::spawn(async move {
            let sources = routes.answer(call.from(), &claim).await;
            // The other node may have gone.
            _ = call.reply(encode_sources(sources).into());
        });
    }
}

/// Names the sources of large ranges.
async fn spans(mut calls: mpsc::Receiver<IncomingCall>, content: Content) {
    while let Some(call) = calls.recv().await {
        if let (Some(routes), Ok(query)) = (content.routes().cloned(), Query::decode(call.request())) {
            tokio::spawn(async move {
                let location = routes.locate(call.from(), &query).await;
                _ = call.reply(location.encode().into());
            });
        }
    }
}

/// Removes the objects in which a reader has found a wrong digest.
async fn discards(mut calls: mpsc::Receiver<IncomingCall>, store: Store) {
    while let Some(call) = calls.recv().await {
        if let Ok(object) = NameRef::from_bytes(call.request())
            && object.components().any(|part| part.kind() == ComponentType::VERSION)
        {
            store.remove_below(object).await;
            _ = call.reply(Bytes::new());
        }
    }
}

async fn origins(
    mut calls: mpsc::Receiver<IncomingCall>,
    files: Arc<Files>,
    lane: Lane,
    limiter: Arc<Limiter>,
) {
    while let Some(call) = calls.recv().await {
        let (files, lane, limiter) = (Arc::clone(&files), lane.clone(), Arc::clone(&limiter));
        tokio::spawn(async move {
            tokio::select! {
                reply = ask(&files, &lane, call.request().clone()) => limiter.reply(call, answer(reply)).await,
                // Its place is for those that still wait.
                () = call.cancelled() => {}
            }
        });
    }
}

async fn stations(mut calls: mpsc::Receiver<IncomingCall>, station: Option<Station>) {
    while let Some(call) = calls.recv().await {
        let Ok(Serves { digest }) = Serves::decode(call.request().clone()) else { continue };
        let station = station.filter(|station| station.serves.as_bytes()[..] == digest);
        // The other node may have gone.
        _ = call.reply(station.map_or_else(Bytes::new, |station| Bytes::copy_from_slice(&station.mac.0)));
    }
}

async fn ask(files: &Files, lane: &Lane, question: Bytes) -> Result<Bytes, Failure> {
    let question = Question::decode(question).map_err(Failure::unavailable)?;
    let name = NameRef::from_bytes(&question.name).map_err(Failure::gone)?;
    let own = files
        .own_origin(name)
        .ok_or_else(|| Failure::unavailable("the node does not have this origin any more"))?;
    let answer = async {
        let Some(read) = question.read else {
            return Ok(describe(files, &own, name).await?.encode_to_vec().into());
        };
        let _read_permit = own.reads.try_acquire().map_err(|_| overloaded(MAX_READS, "reads"))?;
        let found = files.open(name, read.file)?;
        let permit = lane.acquire(CHUNK_LEN).await;
        Ok(guarded(files.fetch(&found, read.chunk).await?, permit))
    };
    answer.with_context(trace::answer(name, &question.trace)).await
}

/// Describes a file of this node's origin for a peer, or lists a folder. Each hit at a peer waits for this.
async fn describe(files: &Files, own: &Own, name: NameRef<'_>) -> Result<Thing, Failure> {
    let mut thing = match files.find_unchanged(name) {
        Some(file) => file.into(),
        None => {
            let _permit = own.lookups.try_acquire().map_err(|_| overloaded(MAX_LOOKUPS, "lookups"))?;
            Arc::unwrap_or_clone(files.find(name).await?)
        }
    };
    if let Place::Folder(folder) = &own.place {
        thing.remember_s = folder.remember.as_secs();
    }
    Ok(thing)
}

fn overloaded(limit: usize, requests: &str) -> Failure {
    Failure::unavailable(format!(
        "{limit} {requests} of this origin are already waiting: it is slow, or hangs"
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fabric_store::Settings;
    use naming::Name;
    use node_budget::Budget;

    use super::*;
    use crate::config::FolderOrigin;
    use crate::folder::files::{OwnOrigins, open_origins};
    use crate::peer::neighbours::Neighbours;
    use crate::peer::wire::Read;

    #[tokio::test]
    async fn an_origin_that_refuses_more_reads_still_confirms_its_files() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("f"), "x").unwrap();
        let store = Store::open(Settings { memory: 64 << 20, disks: Vec::new() }).await.unwrap();
        let content = Content::new(Arc::new(store.clone()), None, Budget::new(u64::MAX));
        let lane = Lane::new(content.budget(), 1);
        let files = Files::new(Neighbours::new(None, "r".parse().unwrap()), content, store).unwrap();
        let origin =
            FolderOrigin { path: folder.path().into(), remember: Duration::ZERO, stale_if_error: false };
        files.set_own(open_origins(&[("a".to_owned(), Place::Folder(origin))].into(), &OwnOrigins::new()));
        let name: Name = "/files/a/f".parse().unwrap();
        let question = |read| {
            let question = Question { name: name.as_bytes().to_vec().into(), read, ..Question::default() };
            Bytes::from(question.encode_to_vec())
        };

        let own = files.own_origin(name.as_name()).unwrap();
        let _reads = own.reads.try_acquire_many(MAX_READS as u32).unwrap();
        let description = ask(&files, &lane, question(None)).await.unwrap();
        let file = Thing::decode(description).unwrap().file.unwrap();
        let refusal = ask(&files, &lane, question(Some(Read { file, chunk: 0 }))).await.unwrap_err();
        assert!(refusal.text.starts_with("256 reads of this origin"), "{}", refusal.text);
    }
}
