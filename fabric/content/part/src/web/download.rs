//! The meeting point of an object's readers and of the transfers that fill its chunks.
//!
//! A reader waits for a transfer that brings its chunk soon. A transfer waits until a reader is close behind it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use fabric_content::FetchedFrom;
use fabric_content::chunk::CHUNK_LEN;
use fabric_web::sha256::Check;
use naming::Name;
use tokio::sync::{Mutex as AsyncMutex, Notify};

/// Chunks that a reader waits for, rather than to ask for another range.
const REACH: u64 = 8;
/// Chunks by which a transfer may be ahead of its fastest reader.
const AHEAD: u64 = 3;
/// The memory that a transfer holds for a reader that stands still.
pub(super) const TRANSFER_BYTES: u64 = (AHEAD + 1) * CHUNK_LEN;

/// The data of a chunk, or its beginning, and where it came from.
pub(super) type Data = (FetchedFrom, Bytes);

/// All downloads, by the name of their object.
#[derive(Default)]
pub(super) struct Downloads(Mutex<HashMap<Name, Weak<Download>>>);

impl Downloads {
    /// Whether a transfer brings a chunk of an object soon.
    pub(super) fn brings(&self, object: &Name, index: u64) -> bool {
        let download = lock(&self.0).get(object).and_then(Weak::upgrade);
        download.is_some_and(|download| download.brings(index))
    }

    /// Returns the download of an object. It lives as long as a reader or a transfer has it.
    pub(super) fn of(self: &Arc<Self>, object: &Name) -> Arc<Download> {
        let mut downloads = lock(&self.0);
        downloads.get(object).and_then(Weak::upgrade).unwrap_or_else(|| {
            let download = Arc::new(Download {
                all: Arc::clone(self),
                object: object.clone(),
                state: Mutex::default(),
                arrived: Notify::new(),
                moved: Notify::new(),
                asking: AsyncMutex::default(),
                check: AsyncMutex::default(),
            });
            downloads.insert(object.clone(), Arc::downgrade(&download));
            download
        })
    }

    /// Lets later readers of an object begin a new download.
    pub(super) fn abandon(&self, object: &Name) {
        lock(&self.0).remove(object);
    }
}

/// One object that is being read.
pub(super) struct Download {
    all: Arc<Downloads>,
    object: Name,
    state: Mutex<State>,
    /// Wakes the readers.
    arrived: Notify,
    /// Wakes the transfers.
    moved: Notify,
    /// Held while a reader asks for missing chunks, so that readers next to each other ask once.
    pub(super) asking: AsyncMutex<()>,
    /// The check of the object's digest, once it has begun.
    pub(super) check: AsyncMutex<Option<Check>>,
}

#[derive(Default)]
struct State {
    /// The number of the last transfer or reader.
    last: u64,
    transfers: BTreeMap<u64, Coming>,
    /// The chunk at which each reader is, with the reader's number.
    readers: BTreeSet<(u64, u64)>,
    /// Chunks that have come, until the readers close behind them have passed. A full store may drop a new chunk at once.
    recent: BTreeMap<u64, Data>,
}

/// The chunks that a transfer still brings.
struct Coming {
    chunks: Range<u64>,
    /// The beginning of the first of them.
    partial: Option<Data>,
}

impl State {
    fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    fn brings(&self, index: u64) -> bool {
        self.recent.contains_key(&index)
            || self
                .transfers
                .values()
                .any(|coming| coming.chunks.contains(&index) && index - coming.chunks.start <= REACH)
    }

    fn drop_passed(&mut self) {
        let readers = &self.readers;
        self.recent.retain(|index, _| {
            readers.range((index.saturating_sub(AHEAD), 0)..(index + 1, 0)).next().is_some()
        });
    }
}

impl Download {
    pub(super) fn brings(&self, index: u64) -> bool {
        lock(&self.state).brings(index)
    }

    /// Waits until more than `known` bytes of a chunk have come. `None`: no transfer brings the chunk.
    pub(super) async fn wait(&self, index: u64, known: usize) -> Option<Data> {
        loop {
            let arrived = self.arrived.notified();
            {
                let state = lock(&self.state);
                let coming = state.transfers.values().filter(|coming| coming.chunks.start == index);
                let mut partial = coming.filter_map(|coming| coming.partial.as_ref());
                let data = state.recent.get(&index).or_else(|| partial.find(|(_, data)| data.len() > known));
                if data.is_some() || !state.brings(index) {
                    return data.cloned();
                }
            }
            arrived.await;
        }
    }

    /// Adds a transfer that brings `chunks`.
    pub(super) fn add_transfer(self: &Arc<Self>, chunks: Range<u64>) -> Progress {
        let mut state = lock(&self.state);
        let number = state.number();
        state.transfers.insert(number, Coming { chunks, partial: None });
        Progress { download: Arc::clone(self), number }
    }

    /// Adds a reader that is at chunk `index`.
    pub(super) fn add_reader(self: &Arc<Self>, index: u64) -> Position {
        let mut position = Position { download: Arc::clone(self), key: (index, lock(&self.state).number()) };
        position.set(Some(index));
        position
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        let mut downloads = lock(&self.all.0);
        if downloads.get(&self.object).is_some_and(|download| download.strong_count() == 0) {
            downloads.remove(&self.object);
        }
    }
}

/// The progress of a transfer.
pub(super) struct Progress {
    download: Arc<Download>,
    number: u64,
}

impl Progress {
    /// Gives readers the beginning of the next chunk.
    pub(super) fn show(&self, partial: Data) {
        lock(&self.download.state)
            .transfers
            .entry(self.number)
            .and_modify(|coming| coming.partial = Some(partial));
        self.download.arrived.notify_waiters();
    }

    /// Gives readers a whole chunk.
    pub(super) fn give(&self, index: u64, data: Data) {
        let mut state = lock(&self.download.state);
        state
            .transfers
            .entry(self.number)
            .and_modify(|coming| (coming.chunks.start, coming.partial) = (index + 1, None));
        state.recent.insert(index, data);
        state.drop_passed();
        drop(state);
        self.download.arrived.notify_waiters();
    }

    /// Waits until a reader is close behind chunk `index`, or beyond it. Returns `false` if all readers have left.
    pub(super) async fn has_reader(&self, index: u64) -> bool {
        loop {
            let moved = self.download.moved.notified();
            let fastest = lock(&self.download.state).readers.last().copied();
            match fastest {
                Some((at, _)) if at + AHEAD < index => moved.await,
                _ => return fastest.is_some(),
            }
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        lock(&self.download.state).transfers.remove(&self.number);
        self.download.arrived.notify_waiters();
    }
}

/// The position of a reader.
pub(super) struct Position {
    download: Arc<Download>,
    key: (u64, u64),
}

impl Position {
    /// Moves the reader to a chunk. `None`: the reader leaves.
    pub(super) fn set(&mut self, index: Option<u64>) {
        let mut state = lock(&self.download.state);
        state.readers.remove(&self.key);
        if let Some(index) = index {
            self.key.0 = index;
            state.readers.insert(self.key);
        }
        state.drop_passed();
        drop(state);
        self.download.moved.notify_waiters();
    }
}

impl Drop for Position {
    fn drop(&mut self) {
        self.set(None);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const DATA: Data = (FetchedFrom::Origin, Bytes::from_static(b"abc"));

    fn download() -> Arc<Download> {
        Arc::<Downloads>::default().of(&"/web/host/a/v=1".parse().unwrap())
    }

    #[test]
    fn readers_wait_for_the_next_chunks_only() {
        let download = download();
        let _transfer = download.add_transfer(2..100);
        let waits = |index| download.wait(index, 0).now_or_never().is_none();
        assert_eq!([1, 2, 2 + REACH, 3 + REACH].map(waits), [false, true, true, false]);
    }

    #[test]
    fn a_chunk_stays_until_its_reader_has_passed() {
        let download = download();
        let mut reader = download.add_reader(0);
        download.add_transfer(1..2).give(1, DATA);
        assert_eq!(download.wait(1, 0).now_or_never(), Some(Some(DATA)));
        reader.set(Some(2));
        assert_eq!(download.wait(1, 0).now_or_never(), Some(None));
    }

    #[test]
    fn a_transfer_waits_for_its_fastest_reader() {
        let download = download();
        let transfer = download.add_transfer(0..100);
        let mut readers = [download.add_reader(0), download.add_reader(0)];
        let goes_on = || transfer.has_reader(AHEAD + 1).now_or_never();
        assert_eq!(goes_on(), None);
        readers[0].set(Some(1));
        assert_eq!(goes_on(), Some(true));
        drop(readers);
        assert_eq!(goes_on(), Some(false));
    }

    #[test]
    fn readers_get_bytes_before_their_chunk_is_whole() {
        let download = download();
        let transfer = download.add_transfer(0..1);
        transfer.show(DATA);
        assert_eq!(download.wait(0, 2).now_or_never(), Some(Some(DATA)));
        assert_eq!(download.wait(0, 3).now_or_never(), None);
    }

    #[test]
    fn a_download_leaves_nothing_behind() {
        let first = download();
        let all = Arc::clone(&first.all);
        assert!(Arc::ptr_eq(&first, &all.of(&first.object)));
        drop(first);
        assert!(lock(&all.0).is_empty());
    }
}
