//! Reads the first bytes of a block while its digest is still under way.
//!
//! Only a block's name needs the [digest](crate::versions), which costs a new connection. Bytes that a DataNode has just sent are right
//! without it. So both are requested at once. Clients get these *early frames* from here, and the store gets them once they have a name.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use fabric_content::OriginError;
use fabric_content::read::Fragment;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use naming::Digest;
use node_budget::{Priority, Reservation};
use opentelemetry::trace::FutureExt as _;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::HdfsPart;
use crate::origin::RemoteBlock;

/// The early frames that are not stored yet, by the [key](crate::versions::Versions::key) of their block.
#[derive(Default)]
pub(crate) struct EarlyFrames(Mutex<HashMap<Digest, Vec<Arc<EarlyFrame>>>>);

struct EarlyFrame {
    range: Range<u64>,
    fetch: Shared<BoxFuture<'static, Result<Fragment, OriginError>>>,
    /// Cancelled when the frame is stored, or given up.
    done: CancellationToken,
    _memory: Reservation,
}

impl EarlyFrames {
    fn of(&self, key: &Digest) -> Vec<Arc<EarlyFrame>> {
        self.0.lock().get(key).cloned().unwrap_or_default()
    }

    /// Returns the early frame with the byte at `position`. `None` if there is none, or if its fetch fails: that may be due to the token
    /// of its own reader.
    pub(crate) async fn join(&self, key: &Digest, position: u64) -> Option<Fragment> {
        let frame = self.of(key).into_iter().find(|frame| frame.range.contains(&position))?;
        frame.fetch.clone().await.ok()
    }

    /// Waits until the early frames inside a range are in the store. A reader of that range would fetch them again otherwise.
    pub(crate) async fn stored(&self, key: &Digest, range: &Range<u64>) {
        for frame in self.of(key) {
            if frame.range.start < range.end && range.start < frame.range.end {
                frame.done.cancelled().await;
            }
        }
    }

    fn remove(&self, key: &Digest, frame: &Arc<EarlyFrame>) {
        let mut blocks = self.0.lock();
        let Some(frames) = blocks.get_mut(key) else { return };
        frames.retain(|other| !Arc::ptr_eq(other, frame));
        if frames.is_empty() {
            blocks.remove(key);
        }
        frame.done.cancel();
    }
}

impl HdfsPart {
    /// Fetches whole pages of one chunk as an early frame. Returns `None` if the budget has no room for it.
    pub(crate) async fn fetch_early(
        self: &Arc<Self>,
        key: Digest,
        block: &Arc<RemoteBlock>,
        range: Range<u64>,
    ) -> Option<Result<Fragment, OriginError>> {
        let memory = self.content.budget().try_reserve(range.end - range.start, Priority::Speed)?;
        let fetch = {
            let mut blocks = self.early.0.lock();
            let frames = blocks.entry(key).or_default();
            // Another reader may just have begun the same frame.
            match frames
                .iter()
                .find(|frame| frame.range == range && frame.fetch.peek().is_none_or(Result::is_ok))
            {
                Some(frame) => frame.fetch.clone(),
                None => {
                    let frame = Arc::new(EarlyFrame::new(Arc::clone(block), range, memory));
                    frames.push(Arc::clone(&frame));
                    let fetch = frame.fetch.clone();
                    tokio::spawn(
                        Arc::clone(self)
                            .store_when_named(key, Arc::clone(block), frame)
                            .with_current_context(),
                    );
                    fetch
                }
            }
        };
        Some(fetch.await)
    }

    async fn store_when_named(self: Arc<Self>, key: Digest, block: Arc<RemoteBlock>, frame: Arc<EarlyFrame>) {
        let served = block.known.served();
        let version = self.version(served, block.credentials.as_deref());
        // If a NameNode has restarted meanwhile, the key has changed. The frame may then be from before a rollback, and the digest from
        // after it, or the other way round.
        if let (Ok(fragment), Ok(version)) = tokio::join!(frame.fetch.clone(), version)
            && self.versions.key(&served.block) == key
            && let Some(object) = self.object(&served.block, version)
        {
            self.content.store_fetched(&object, fragment).await;
        }
        self.early.remove(&key, &frame);
    }
}

impl EarlyFrame {
    fn new(block: Arc<RemoteBlock>, range: Range<u64>, memory: Reservation) -> Self {
        let wanted = range.clone();
        let fetch = async move { block.fetch(wanted).await }.with_current_context().boxed().shared();
        Self { range, fetch, done: CancellationToken::new(), _memory: memory }
    }
}
