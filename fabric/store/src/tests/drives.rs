//! Real drives: small reads, several of them, a lower capacity, and shares.

use futures_util::future::join_all;

use super::*;

/// Returns the only chunk of a file.
fn file(origin: &str, number: usize) -> Name {
    format!("/files/{origin}/{number}/v=1/seg=0").parse().unwrap()
}

/// Writes a chunk no faster than the disk makes room.
async fn write(store: &Store, name: Name, chunk: Chunk) {
    store.put(name.clone(), chunk, Keep::Disk);
    let has_room = |status: &Status| status.disk.as_ref().unwrap().free_regions >= 2;
    until(store, |_| !store.is_in_memory(name.as_name())).await;
    until(store, has_room).await;
}

async fn count(store: &Store, origin: &str, files: usize) -> usize {
    let reads = (0..files).map(async |number| store.get(file(origin, number).as_name()).await);
    join_all(reads).await.iter().flatten().count()
}

/// Opens the folders `drives`. The one with the name `bad` has the faults.
async fn open_drives(folder: &TempDir, drives: &[&str], faults: &Arc<Faults>, tuning: Tuning) -> Store {
    let disks = drives.iter().map(|drive| DiskSettings::new(folder.path().join(drive), CAPACITY));
    let bad = faulty(faults);
    let wrap: Wrap = Arc::new(move |path, disk| if path.ends_with("bad") { bad(path, disk) } else { disk });
    Store::open_with(Settings { memory: 0, disks: disks.collect() }, tuning, wrap).await.unwrap()
}

#[tokio::test]
async fn a_range_costs_its_pages_and_is_verified() {
    let (folder, mut random) = (TempDir::new().unwrap(), fastrand::Rng::with_seed(1));
    let (store, faults) = open(folder.path(), without_care()).await;
    let content = Chunk::of(Vec::from_iter((0..CHUNK).map(|_| random.u8(..))));
    fill(&store, [1]).await;
    write(&store, name(0), content.clone()).await;
    let excerpt = async |range| Some(store.excerpt(name(0).as_name(), range).await?.bytes);
    for start in (0..200).map(|_| random.usize(..CHUNK)).chain([0, CHUNK - 1]) {
        let range = start..CHUNK.min(start + (16 << 10));
        faults.read_bytes.store(0, Ordering::SeqCst);
        assert_eq!(excerpt(range.clone()).await, Some(content.bytes.slice(range)));
        assert!(faults.read_bytes.load(Ordering::SeqCst) <= 36 << 10);
    }
    assert_eq!(excerpt(CHUNK - 1..CHUNK + 1).await, None);
    faults.set(Fault::FlipsBits);
    assert_eq!(excerpt(0..1).await, None);
}

#[tokio::test]
async fn a_new_drive_hides_nothing_and_a_bad_one_costs_its_share() {
    let (folder, faults) = (TempDir::new().unwrap(), Arc::default());
    let add = async |store: &Store, origin| {
        for number in 0..100 {
            write(store, file(origin, number), Chunk::of(vec![1])).await;
        }
    };
    add(&open_drives(&folder, &["good"], &faults, tuning()).await, "old").await;
    let store = open_drives(&folder, &["bad", "good"], &faults, tuning()).await;
    add(&store, "new").await;
    assert_eq!([count(&store, "old", 100).await, count(&store, "new", 100).await], [100, 100]);
    assert_eq!(store.unpublished(1000).await.len(), 200);
    let share = store.status().drives[0].chunks as usize;
    assert!((25..75).contains(&share), "{share}");
    drop(store);

    for (fault, origin) in [(Fault::Fails, "a"), (Fault::Hangs, "b")] {
        faults.set(fault);
        let tuning = Tuning { write_limit: Duration::from_secs(3), ..tuning() };
        let store = open_drives(&folder, &["bad", "good"], &faults, tuning).await;
        until(&store, |status| status.disk.as_ref().unwrap().bypassed.is_none()).await;
        assert!(store.status().drives[0].bypassed.is_some());
        add(&store, origin).await;
        assert_eq!([count(&store, "new", 100).await, count(&store, origin, 100).await], [100 - share, 100]);
        assert_eq!(store.remove_below(file(origin, 0).as_name().prefix(2)).await, None);
        assert_eq!(count(&store, origin, 100).await, 0);
        faults.set(Fault::None);
        until(&store, |status| status.drives[0].bypassed.is_none()).await;
        assert_eq!(count(&store, "new", 100).await, 100);
    }
}

#[tokio::test]
async fn a_lower_capacity_keeps_the_pinned_chunks_that_fit_and_reports_no_others() {
    for (step, all_fit) in [(12, true), (2, false)] {
        let folder = TempDir::new().unwrap();
        let disks = vec![DiskSettings::new(folder.path().to_owned(), 2 * CAPACITY)];
        let store = Store::open_with(Settings { memory: 0, disks }, tuning(), plain()).await.unwrap();
        fill(&store, 0..96).await;
        for number in (0..96).step_by(step) {
            store
                .keep_pin(store.pin(name(number), CHUNK as u64).await.unwrap(), 100 * DEADLINE)
                .await
                .unwrap();
        }
        drop(store);
        let (store, _) = open(folder.path(), tuning()).await;
        let length = || folder.path().join("smartswitch-chunks").metadata().unwrap().len();
        until(&store, |status| length() == (1 << 20) + 8 * REGION && status.drives[0].free_regions >= 2)
            .await;
        for name in (0..96).step_by(step).map(name) {
            let is_stored = store.get(name.as_name()).await.is_some();
            assert!(is_stored || !all_fit && store.pinned_until(name.as_name()).is_none(), "{name}");
        }
        assert_eq!(store.status().counters.unpinned_regions == 0, all_fit);
    }
}

#[tokio::test]
async fn an_origin_beyond_its_share_evicts_only_itself() {
    for (share, expected) in [(100, 0), (30, 8)] {
        let folder = TempDir::new().unwrap();
        let (store, _) = open(folder.path(), tuning()).await;
        store.set_shares(&[("/files/greedy".parse().unwrap(), share)].into());
        for number in 0..80 {
            if number < 8 {
                write(&store, file("modest", number), chunk(0)).await;
            }
            write(&store, file("greedy", number), chunk(0)).await;
        }
        assert_eq!(count(&store, "modest", 8).await, expected);
        assert_eq!(store.status().counters.refetched_bytes, 0);
        write(&store, file("greedy", 20), chunk(0)).await;
        assert_eq!(store.status().counters.refetched_bytes, CHUNK as u64);
    }
}
