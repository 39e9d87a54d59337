//! Purges of a store that is busy.

use std::pin::pin;

use futures_util::FutureExt as _;

use super::small::small_chunk;
use super::*;

#[tokio::test]
async fn a_purge_ends_although_its_chunks_return() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), without_care()).await;
    let file = name(0).as_name().prefix(3).to_name();
    let mut purge = pin!(store.remove_below(file.as_name()));
    let began = Instant::now();
    // The chunk is on the disk again before each step of the purge.
    while began.elapsed() < DEADLINE {
        store.put(name(0), small_chunk(0, 100), Keep::Disk);
        until(&store, |_| !store.is_in_memory(name(0).as_name())).await;
        if let Some(removed) = purge.as_mut().now_or_never() {
            return assert_eq!(removed, Some(1));
        }
    }
    panic!("the purge does not end");
}

#[tokio::test]
async fn a_full_queue_loses_no_removal_of_a_purge() {
    let folder = TempDir::new().unwrap();
    let (store, faults) = open(folder.path(), without_care()).await;
    fill(&store, 0..2).await;
    faults.set(Fault::Hangs);
    store.put(name(2), chunk(2), Keep::Disk);
    until(&store, |_| faults.hanging.load(Ordering::SeqCst) > 0).await;
    store.put(name(3), chunk(3), Keep::Disk);
    let other: Name = "/other".parse().unwrap();
    // Each of these removals takes over 512 bytes of a queue of at most 72 MiB.
    (0..150_000).for_each(|_| store.remove(other.as_name()));

    let file = name(0).as_name().prefix(3).to_name();
    let mut purge = pin!(store.remove_below(file.as_name()));
    assert_eq!(purge.as_mut().now_or_never(), None);
    faults.set(Fault::None);
    assert_eq!(purge.await, Some(4));
    assert!(store.names_below(file.as_name()).await.unwrap().is_empty());
}
