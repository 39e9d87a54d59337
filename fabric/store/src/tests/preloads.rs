//! A small file is listed and read in one job.

use super::small::small_chunk;
use super::*;

const RECORD: &str = "/web/a/32=record/v=1";
const BODY: &str = "/web/a/v=1/seg=0";

fn parsed(name: &str) -> Name {
    name.parse().unwrap()
}

/// Opens a store that has chunks of these lengths on disk, in this order, and nothing in its memory.
async fn stored(folder: &TempDir, chunks: &[(&str, usize)]) -> (Store, Arc<Faults>) {
    let (store, _) = open(folder.path(), without_care()).await;
    for (name, length) in chunks {
        store.put(parsed(name), small_chunk(*length, *length), Keep::Disk);
    }
    store.close().await;
    let faults = Arc::<Faults>::default();
    let settings = Settings { memory: 8 << 20, ..settings(folder.path()) };
    let tuning = Tuning { write_delay: NEVER, ..without_care() };
    let store = Store::open_with(settings, tuning, faulty(&faults)).await.unwrap();
    faults.reads.store(0, Ordering::SeqCst);
    (store, faults)
}

async fn preload(store: &Store) -> usize {
    store.list_and_preload(parsed("/web/a").as_name(), 4).await.unwrap().len()
}

async fn read(store: &Store, name: &str) -> Option<(Chunk, Tier)> {
    store.get(parsed(name).as_name()).await
}

#[tokio::test]
async fn a_small_file_is_one_job_and_close_chunks_share_a_read() {
    for (gap, body, jobs, reads) in [
        (1, 18_000, 1, 1),
        (12_000, 40_000, 1, 1),
        (30_000, 18_000, 1, 2),
        (12_000, (64 << 10) + 4, 1, 2),
        (1, 100_000, 2, 2),
    ] {
        let folder = TempDir::new().unwrap();
        let (store, faults) = stored(&folder, &[(BODY, body), ("/other", gap), (RECORD, 500)]).await;
        let before = store.operations();
        assert_eq!(preload(&store).await, 2);
        assert!(!store.is_in_memory(parsed(BODY).as_name()), "a body that nobody reads evicts nothing");
        assert_eq!(read(&store, RECORD).await, Some((small_chunk(500, 500), Tier::Disk)));
        assert!(read(&store, BODY).await == Some((small_chunk(body, body), Tier::Disk)));
        assert_eq!(preload(&store).await, 2, "this job reads nothing, because both are in memory");
        let cost = (store.operations() - before - 1, faults.reads.load(Ordering::SeqCst));
        assert_eq!(cost, (jobs, reads), "a gap of {gap} and a body of {body}");
        assert_eq!(store.status().counters.disk_hits, 2);
    }
}

#[tokio::test]
async fn a_preloaded_chunk_is_taken_once_and_then_is_in_memory() {
    let folder = TempDir::new().unwrap();
    let (store, _) = stored(&folder, &[(BODY, 18_000), (RECORD, 500)]).await;
    let take = || store.take_preloaded(parsed(BODY).as_name());
    assert!(take().is_none());
    preload(&store).await;
    assert!([take(), take()] == [Some(small_chunk(18_000, 18_000)), None]);
    assert!(store.is_in_memory(parsed(BODY).as_name()));
    assert_eq!(store.status().counters.disk_hits, 1);
}

#[tokio::test]
async fn a_listing_of_many_chunks_reads_none() {
    let folder = TempDir::new().unwrap();
    let chunks = [RECORD, BODY, "/web/a/v=2/seg=0", "/web/a/v=3/seg=0"].map(|name| (name, 100));
    let (store, faults) = stored(&folder, &chunks).await;
    assert_eq!((preload(&store).await, faults.reads.load(Ordering::SeqCst)), (4, 0));
}

#[tokio::test]
async fn a_chunk_that_is_removed_before_during_or_after_its_preload_stays_removed() {
    for moment in ["before", "during", "after"] {
        let folder = TempDir::new().unwrap();
        let (store, faults) = stored(&folder, &[(BODY, 18_000), (RECORD, 500)]).await;
        let remove_if = |now| {
            if now == moment {
                store.remove(parsed(BODY).as_name());
            }
        };
        remove_if("before");
        if moment == "during" {
            faults.set(Fault::ReadsHang);
        }
        let release = async {
            until(&store, |_| moment != "during" || faults.hanging.load(Ordering::SeqCst) == 1).await;
            remove_if("during");
            faults.set(Fault::None);
        };
        tokio::join!(preload(&store), release);
        remove_if("after");
        assert!(read(&store, BODY).await.is_none(), "{moment}");
    }
}

#[tokio::test]
async fn a_purge_reaches_a_preloaded_chunk_that_the_disk_has_evicted() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), Tuning { leaving_limit: Duration::ZERO, ..without_care() }).await;
    store.put(parsed(BODY), small_chunk(1, 100), Keep::Disk);
    fill(&store, [0]).await;
    assert_eq!(preload(&store).await, 1);
    fill(&store, 1..50).await;
    assert_eq!(store.remove_below(parsed("/web").as_name()).await, Some(0));
    assert_eq!(read(&store, BODY).await, None);
}

#[tokio::test]
async fn damaged_bytes_are_not_preloaded() {
    for length in [18_000, 40_000] {
        let folder = TempDir::new().unwrap();
        let (store, faults) = stored(&folder, &[(BODY, length), (RECORD, 500)]).await;
        faults.set(Fault::FlipsBits);
        assert_eq!(preload(&store).await, 2);
        assert!(read(&store, BODY).await.is_none());
        assert_eq!(store.status().counters.damaged, 1);
    }
}
