//! Answers other nodes.

mod runs;

use std::sync::Arc;

use bytes::Bytes;
use fabric_content::Content;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::claim::{Claim, encode_sources};
use fabric_content::span::Query;
use fabric_quic::{IncomingCall, IncomingStream, TcpServer};
use fabric_store::Store;
use naming::NameRef;
use naming::component::ComponentType;
use naming_directory_part::Serve;
use node_budget::{Lane, guarded, limit};
use opentelemetry::trace::FutureExt as _;
use prost::Message as _;
use tokio::sync::mpsc;

use crate::bandwidth::Limiter;
use crate::compat::chunks::{self, CHECKED_CHUNKS, Giver};
use crate::files::Files;
use crate::neighbours::Station;
use crate::trace;
use crate::web::{peers, tunnel};
use crate::wire::{
    DISCARDS, Failure, MAX_QUESTIONS, ORIGINS, Question, RUNS, SPANS, STATIONS, Serves, TREES, answer,
};
use crate::{ContentPart, census, orders};

/// Chunks that can be on their way to peers when the budget for buffers is used up. The cache and the folders each have so many.
const LANE_SLOTS: usize = 16;

/// Calls of other nodes. They come once the node's endpoint listens.
pub(crate) struct Calls {
    receiver: mpsc::UnboundedReceiver<Served>,
}

enum Served {
    Origins(mpsc::Receiver<IncomingCall>),
    Stations(mpsc::Receiver<IncomingCall>),
    CheckedChunks(mpsc::Receiver<IncomingStream>),
    Trees(mpsc::Receiver<IncomingCall>),
    Spans(mpsc::Receiver<IncomingCall>),
    Discards(mpsc::Receiver<IncomingCall>),
    Census(mpsc::Receiver<IncomingCall>),
    Orders(mpsc::Receiver<IncomingStream>),
    Web(mpsc::Receiver<IncomingStream>),
    Runs(mpsc::Receiver<IncomingStream>),
    Tcp(TcpServer),
}

impl Calls {
    /// Also returns what declares the channels on the endpoint.
    pub(crate) fn new() -> (Self, Serve) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let serve = move |builder: &mut fabric_quic::Builder| {
            // Fails if the node stops.
            _ = sender.send(Served::Origins(builder.calls(&ORIGINS)));
            _ = sender.send(Served::Stations(builder.calls(&STATIONS)));
            _ = sender.send(Served::CheckedChunks(builder.streams(&CHECKED_CHUNKS)));
            _ = sender.send(Served::Trees(builder.calls(&TREES)));
            _ = sender.send(Served::Spans(builder.calls(&SPANS)));
            _ = sender.send(Served::Discards(builder.calls(&DISCARDS)));
            _ = sender.send(Served::Census(builder.calls(&census::CENSUS)));
            _ = sender.send(Served::Orders(builder.streams(&orders::ORDERS)));
            _ = sender.send(Served::Web(builder.streams(&tunnel::WEB)));
            _ = sender.send(Served::Runs(builder.streams(&RUNS)));
            _ = sender.send(Served::Tcp(builder.tcp_server()));
        };
        (Self { receiver }, Box::new(serve))
    }

    /// Answers calls until the endpoint is closed.
    pub(crate) async fn serve(mut self, part: Arc<ContentPart>) {
        let ContentPart { content, files, web, interests, .. } = &*part;
        let station = interests.as_ref().map(|interests| interests.station());
        let limiter = || Arc::clone(&web.peer_limiter);
        let [for_chunks, for_origins] =
            [(); 2].map(|()| Lane::new(content.budget(), limit::scaled_len(LANE_SLOTS)));
        let giver = Giver { content: content.clone(), lane: for_chunks };
        while let Some(served) = self.receiver.recv().await {
            match served {
                Served::Origins(calls) => {
                    tokio::spawn(origins(calls, Arc::clone(files), for_origins.clone(), limiter()))
                }
                Served::Stations(calls) => tokio::spawn(stations(calls, station)),
                Served::Web(streams) => tokio::spawn(peers::serve_requests(streams, Arc::clone(web))),
                Served::CheckedChunks(streams) => {
                    tokio::spawn(chunks::serve(streams, giver.clone(), limiter()))
                }
                Served::Trees(calls) => tokio::spawn(trees(calls, content.clone())),
                Served::Spans(calls) => tokio::spawn(spans(calls, content.clone())),
                Served::Discards(calls) => tokio::spawn(discards(calls, part.store.clone())),
                Served::Runs(streams) => tokio::spawn(runs::serve(streams, content.clone(), limiter())),
                Served::Tcp(server) => tokio::spawn(server.run()),
                Served::Census(calls) => tokio::spawn(census::serve(calls, Arc::clone(&part))),
                Served::Orders(streams) => tokio::spawn(orders::serve(streams, Arc::clone(&part))),
            };
        }
    }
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
    let _place = own.questions.try_acquire().map_err(|_| {
        Failure::unavailable(format!(
            "{MAX_QUESTIONS} reads of this origin wait already: it is slow, or hangs"
        ))
    })?;
    let answer = async {
        match question.read {
            None => Ok(files.find(name).await?.encode_to_vec().into()),
            Some(read) => {
                let found = files.open(name, read.file)?;
                let permit = lane.acquire(CHUNK_LEN).await;
                Ok(guarded(files.fetch(&found, read.chunk).await?, permit))
            }
        }
    };
    answer.with_context(trace::answer(name, &question.trace)).await
}
