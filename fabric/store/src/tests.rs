//! A store on small regions, over disks that can hang, fail and lie.

mod batches;
mod cost;
mod damage;
mod device;
mod drives;
mod integrity;
mod loading;
mod preloads;
mod pressure;
mod purges;
mod small;

use std::assert_matches;
use std::cell::Cell;
use std::collections::HashSet;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use naming::Name;
use tempfile::TempDir;

use self::device::{Fault, Faults, Faulty};
use crate::disk::{Tuning, Wrap};
use crate::{Chunk, DiskSettings, Keep, OpenError, PinError, Settings, Status, Store, Tier};

/// The smallest capacity with the regions of [`tuning`].
const CAPACITY: u64 = (65 << 20) + 8 * REGION + 8 * REGION / 64;
const REGION: u64 = 4 << 20;
/// Four of them fit in a region.
const CHUNK: usize = 1_000_000;
const DEADLINE: Duration = Duration::from_secs(60);
/// Longer than any test.
const NEVER: Duration = Duration::from_hours(1);

fn tuning() -> Tuning {
    Tuning {
        region: REGION,
        read_limit: DEADLINE,
        batch_limit: Tuning::default().batch_limit,
        write_limit: DEADLINE,
        sync_limit: DEADLINE,
        leaving_limit: DEADLINE,
        care_interval: Duration::from_millis(20),
        scrub_step: 0,
        scrub_rest: Duration::ZERO,
        write_delay: Duration::ZERO,
        load_wait: DEADLINE,
        load_pause: Duration::ZERO,
    }
}

/// Turns off the background checks of the disk, so that a test counts only the reads and writes that it causes.
fn without_care() -> Tuning {
    Tuning { care_interval: NEVER, ..tuning() }
}

async fn open(folder: &Path, tuning: Tuning) -> (Store, Arc<Faults>) {
    let faults = Arc::new(Faults::default());
    (Store::open_with(settings(folder), tuning, faulty(&faults)).await.unwrap(), faults)
}

fn faulty(faults: &Arc<Faults>) -> Wrap {
    let faults = Arc::clone(faults);
    Arc::new(move |_, disk| Box::new(Faulty(disk, Arc::clone(&faults))))
}

fn plain() -> Wrap {
    Arc::new(|_, disk| disk)
}

/// Without memory, so that everything comes from disk.
fn settings(folder: &Path) -> Settings {
    Settings { memory: 0, disks: vec![DiskSettings::new(folder.to_owned(), CAPACITY)] }
}

fn name(number: usize) -> Name {
    format!("/files/origin/file/v=1/seg={number}").parse().unwrap()
}

fn chunk(number: usize) -> Chunk {
    let mut bytes = vec![number as u8; CHUNK + number % 1000];
    bytes[..8].copy_from_slice(&number.to_be_bytes());
    Chunk::of(bytes)
}

/// Puts chunks, and waits until they are on disk.
async fn fill(store: &Store, numbers: impl IntoIterator<Item = usize>) {
    for number in numbers {
        store.put(name(number), chunk(number), Keep::Disk);
        until(store, |_| !store.is_in_memory(name(number).as_name())).await;
    }
}

async fn until(store: &Store, condition: impl Fn(&Status) -> bool) {
    let start = Instant::now();
    while !condition(&store.status()) {
        assert!(start.elapsed() < DEADLINE, "{:?}", store.status());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn get(store: &Store, number: usize) -> Option<Chunk> {
    let (chunk, tier) = store.get(name(number).as_name()).await?;
    assert_eq!(tier, Tier::Disk);
    Some(chunk)
}

/// What `du` says.
fn used(folder: &Path) -> u64 {
    let entry = |entry: io::Result<fs::DirEntry>| {
        // RocksDB deletes files at any time.
        let Ok(entry) = entry else { return 0 };
        let own = entry.metadata().map_or(0, |metadata| metadata.blocks() * 512);
        if entry.path().is_dir() { own + used(&entry.path()) } else { own }
    };
    fs::read_dir(folder).map_or(0, |entries| entries.map(entry).sum())
}

#[tokio::test]
async fn names_are_told_before_chunks_go_and_the_capacity_holds() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    assert!(store.is_new());
    let gone = Cell::new(0);
    let listener = async {
        loop {
            let leaving = store.leaving().await;
            for left in &leaving.names {
                assert_eq!(*left, name(gone.get()), "the oldest first");
                assert_eq!(
                    get(&store, gone.get()).await,
                    Some(chunk(gone.get())),
                    "it is told before it goes"
                );
                gone.set(gone.get() + 1);
            }
            assert!(used(folder.path()) <= CAPACITY);
        }
    };
    let filler = async {
        fill(&store, 0..100).await;
        until(&store, |status| status.disk.as_ref().unwrap().free_regions == 2).await;
    };
    tokio::select! { () = listener => {}, () = filler => {} }
    assert!(gone.get() > 70);
    let status = store.status();
    assert_eq!(status.counters.evicted, gone.get() as u64);
    assert_eq!(status.disk.unwrap().chunks, 100 - gone.get() as u64);
    assert_eq!(get(&store, gone.get() - 1).await, None);
    assert_eq!(get(&store, gone.get()).await, Some(chunk(gone.get())));
}

#[tokio::test]
async fn pinned_chunks_outlast_scans_and_a_restart_until_they_are_removed() {
    // They fill a region, or lie between other chunks. The scan waits for the writer, or floods it.
    for (step, floods) in [(1, false), (3, false), (1, true), (3, true)] {
        let folder = TempDir::new().unwrap();
        let (store, _) = open(folder.path(), tuning()).await;
        let pinned: Vec<usize> = (0..8).map(|index| index * step).collect();
        for number in &pinned {
            let pin = store.pin(name(*number), CHUNK as u64).await.unwrap();
            store.keep_pin(pin, 100 * DEADLINE).await.unwrap();
        }
        fill(&store, 0..30).await;
        store.close().await;
        let (store, _) = open(folder.path(), tuning()).await;
        for first in [100, 200, 300] {
            if floods {
                (first..first + 60).for_each(|number| store.put(name(number), chunk(number), Keep::Disk));
                until(&store, |_| !store.is_in_memory(name(first + 59).as_name())).await;
            } else {
                fill(&store, first..first + 60).await;
            }
        }
        until(&store, |status| status.disk.as_ref().unwrap().free_regions == 2).await;
        for number in &pinned {
            let found = store.get(name(*number).as_name()).await.map(|(chunk, _)| chunk);
            assert!(found == Some(chunk(*number)), "chunk {number} of each {step}, floods: {floods}");
        }
        assert_eq!(get(&store, 29).await, None);
        store.remove_below(name(0).as_name().prefix(1)).await.unwrap();
        store.close().await;
        let (store, _) = open(folder.path(), tuning()).await;
        assert_eq!((store.status().disk.unwrap().pinned_bytes, get(&store, 0).await), (0, None));
    }
}

#[tokio::test]
async fn pins_have_a_share_of_the_disk_and_end() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    let (file, limit) = (name(0).as_name().parent().unwrap().to_name(), 5 * REGION / 2);
    let pin = store.pin(file.clone(), 8 * CHUNK as u64).await.unwrap();
    assert!(store.pin(file, 8 * CHUNK as u64).await.is_ok(), "a second pin of a file takes no space");
    let other = async || store.pin("/other".parse().unwrap(), 3 * CHUNK as u64).await.err();
    assert_eq!(other().await, Some(PinError::TooLarge { limit }));
    fill(&store, 0..8).await;
    assert!(store.persist(&name(7)).await && !store.persist(&name(8)).await);
    store.keep_pin(pin, Duration::ZERO).await.unwrap();
    until(&store, |status| status.disk.as_ref().unwrap().pinned_bytes == 0).await;
    assert_eq!(other().await, None);
    fill(&store, 100..160).await;
    assert_eq!(get(&store, 0).await, None);
}

#[tokio::test]
async fn pins_that_understate_their_length_do_not_stop_the_writer() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    let _pin = store.pin(name(0).as_name().prefix(1).to_name(), 0).await.unwrap();
    fill(&store, 0..60).await;
    assert_eq!(get(&store, 59).await, Some(chunk(59)));
}

#[tokio::test]
async fn a_list_of_several_pages_has_each_name_once() {
    let folder = TempDir::new().unwrap();
    let disks = vec![DiskSettings::new(folder.path().to_owned(), 1 << 30)];
    let store = Store::open(Settings { memory: 0, disks }).await.unwrap();
    (0..5000).for_each(|number| store.put(name(number), Chunk::of(&b"a"[..]), Keep::Disk));
    until(&store, |status| status.counters.written == 5000).await;
    let file = name(0).as_name().parent().unwrap().to_name();
    for (limit, expected) in [(usize::MAX, 5000), (4096, 4096), (4100, 4100)] {
        let listed = store.list(file.as_name(), limit).await;
        let names: HashSet<_> = listed.iter().map(|stored| &stored.name).collect();
        assert_eq!((listed.len(), names.len()), (expected, expected));
    }
    store.mark_published(&[name(4999)]).await;
    assert_eq!(store.published_below(file.as_name()).await, Some([name(4999)].into()));
}

#[tokio::test]
async fn a_region_is_not_written_while_it_is_read() {
    let folder = TempDir::new().unwrap();
    let (store, faults) = open(folder.path(), without_care()).await;
    fill(&store, 0..4).await;
    faults.set(Fault::ReadsHang);
    let reader = tokio::spawn({
        let store = store.clone();
        async move { get(&store, 0).await }
    });
    until(&store, |_| faults.hanging.load(Ordering::SeqCst) == 1).await;
    (4..50).for_each(|number| store.put(name(number), chunk(number), Keep::Disk));
    until(&store, |status| status.disk.as_ref().unwrap().free_regions == 0).await;
    faults.set(Fault::None);
    assert_eq!(reader.await.unwrap(), Some(chunk(0)));
    until(&store, |status| status.counters.written == 50).await;
    assert_eq!(get(&store, 49).await, Some(chunk(49)));
}

#[tokio::test]
async fn content_and_what_is_published_survive_a_restart() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    fill(&store, 0..6).await;
    let stored = store.unpublished(4).await;
    let names: Vec<Name> = stored.iter().map(|stored| stored.name.clone()).collect();
    assert_eq!(names, (0..4).map(name).collect::<Vec<_>>());
    assert_eq!((stored[0].digest, stored[0].length as usize), (Some(chunk(0).digest()), CHUNK));
    store.mark_published(&names).await;

    let refused = Store::open(settings(folder.path())).await.err().unwrap();
    assert_matches!(refused, OpenError::TooSmall { .. }, "{refused}");
    let refused = Store::open_with(settings(folder.path()), tuning(), plain()).await.err().unwrap();
    assert_matches!(refused, OpenError::InUse { .. }, "{refused}");
    store.close().await;
    assert_eq!(get(&store, 5).await, None, "it is closed");

    let (store, _) = open(folder.path(), tuning()).await;
    assert!(!store.is_new());
    assert_eq!(store.status().disk.unwrap().chunks, 6);
    let names: Vec<Name> = store.unpublished(10).await.into_iter().map(|stored| stored.name).collect();
    assert_eq!(names, [name(4), name(5)]);
    store.mark_published(&names).await;
    for number in 0..6 {
        assert_eq!(get(&store, number).await, Some(chunk(number)));
    }
    let prefix = name(0).as_name().parent().unwrap().to_name();
    assert_eq!(store.list(prefix.as_name(), 5).await.len(), 5);
    let news = tokio::time::timeout(Duration::from_millis(50), store.unpublished(10)).await;
    assert!(news.is_err(), "nothing is told twice: {news:?}");
    fill(&store, [6]).await;
    assert_eq!(store.unpublished(10).await[0].name, name(6));

    let (first, second) = (name(100), name(101));
    store.set_publication(&first).await;
    for (marker, expected) in [(&first, 1), (&second, 7), (&second, 1)] {
        store.republish_under(marker).await;
        assert_eq!(store.unpublished(10).await.len(), expected);
        store.mark_published(&Vec::from_iter((0..6).map(name))).await;
    }
}

#[tokio::test]
async fn closing_finishes_writes() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    (0..60).for_each(|number| store.put(name(number), chunk(number), Keep::Disk));
    // Nobody answers, and yet there must be space for the rest.
    let leaving = store.leaving().await;
    assert_eq!(leaving.names[0], name(0));
    store.close().await;
    let (store, _) = open(folder.path(), tuning()).await;
    for number in 40..60 {
        assert_eq!(get(&store, number).await, Some(chunk(number)));
    }
}

#[tokio::test]
async fn a_store_that_has_handed_over_reads_its_chunks_until_they_are_overwritten() {
    let (folder, tuning) =
        (TempDir::new().unwrap(), Tuning { leaving_limit: Duration::from_millis(1), ..tuning() });
    let (old, _) = open(folder.path(), tuning.clone()).await;
    (0..4).for_each(|number| old.put(name(number), chunk(number), Keep::Disk));
    old.hand_over().await;
    let (new, _) = open(folder.path(), tuning).await;
    old.put(name(4), chunk(4), Keep::Disk);
    old.caught_up().await;
    old.mark_published(&[name(0)]).await;
    assert_eq!(old.remove_below(name(3).as_name()).await, None);
    for store in [&old, &new] {
        assert_eq!([get(store, 3).await, get(store, 4).await], [Some(chunk(3)), None]);
    }
    fill(&new, 5..120).await;
    assert_eq!(get(&old, 0).await, None);
    assert!(!old.has(name(0).as_name()).await);
    old.close().await;
    assert!(
        Store::open_with(settings(folder.path()), self::tuning(), plain()).await.is_err(),
        "the lock stays"
    );
}

#[tokio::test]
async fn names_that_nobody_withdraws_delay_their_region_only() {
    let folder = TempDir::new().unwrap();
    let tuning = Tuning { leaving_limit: Duration::from_millis(1), ..tuning() };
    let (store, _) = open(folder.path(), tuning).await;
    fill(&store, 0..28).await;
    let leaving = store.leaving().await;
    fill(&store, 28..60).await;
    assert_eq!((&leaving.names[0], get(&store, 0).await), (&name(0), None));
    assert_eq!(store.leaving().await.names[0], name(leaving.names.len()));
}

#[tokio::test]
async fn wrong_bytes_are_never_served() {
    let folder = TempDir::new().unwrap();
    let (store, faults) = open(folder.path(), tuning()).await;
    fill(&store, 0..2).await;
    faults.set(Fault::FlipsBits);
    assert_eq!(get(&store, 0).await, None);
    faults.set(Fault::None);
    assert_eq!(get(&store, 0).await, None, "it is gone");
    assert_eq!(store.leaving().await.names, [name(0)]);
    assert_eq!(store.status().counters.damaged, 1);
    fill(&store, [0]).await;
    assert_eq!(get(&store, 0).await, Some(chunk(0)));
    assert_eq!(get(&store, 1).await, Some(chunk(1)));
}

#[tokio::test]
async fn the_scrubber_finds_damage() {
    let folder = TempDir::new().unwrap();
    let (store, faults) = open(folder.path(), Tuning { scrub_step: 1 << 20, ..tuning() }).await;
    fill(&store, 0..6).await;
    until(&store, |status| status.counters.scrubbed > 10).await;
    assert_eq!(store.status().counters.damaged, 0);
    faults.set(Fault::FlipsBits);
    until(&store, |status| status.disk.as_ref().unwrap().chunks == 0).await;
    assert_eq!(store.status().counters.damaged, 6);
    assert_eq!(store.leaving().await.names.len(), 6, "they are told together");
}

#[tokio::test]
async fn a_truncated_file_loses_only_what_was_cut_off() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    fill(&store, 0..8).await;
    store.close().await;
    let file = OpenOptions::new().write(true).open(folder.path().join("smartswitch-chunks")).unwrap();
    file.set_len((1 << 20) + REGION).unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    for number in 0..8 {
        assert_eq!(get(&store, number).await, (number < 4).then(|| chunk(number)));
    }
}

#[tokio::test]
async fn a_damaged_or_foreign_index_is_thrown_away() {
    let [one, other] = [(); 2].map(|()| TempDir::new().unwrap());
    for folder in [&one, &other] {
        let (store, _) = open(folder.path(), tuning()).await;
        fill(&store, 0..2).await;
        store.close().await;
    }
    let index = |folder: &TempDir| folder.path().join("smartswitch-index");
    fs::remove_dir_all(index(&one)).unwrap();
    fs::rename(index(&other), index(&one)).unwrap();
    fs::create_dir(index(&other)).unwrap();
    fs::write(index(&other).join("CURRENT"), "nonsense").unwrap();
    for folder in [&one, &other] {
        let (store, _) = open(folder.path(), tuning()).await;
        assert!(store.is_new());
        assert_eq!(get(&store, 0).await, None);
        fill(&store, [0]).await;
        assert_eq!(get(&store, 0).await, Some(chunk(0)));
    }
}

#[tokio::test]
async fn root_a_full_filesystem_is_used_as_far_as_it_goes() {
    // A filesystem that only this thread and its children see.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
    let folder = TempDir::new().unwrap();
    let run = |command: &str| assert!(Command::new("sh").args(["-c", command]).status().unwrap().success());
    run("mount --make-rprivate /");
    let path = folder.path().display();
    run(&format!("mount -t tmpfs -o size=120m none {path}"));
    let disks = vec![DiskSettings::new(folder.path().to_owned(), 10 * CAPACITY)];
    let settings = Settings { memory: 0, disks };
    let store = Store::open_with(settings.clone(), tuning(), plain()).await.unwrap();
    let status = store.status().disk.unwrap();
    assert!(status.is_short_of_space && status.regions == 12, "the floor takes one: {status:?}");
    assert!(settings.disks[0].check_space().unwrap_err().contains("has only 114 MiB"));
    fill(&store, 0..60).await;
    assert_eq!(get(&store, 59).await, Some(chunk(59)));
    assert_eq!(store.status().counters.disk_errors, 0);
    store.close().await;
    drop(store);
    let store = Store::open_with(settings.clone(), tuning(), plain()).await.unwrap();
    assert_eq!(store.status().disk.unwrap().regions, status.regions);
    store.close().await;
    drop(store);

    // Another program has taken space. Regions with chunks stay.
    run(&format!("fallocate -l 40m {path}/other"));
    let store = Store::open_with(settings.clone(), tuning(), plain()).await.unwrap();
    assert!(store.status().disk.unwrap().regions >= 10, "{:?}", store.status());
    assert!(get(&store, 59).await == Some(chunk(59)));
    drop(store);

    // A cache that has taken the floor gives its empty regions back.
    run(&format!("rm -r {path}/* && mount -o remount,size=200m {path}"));
    let store = Store::open_with(settings.clone(), tuning(), plain()).await.unwrap();
    fill(&store, 0..6).await;
    drop(store);
    run(&format!("mount -o remount,size=150m {path}"));
    let store = Store::open_with(settings.clone(), tuning(), plain()).await.unwrap();
    assert_eq!((store.status().disk.unwrap().regions, get(&store, 5).await), (19, Some(chunk(5))));
    drop(store);

    run(&format!("rm -r {path}/* && mount -o remount,size=50m {path}"));
    let store = Store::open_with(settings, tuning(), plain()).await.unwrap();
    store.put(name(0), chunk(0), Keep::Disk);
    assert!(store.status().disk.unwrap().bypassed.is_some());
    assert_eq!(store.remove_below(name(0).as_name()).await, Some(0), "such a disk is known to be empty");
    run(&format!("mount -o remount,size=120m {path}"));
    until(&store, |status| status.disk.as_ref().unwrap().bypassed.is_none()).await;
    fill(&store, [1]).await;
    assert_eq!(get(&store, 1).await, Some(chunk(1)));
    drop(store);
    run(&format!("umount {path}"));
}

#[tokio::test]
async fn a_disk_that_hangs_or_fails_is_bypassed_and_taken_back() {
    let folder = TempDir::new().unwrap();
    let limit = Duration::from_millis(300);
    let impatient = Tuning { read_limit: limit, write_limit: limit, sync_limit: limit, ..tuning() };
    let (store, faults) = open(folder.path(), impatient).await;
    let is_bypassed = |status: &Status| status.disk.as_ref().unwrap().bypassed.is_some();
    // On a busy machine, the healthy disk may exceed the short limits too. It is then bypassed, and drops new chunks.
    let fill_and_read = async |number: usize, readable: &[usize]| {
        let start = Instant::now();
        loop {
            until(&store, |status| !is_bypassed(status)).await;
            fill(&store, [number]).await;
            let mut is_whole = store.lacks(name(99).as_name()).await;
            for number in readable {
                is_whole &= get(&store, *number).await == Some(chunk(*number));
            }
            if is_whole {
                return;
            }
            assert!(start.elapsed() < DEADLINE, "{:?}", store.status());
        }
    };
    fill_and_read(0, &[0]).await;
    fill_and_read(1, &[0, 1]).await;
    for fault in [Fault::Hangs, Fault::Fails] {
        until(&store, |status| !is_bypassed(status)).await;
        faults.set(fault);
        assert_eq!(get(&store, 0).await, None);
        until(&store, is_bypassed).await;
        let kept = store.status().counters.not_kept;
        let start = Instant::now();
        assert_eq!(get(&store, 1).await, None);
        store.put(name(9), chunk(9), Keep::Disk);
        assert!(!store.lacks(name(1).as_name()).await, "it is there, although nobody can read it");
        assert!(start.elapsed() < limit, "nobody waits for a disk that hangs");
        assert_eq!(store.status().counters.not_kept, kept + 1);
        faults.set(Fault::None);
        until(&store, |status| !is_bypassed(status)).await;
        until(&store, |_| !store.is_in_memory(name(9).as_name())).await;
    }
    fill_and_read(7, &[1, 7]).await;

    faults.set(Fault::Hangs);
    store.put(name(10), chunk(10), Keep::Disk);
    tokio::time::timeout(DEADLINE, store.close()).await.expect("a disk that hangs does not hold up the end");
    drop(store);
    faults.set(Fault::None);
    let start = Instant::now();
    while let Err(refused) = Store::open_with(settings(folder.path()), tuning(), plain()).await {
        assert!(matches!(refused, OpenError::InUse { .. }) && start.elapsed() < DEADLINE, "{refused}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn a_chunk_that_came_while_the_disk_hung_is_written_later() {
    let folder = TempDir::new().unwrap();
    let faults = Arc::new(Faults::default());
    let settings = Settings { memory: 64 << 20, ..settings(folder.path()) };
    let limit = Duration::from_millis(300);
    let impatient = Tuning { read_limit: limit, write_limit: limit, sync_limit: limit, ..tuning() };
    let store = Store::open_with(settings, impatient, faulty(&faults)).await.unwrap();
    let is_bypassed = |status: &Status| status.disk.as_ref().unwrap().bypassed.is_some();
    faults.set(Fault::Hangs);
    store.put(name(1), chunk(1), Keep::Disk);
    until(&store, is_bypassed).await;
    store.put(name(2), chunk(2), Keep::Disk);
    faults.set(Fault::None);
    until(&store, |status| !is_bypassed(status)).await;
    let has_second = async || !store.list(name(2).as_name(), 1).await.is_empty();
    let start = Instant::now();
    while !has_second().await {
        assert!(start.elapsed() < DEADLINE, "{:?}", store.status());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn equal_chunks_are_written_once() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    fill(&store, [1, 1, 1]).await;
    let counters = store.status().counters;
    assert_eq!((counters.written, counters.equal), (1, 2));
    store.put(name(1), chunk(2), Keep::Disk);
    until(&store, |status| status.counters.written == 2).await;
    assert_eq!(get(&store, 1).await, Some(chunk(2)), "the newest counts");
    assert_eq!(store.status().disk.unwrap().chunks, 1);
    assert_eq!(store.unpublished(10).await.len(), 1);
}

#[tokio::test]
async fn what_is_removed_is_gone_at_once() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    fill(&store, 0..2).await;
    store.remove(name(0).as_name());
    assert_eq!(get(&store, 0).await, None);
    store.put(name(0), chunk(0), Keep::Disk);
    until(&store, |status| status.counters.written == 3 && !store.is_in_memory(name(0).as_name())).await;
    assert_eq!(get(&store, 0).await, Some(chunk(0)));
    store.remove(name(1).as_name());
    store.close().await;
    let (store, _) = open(folder.path(), tuning()).await;
    assert_eq!(get(&store, 1).await, None);
}

#[tokio::test]
async fn chunks_that_are_read_survive_eviction() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    fill(&store, 0..4).await;
    let names: Vec<Name> = (0..4).map(name).collect();
    store.mark_published(&names).await;
    for number in 4..100 {
        read_through(&store, number..number + 1).await;
        assert_eq!(get(&store, 2).await, Some(chunk(2)), "after {number}");
    }
    assert_eq!(get(&store, 3).await, None);
    assert!(store.status().counters.rescued > 1);
    let unpublished = store.unpublished(100).await;
    assert!(unpublished.iter().all(|stored| stored.name != name(2)), "it is published still");
}

/// Reads chunks, and puts those that are missing, no faster than the disk makes room. Returns the hits.
async fn read_through(store: &Store, numbers: std::ops::Range<usize>) -> usize {
    let (mut hits, content) = (0, chunk(0));
    for name in numbers.map(name) {
        if store.has(name.as_name()).await {
            hits += 1;
        } else {
            store.put(name.clone(), content.clone(), Keep::Disk);
            until(store, |status| status.disk.is_none() || !store.is_in_memory(name.as_name())).await;
            until(store, |status| status.disk.as_ref().is_none_or(|disk| disk.free_regions >= 2)).await;
        }
        assert!(store.get(name.as_name()).await.is_some(), "{name} was just put");
    }
    hits
}

/// Returns a store on disk and one in memory, for 24 chunks each.
async fn both_tiers(folder: &TempDir) -> [Store; 2] {
    let memory = Store::open(Settings { memory: 23 << 20, disks: Vec::new() }).await.unwrap();
    [open(folder.path(), tuning()).await.0, memory]
}

#[tokio::test]
async fn hot_chunks_outlive_a_scan() {
    let folder = TempDir::new().unwrap();
    for store in both_tiers(&folder).await {
        // A whole region, and a part of the next.
        for _ in 0..25 {
            read_through(&store, 0..5).await;
        }
        read_through(&store, 100..140).await;
        assert_eq!(read_through(&store, 0..5).await, 5);
        assert!(store.status().counters.rescued <= 3, "the hot region is not copied");
    }
}

#[tokio::test]
async fn metadata_stay_as_long_as_the_chunks_that_they_describe() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    let [live, orphan] =
        ["file", "gone"].map(|file| format!("/files/origin/{file}/32=record/v=1").parse::<Name>().unwrap());
    for name in [&live, &orphan] {
        store.put(name.clone(), Chunk::of(vec![1]), Keep::Disk);
    }
    read_through(&store, 0..80).await;
    assert!(store.has(live.as_name()).await && store.lacks(orphan.as_name()).await);
    assert!(store.epoch() > 0);
}

#[tokio::test]
async fn a_chunk_that_is_hot_in_memory_returns_to_the_disk() {
    let folder = TempDir::new().unwrap();
    let settings = Settings { memory: 100 << 20, ..settings(folder.path()) };
    let store = Store::open_with(settings, tuning(), plain()).await.unwrap();
    (0..60).for_each(|number| store.put(name(number), chunk(number), Keep::Disk));
    until(&store, |status| status.counters.written == 60).await;
    assert!(store.list(name(0).as_name(), 1).await.is_empty());
    until(&store, |status| store.in_memory(name(0).as_name()).is_some() && status.counters.written > 60)
        .await;
    assert_eq!(store.list(name(0).as_name(), 1).await.len(), 1);
}

#[tokio::test]
async fn a_loop_over_more_than_fits_has_hits_in_its_second_run() {
    let folder = TempDir::new().unwrap();
    for store in both_tiers(&folder).await {
        read_through(&store, 0..32).await;
        let hits = read_through(&store, 0..32).await;
        assert!(hits >= 12, "{hits} hits: {:?}", store.status());
    }
}

#[tokio::test]
async fn a_prefetched_file_stays_in_a_hot_store() {
    let folder = TempDir::new().unwrap();
    for store in both_tiers(&folder).await {
        // The file was here before, and has given way to another one.
        read_through(&store, 0..16).await;
        for _ in 0..8 {
            read_through(&store, 100..120).await;
        }
        let prefetching = store.prefetching();
        read_through(&store, 0..16).await;
        drop(prefetching);
        assert_eq!(read_through(&store, 0..16).await, 16, "{:?}", store.status());
    }
}

#[tokio::test]
async fn small_hot_chunks_outlive_a_scan_although_the_history_forgets_them() {
    let store = Store::open(Settings { memory: 8 << 20, disks: Vec::new() }).await.unwrap();
    let small = Chunk::of(vec![0; 100]);
    store.put(name(0), small.clone(), Keep::Memory);
    for number in 1..=45_000 {
        store.put(name(number), small.clone(), Keep::Memory);
        if number % 15_000 == 0 {
            assert!(
                store.has(name(0).as_name()).await && store.in_memory(name(0).as_name()).is_some(),
                "after {number}"
            );
        }
    }
    assert_eq!(store.status().counters.memory_hits, 3, "`has` is no hit");
    assert_eq!(get(&store, 1).await, None);
}

#[tokio::test]
async fn chunks_in_memory_need_no_disk() {
    let store = Store::open(Settings { memory: 100 << 20, disks: Vec::new() }).await.unwrap();
    assert!(store.is_new());
    for number in 0..200 {
        store.put(name(number), chunk(number), Keep::Disk);
        assert_eq!(store.in_memory(name(number).as_name()), Some(chunk(number)));
    }
    let status = store.status();
    assert!(status.memory.bytes <= 100 << 20 && status.memory.chunks > 90, "{status:?}");
    assert_eq!(store.get(name(199).as_name()).await, Some((chunk(199), Tier::Memory)));
    store.remove(name(199).as_name());
    assert_eq!(store.get(name(199).as_name()).await, None);
    store.close().await;
}

#[tokio::test]
async fn a_capacity_of_a_few_regions_is_refused() {
    let folder = TempDir::new().unwrap();
    let disks = vec![DiskSettings::new(folder.path().to_owned(), 1 << 20)];
    let refused = Store::open(Settings { memory: 0, disks }).await.err().unwrap();
    let text = refused.to_string();
    assert!(text.contains("needs at least 613416960 bytes"), "{text}");
}

/// Any order of puts, removals, faults and restarts.
#[tokio::test]
async fn chunks_are_right_or_absent_whatever_happens() {
    let seed =
        std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or_else(|| fastrand::u64(..));
    println!("SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let folder = TempDir::new().unwrap();
    let tuning = Tuning { leaving_limit: Duration::from_millis(2), scrub_step: 1 << 20, ..tuning() };
    let (mut store, mut faults) = open(folder.path(), tuning.clone()).await;
    let chunks: Vec<Chunk> =
        (0..100).map(|_| Chunk::of(vec![random.u8(..); random.usize(..CHUNK)])).collect();
    let mut removed = HashSet::new();
    for _ in 0..2000 {
        let number = random.usize(..chunks.len());
        match random.u32(..1000) {
            0..400 => {
                store.put(name(number), chunks[number].clone(), Keep::Disk);
                removed.remove(&number);
            }
            400..800 => {
                let found = store.get(name(number).as_name()).await.map(|(chunk, _)| chunk);
                assert!(found.is_none() || found.as_ref() == Some(&chunks[number]), "{number} is wrong");
                assert!(found.is_none() || !removed.contains(&number), "{number} was removed");
            }
            800..900 => {
                store.remove(name(number).as_name());
                removed.insert(number);
            }
            900..950 => {
                let told = tokio::time::timeout(Duration::from_millis(5), store.unpublished(10)).await;
                let names: Vec<Name> = told.into_iter().flatten().map(|stored| stored.name).collect();
                store.mark_published(&names).await;
            }
            950..960 => drop(tokio::time::timeout(Duration::from_millis(5), store.leaving()).await),
            960..970 => faults.set(Fault::Fails),
            970..975 => faults.set(Fault::FlipsBits),
            975..995 => faults.set(Fault::None),
            _ => {
                faults.set(Fault::None);
                until(&store, |status| status.disk.as_ref().unwrap().bypassed.is_none()).await;
                store.close().await;
                (store, faults) = open(folder.path(), tuning.clone()).await;
            }
        }
    }
    faults.set(Fault::None);
    for (number, chunk) in chunks.iter().enumerate().take(20) {
        let start = Instant::now();
        // A thread may still report an earlier fault.
        until(&store, |_| !store.is_in_memory(name(number).as_name())).await;
        while get(&store, number).await.as_ref() != Some(chunk) {
            assert!(start.elapsed() < DEADLINE, "{number}: {:?}", store.status());
            store.put(name(number), chunk.clone(), Keep::Disk);
            until(&store, |_| !store.is_in_memory(name(number).as_name())).await;
        }
    }
}
