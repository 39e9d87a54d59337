//! Tests of a store that gets new chunks faster than it can evict old ones.

use super::*;

#[tokio::test]
async fn hot_chunks_outlive_a_scan_at_full_speed() {
    let (folder, faults) = (TempDir::new().unwrap(), Arc::new(Faults::default()));
    let mut settings = settings(folder.path());
    settings.disks[0].capacity = 200 << 20;
    let tuning = Tuning { region: 16 << 20, ..tuning() };
    let store = Store::open_with(settings, tuning, faulty(&faults)).await.unwrap();
    fill(&store, 0..48).await;
    // Every third chunk is hot. That is too few to keep a whole region, so eviction must copy them.
    let hot = (0..48).step_by(3);
    hot.clone().for_each(|number| store.make_hot(name(number).as_name()));

    faults.set(Fault::ReadsAreSlow);
    let content = chunk(0);
    for number in 48..200 {
        until(&store, |_| !store.is_in_memory(name(number - 32).as_name())).await;
        store.put(name(number), content.clone(), Keep::Disk);
    }
    until(&store, |_| !store.is_in_memory(name(199).as_name())).await;
    faults.set(Fault::None);
    // A read can miss a chunk that eviction moves at that moment.
    until(&store, |status| status.disk.as_ref().unwrap().free_regions >= 2).await;

    assert!(get(&store, 47).await.is_none(), "the disk has turned over");
    for number in hot {
        assert!(get(&store, number).await == Some(chunk(number)), "chunk {number} is lost");
    }
}

#[tokio::test]
async fn a_slow_disk_drops_no_chunk_that_a_transfer_waits_for() {
    let folder = TempDir::new().unwrap();
    let faults = Arc::new(Faults::default());
    let mut settings = Settings { memory: 8 << 20, ..settings(folder.path()) };
    settings.disks[0].capacity = 400 << 20;
    let store = Store::open_with(settings, tuning(), faulty(&faults)).await.unwrap();
    let content = chunk(0);
    // These chunks fill the queue of the disk, and the next one is refused.
    faults.set(Fault::Hangs);
    let mut number = 0;
    while store.status().counters.not_kept == 0 {
        number += 1;
        store.put(name(number), content.clone(), Keep::Disk);
    }
    let refused = name(number);
    let were_accepted = [name(1), name(number)].map(|name| store.is_accepted(name.as_name()));
    faults.set(Fault::None);
    assert_eq!(were_accepted, [true, false]);
    store.accepted(refused.as_name()).await;
    for other in 1000..1010 {
        store.put(name(other), content.clone(), Keep::Memory);
    }
    assert!(store.has(refused.as_name()).await);
}

#[tokio::test]
async fn a_disk_that_was_behind_catches_up_without_a_pause() {
    let folder = TempDir::new().unwrap();
    let faults = Arc::new(Faults::default());
    let disks = vec![DiskSettings::new(folder.path().to_owned(), 256 << 20)];
    let store =
        Store::open_with(Settings { memory: 256 << 20, disks }, tuning(), faulty(&faults)).await.unwrap();
    // Only this test moves the clock, because it never sleeps.
    tokio::time::pause();
    faults.set(Fault::Hangs);
    (0..80).for_each(|number| store.put(name(number), chunk(number), Keep::Disk));
    tokio::task::yield_now().await;
    let late = store.status().counters.not_kept;
    assert!(late > 0);
    faults.set(Fault::None);
    let start = Instant::now();
    for written in [80 - late, 80] {
        while store.status().counters.written < written {
            assert!(start.elapsed() < DEADLINE, "{:?}", store.status());
            tokio::task::yield_now().await;
        }
        tokio::time::advance(Duration::from_millis(20)).await;
    }
}

/// Opens a store whose disk holds far more than its queue and its memory.
async fn with_large_disk(folder: &Path, faults: &Arc<Faults>) -> Store {
    let disks = vec![DiskSettings::new(folder.to_owned(), 400 << 20)];
    Store::open_with(Settings { memory: 16 << 20, disks }, tuning(), faulty(faults)).await.unwrap()
}

#[tokio::test]
async fn a_slow_disk_gets_all_chunks_of_many_transfers() {
    let folder = TempDir::new().unwrap();
    let faults = Arc::new(Faults::default());
    let store = with_large_disk(folder.path(), &faults).await;
    faults.set(Fault::IsSlow);
    let content = chunk(0);
    let transfer = async |first: usize| {
        for number in first..first + 5 {
            store.writable().await;
            store.put(name(number), content.clone(), Keep::Disk);
        }
    };
    futures_util::future::join_all((0..200).step_by(5).map(transfer)).await;
    store.caught_up().await;
    assert_eq!(store.count_leading((0..200).map(name).collect()).await, 200);
}

#[tokio::test]
async fn a_stalled_disk_holds_a_transfer_for_two_seconds_in_all() {
    let folder = TempDir::new().unwrap();
    let faults = Arc::new(Faults::default());
    let store = with_large_disk(folder.path(), &faults).await;
    faults.set(Fault::Hangs);
    let content = chunk(0);
    tokio::time::pause();
    let start = tokio::time::Instant::now();
    for number in 0..200 {
        store.writable().await;
        store.put(name(number), content.clone(), Keep::Disk);
    }
    let waited = start.elapsed();
    faults.set(Fault::None);
    assert_eq!(waited.as_secs(), 2);
}
