//! A store opens while a large index is still loading.

use futures_util::FutureExt as _;
use tokio::time::timeout;

use super::*;

/// A load that outlasts the test.
const ENDLESS: Duration = Duration::from_secs(3600);

/// Opens a drive that has two chunks and takes `load_pause` to load, beside an empty one that is ready at once.
async fn open_loading(folder: &TempDir, load_pause: Duration) -> Store {
    let full = folder.path().join("full");
    let (store, _) = open(&full, tuning()).await;
    fill(&store, 0..2).await;
    store.close().await;
    let disks = [full, folder.path().join("empty")].map(|path| DiskSettings::new(path, CAPACITY)).into();
    let tuning = Tuning { load_wait: Duration::ZERO, load_pause, ..tuning() };
    Store::open_with(Settings { memory: 0, disks }, tuning, plain()).await.unwrap()
}

#[tokio::test]
async fn a_loading_drive_is_locked_and_never_counts_as_empty() {
    let folder = TempDir::new().unwrap();
    let store = open_loading(&folder, ENDLESS).await;
    let drives = store.status().drives;
    assert!(drives[0].is_loading && drives[0].bypassed.is_some() && drives[0].bypasses == 0);
    assert!(!drives[1].is_loading && drives[1].bypassed.is_none());
    let second = Store::open_with(settings(&folder.path().join("full")), tuning(), plain()).await;
    assert!(matches!(second, Err(OpenError::InUse { .. })));

    assert!(!store.is_new() && !store.lacks(name(0).as_name()).await);
    assert_eq!(store.remove_below(name(0).as_name()).await, None, "a purge must not seem to succeed");
    assert!(store.loaded().now_or_never().is_none());
    assert!(timeout(Duration::from_millis(100), store.pin(name(0), 1)).await.is_err(), "a pin waits");
    fill(&store, [2]).await;
    assert_eq!(get(&store, 2).await, Some(chunk(2)), "the other drive serves");
}

#[tokio::test]
async fn a_stop_or_a_handover_ends_the_load_and_loses_nothing() {
    for is_handover in [false, true] {
        let folder = TempDir::new().unwrap();
        let old = open_loading(&folder, ENDLESS).await;
        let began = Instant::now();
        if is_handover {
            old.hand_over().await;
        } else {
            old.close().await;
        }
        assert!(began.elapsed() < DEADLINE / 2 && !old.is_loading());
        let (new, _) = open(&folder.path().join("full"), tuning()).await;
        assert_eq!([get(&new, 0).await, get(&new, 1).await], [Some(chunk(0)), Some(chunk(1))]);
    }
}

#[tokio::test]
async fn removals_and_pins_reach_a_drive_that_was_loading() {
    let folder = TempDir::new().unwrap();
    let store = open_loading(&folder, Duration::from_secs(1)).await;
    store.remove(name(0).as_name());
    let pin = store.pin(name(1), CHUNK as u64).await.unwrap();
    assert_eq!(pin.holders.len(), 2);
    assert_eq!([get(&store, 0).await, get(&store, 1).await], [None, Some(chunk(1))]);
    assert!(store.unpublished(10).await.iter().any(|stored| stored.name == name(1)));
    assert_eq!(store.status().disk.unwrap().bypasses, 0);
}
