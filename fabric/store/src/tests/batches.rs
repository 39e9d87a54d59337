//! The reader thread of a drive: its batches, its helpers, and its fallback to `pread`.

use futures_util::future::{FutureExt as _, join_all};

use super::small::{fill_small, has_small, long_name, small_chunk};
use super::*;

const SMALL: usize = 5000;

/// Opens a store with `count` small chunks on disk.
async fn filled(folder: &TempDir, tuning: Tuning, count: usize) -> (Store, Arc<Faults>) {
    let (store, faults) = open(folder.path(), tuning).await;
    fill_small(&store, 0..count, SMALL, count).await;
    (store, faults)
}

async fn count_found(store: &Store, numbers: std::ops::Range<usize>) -> usize {
    let found = join_all(numbers.map(|number| has_small(store, number, SMALL))).await;
    found.into_iter().filter(|is_found| *is_found).count()
}

/// Blocks the reader thread in the submission of a read of chunk 0.
async fn block_reader(store: &Store, faults: &Faults) -> tokio::task::JoinHandle<bool> {
    faults.set(Fault::SubmitHangs);
    let clone = store.clone();
    let read = tokio::spawn(async move { has_small(&clone, 0, SMALL).await });
    until(store, |_| faults.batches.lock().len() == 1).await;
    read
}

#[tokio::test]
async fn the_jobs_that_wait_are_one_batch_and_refused_reads_use_pread() {
    for fault in [Fault::None, Fault::SubmitIsRefused] {
        let folder = TempDir::new().unwrap();
        let (store, faults) = filled(&folder, Tuning { batch_limit: NEVER, ..without_care() }, 21).await;
        let first = block_reader(&store, &faults).await;
        let mut others = Box::pin(count_found(&store, 1..21));
        assert_eq!(others.as_mut().now_or_never(), None);
        faults.set(fault);
        assert_eq!((first.await.unwrap(), others.await), (true, 20));
        assert_eq!(*faults.batches.lock(), [1, 20]);
    }
}

#[tokio::test]
async fn a_further_thread_takes_the_jobs_behind_a_blocked_one() {
    let folder = TempDir::new().unwrap();
    let (store, faults) = filled(&folder, Tuning { batch_limit: Duration::ZERO, ..without_care() }, 2).await;
    let first = block_reader(&store, &faults).await;
    assert!(store.has(long_name(1).as_name()).await);
    faults.set(Fault::None);
    assert!(first.await.unwrap());
}

#[tokio::test]
async fn a_backlog_fills_the_queue_and_loses_no_read_also_with_pread() {
    for lacks_queue in [false, true] {
        let folder = TempDir::new().unwrap();
        let (store, faults) = filled(&folder, Tuning { batch_limit: NEVER, ..without_care() }, 1000).await;
        faults.lacks_queue.store(lacks_queue, Ordering::SeqCst);
        faults.set(Fault::ReadsHang);
        let release = async {
            until(&store, |_| faults.hanging.load(Ordering::SeqCst) == 32).await;
            assert!(store.has(long_name(0).as_name()).await, "a lookup does not wait behind reads");
            let listed = store.list_and_preload(name(0).as_name(), 4).await;
            assert_eq!(listed, Some(Vec::new()), "a miss does not wait behind reads");
            faults.set(Fault::None);
        };
        assert_eq!(tokio::join!(count_found(&store, 0..1000), release).0, 1000);
        assert_eq!(faults.batches.lock().is_empty(), lacks_queue);
    }
}

#[tokio::test]
async fn a_hung_read_bypasses_the_disk_until_it_completes() {
    for lacks_queue in [false, true] {
        let folder = TempDir::new().unwrap();
        let tuning = Tuning { read_limit: Duration::from_millis(300), ..tuning() };
        let (store, faults) = filled(&folder, tuning, 1).await;
        faults.lacks_queue.store(lacks_queue, Ordering::SeqCst);
        let bypassed = |status: &Status| status.drives[0].bypassed.clone();
        // The scrubber and the probes hang too, but their limit is long.
        faults.set(Fault::ReadsHang);
        assert!(!has_small(&store, 0, SMALL).await);
        assert_eq!(bypassed(&store.status()).as_deref(), Some("reading takes too long"));
        faults.set(Fault::None);
        let start = Instant::now();
        while !has_small(&store, 0, SMALL).await {
            assert!(start.elapsed() < DEADLINE, "{:?}", store.status());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(store.status().counters.damaged, 0);
    }
}

#[tokio::test]
async fn a_hung_read_does_not_hold_up_the_end() {
    let folder = TempDir::new().unwrap();
    let tuning = Tuning { read_limit: Duration::from_millis(300), ..without_care() };
    let (store, faults) = filled(&folder, tuning, 1).await;
    faults.set(Fault::ReadsHang);
    assert!(!has_small(&store, 0, SMALL).await);
    tokio::time::timeout(DEADLINE, store.close()).await.unwrap();
    drop(store);
    // The read completes into its buffer, and then its thread ends and frees the folder.
    faults.set(Fault::None);
    let start = Instant::now();
    let store = loop {
        match Store::open_with(settings(folder.path()), self::tuning(), plain()).await {
            Ok(store) => break store,
            Err(refused) => assert!(start.elapsed() < DEADLINE, "{refused}"),
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    assert_eq!(store.get(long_name(0).as_name()).await, Some((small_chunk(0, SMALL), Tier::Disk)));
}
