//! Fetches all files of a path before anybody reads them.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use fabric_content::OriginError;
use futures_util::stream;
use hdfs_bridge::locations::{Outcome, blocks_of};
use node_budget::Reservation;
use serde::{Deserialize, Serialize};

use crate::HdfsPart;
use crate::ahead::Reader;
use crate::blocks::{Known, Located};
use crate::namenode::NameNodeClient;
use crate::walk::Walk;
use crate::wire::invalid;

#[derive(Deserialize)]
struct PrefetchQuery {
    path: String,
    user: String,
}

/// How far a prefetch is. The reply has one for each file, and a last one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The file that is fetched next.
    pub file: String,
    /// Files that are here.
    pub files: u64,
    /// Bytes that are here.
    pub bytes: u64,
    /// Bytes of them that came from elsewhere.
    pub fetched: u64,
    /// Bytes of files that are listed so far.
    pub listed: u64,
    /// Files and folders that could not be fetched.
    pub failed: u64,
    /// Why the first of them could not.
    pub error: Option<String>,
    /// Whether this is the last one.
    pub is_done: bool,
}

/// A prefetch that is under way.
struct Prefetch {
    part: Arc<HdfsPart>,
    namenode: NameNodeClient,
    user: String,
    reader: Reader,
    walk: Walk,
    /// Blocks of the file that is being fetched.
    blocks: VecDeque<Known>,
    /// The room of the reply with these blocks.
    room: Option<Reservation>,
    progress: Progress,
}

/// Returns the route that prefetches a path. Its reply goes on as long as the prefetch does, and the prefetch ends with it.
pub(crate) fn routes(part: Arc<HdfsPart>) -> Router {
    Router::new().route("/api/hdfs/prefetch", post(prefetch)).with_state(part)
}

async fn prefetch(State(part): State<Arc<HdfsPart>>, Query(query): Query<PrefetchQuery>) -> Response {
    let prefetch = match Prefetch::begin(part, &query.path, &query.user).await {
        Ok(prefetch) => prefetch,
        Err(error) => return (StatusCode::BAD_GATEWAY, format!("{error}\n")).into_response(),
    };
    let lines = stream::unfold(prefetch, |mut prefetch| async move {
        if prefetch.progress.is_done {
            return None;
        }
        if let Err(error) = prefetch.step().await {
            prefetch.skip(&error).await;
        }
        let line = serde_json::to_string(&prefetch.progress).map(|line| line + "\n");
        Some((line, prefetch))
    });
    Body::from_stream(lines).into_response()
}

async fn connect(part: &HdfsPart, user: &str, path: &str) -> io::Result<NameNodeClient> {
    NameNodeClient::connect(&part.config.namenode_addresses(), user, path, part.content.budget()).await
}

impl Prefetch {
    async fn begin(part: Arc<HdfsPart>, path: &str, user: &str) -> io::Result<Self> {
        let mut namenode = connect(&part, user, path).await?;
        let reader = namenode.reader("smartswitch-prefetch").await?;
        Ok(Self {
            part,
            namenode,
            user: user.to_owned(),
            reader,
            walk: Walk::new(path),
            blocks: VecDeque::new(),
            room: None,
            progress: Progress::default(),
        })
    }

    /// Goes on behind a file or a folder that cannot be read. It may have been deleted meanwhile.
    async fn skip(&mut self, error: &io::Error) {
        self.progress.failed += 1;
        self.progress.error.get_or_insert_with(|| error.to_string());
        self.blocks.clear();
        // The NameNode may have closed the connection during a long file, or another one is active now.
        match connect(&self.part, &self.user, "/").await {
            Ok(namenode) => self.namenode = namenode,
            Err(_) => self.progress.is_done = true,
        }
    }

    /// Takes one step: fetches a block, finds the blocks of the next file, or lists the next folder.
    async fn step(&mut self) -> io::Result<()> {
        if let Some(block) = self.blocks.pop_front() {
            self.fetch(block).await.map_err(io::Error::other)?;
            self.progress.files += u64::from(self.blocks.is_empty());
        } else if let Some((file, length)) = self.walk.files.pop_front() {
            self.locate(&file, length).await?;
            self.progress.file = file;
        } else if let Some(folder) = self.walk.folders.pop_front() {
            self.walk.list(&mut self.namenode, &folder, &self.part.config.paths).await?;
            self.progress.listed = self.walk.listed_bytes;
        } else {
            self.progress.is_done = true;
        }
        Ok(())
    }

    /// Finds the blocks of a file that the bridge serves.
    async fn locate(&mut self, file: &str, length: u64) -> io::Result<()> {
        self.room = None;
        let reply = self.namenode.locate(file, 0..length).await?;
        let Outcome { served: blocks, bypassed } =
            blocks_of(&reply.result, self.part.config.erasure_coded)
                .map_err(|error| invalid(format!("the locations of {file} cannot be read: {error}")))?;
        bypassed.into_iter().for_each(|reason| self.part.counts.bypassed(reason));
        self.blocks = Located { file: Some(file.into()), blocks }.known().collect();
        self.room = Some(reply.room);
        Ok(())
    }

    async fn fetch(&mut self, block: Known) -> Result<(), OriginError> {
        let length = block.served().block.length();
        let mut reading = self.part.open_on_behalf(block, &self.reader, 0..length).await?;
        let _prefetching = self.part.store.prefetching();
        while !reading.rest().is_empty() {
            self.progress.fetched += reading.prefetch().await?;
            self.part.store.caught_up().await;
        }
        self.progress.bytes += length;
        Ok(())
    }
}
