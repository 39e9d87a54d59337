//! Damage to each file of a store, at the start and while it runs. The store returns no wrong byte, and works again by itself.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use super::small::{fill_small, has_small, long_name, small_chunk};
use super::*;

/// The chunks of a [`prepared`] store, and their length.
const CHUNKS: usize = 120;
const LENGTH: usize = 300;

#[derive(Clone, Copy, Debug)]
enum Damage {
    FlippedBits,
    Overwritten,
    Truncated,
    Removed,
    /// A folder in place of a file, or a file in place of a folder.
    Replaced,
}

impl Damage {
    const ALL: [Self; 5] =
        [Self::FlippedBits, Self::Overwritten, Self::Truncated, Self::Removed, Self::Replaced];

    fn apply(self, path: &Path, random: &mut fastrand::Rng) {
        let is_folder = path.is_dir();
        if let Self::Removed | Self::Replaced = self {
            crate::space::remove(path).unwrap();
        }
        let file = OpenOptions::new().read(true).write(true).open(path);
        // The chunks of the large file are at the start of its first region.
        let length = fs::metadata(path).map_or(0, |found| found.len().min((1 << 20) + 20_000));
        match (self, file) {
            (Self::Replaced, _) if is_folder => fs::write(path, "a file").unwrap(),
            (Self::Replaced, _) => fs::create_dir(path).unwrap(),
            (Self::Truncated, Ok(file)) => file.set_len(length / 2).unwrap(),
            (Self::Overwritten, Ok(file)) => file.write_all_at(&vec![7; length as usize], 0).unwrap(),
            (Self::FlippedBits, Ok(file)) if length > 0 => {
                for at in [(); 3].map(|()| random.u64(length.saturating_sub(20_000)..length)) {
                    let mut byte = [0];
                    file.read_exact_at(&mut byte, at).unwrap();
                    file.write_all_at(&[byte[0] ^ (1 << random.u8(..8))], at).unwrap();
                }
            }
            _ => {}
        }
    }
}

/// Returns an open store with chunks and a pin. Some rows are in a table of RocksDB, and some in its log.
async fn prepared(folder: &Path) -> Store {
    let (store, _) = open(folder, tuning()).await;
    fill_small(&store, 0..CHUNKS / 2, LENGTH, CHUNKS).await;
    store.keep_pin(store.pin(long_name(0), 0).await.unwrap(), DEADLINE).await.unwrap();
    store.close().await;
    let (store, _) = open(folder, tuning()).await;
    fill_small(&store, CHUNKS / 2..CHUNKS, LENGTH, CHUNKS).await;
    store
}

/// Returns a file of a store by a part of its name.
fn find(folder: &Path, part: &str) -> PathBuf {
    let entries = [folder, &folder.join("smartswitch-index")].map(|folder| fs::read_dir(folder).unwrap());
    let paths = entries.into_iter().flatten().map(|entry| entry.unwrap().path());
    let found = paths.filter(|path| path.file_name().unwrap().to_str().unwrap().contains(part));
    found.max().unwrap_or_else(|| panic!("no file has {part} in its name"))
}

/// Reads the old chunks, and waits until the store keeps a new one.
async fn assert_recovers(store: &Store, number: usize, what: &str) {
    for number in 0..CHUNKS {
        has_small(store, number, LENGTH).await;
    }
    let start = Instant::now();
    loop {
        store.put(long_name(number), small_chunk(number, LENGTH), Keep::Disk);
        until(store, |_| !store.is_in_memory(long_name(number).as_name())).await;
        if has_small(store, number, LENGTH).await {
            return;
        }
        assert!(start.elapsed() < DEADLINE, "{what}: {:?}", store.status());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn damage_each_file(while_running: bool) {
    let seed =
        std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or_else(|| fastrand::u64(..));
    println!("SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let files =
        ["-chunks", "-index", ".sst", ".log", "MANIFEST", "CURRENT", "OPTIONS", "IDENTITY", "LOCK", "LOG"];
    for (part, damage) in files.into_iter().flat_map(|part| Damage::ALL.map(|damage| (part, damage))) {
        let (folder, what) = (TempDir::new().unwrap(), format!("{part}: {damage:?}"));
        let store = prepared(folder.path()).await;
        if !while_running {
            store.close().await;
        }
        damage.apply(&find(folder.path(), part), &mut random);
        if while_running {
            assert_recovers(&store, 1000, &what).await;
        }
        drop(store);
        assert_recovers(&open(folder.path(), tuning()).await.0, 1001, &what).await;
    }
}

#[tokio::test]
async fn long_damage_to_any_file_before_the_start_costs_only_chunks() {
    damage_each_file(false).await;
}

#[tokio::test]
async fn long_damage_to_any_file_of_a_running_store_costs_only_chunks() {
    damage_each_file(true).await;
}

#[tokio::test]
async fn a_table_that_is_damaged_in_its_middle_is_thrown_away() {
    for while_running in [false, true] {
        let folder = TempDir::new().unwrap();
        let mut store = prepared(folder.path()).await;
        let table = OpenOptions::new().write(true).open(find(folder.path(), ".sst")).unwrap();
        // The rows of the regions come first, and then those of the names.
        table.write_all_at(&[7; 20_000], 1000).unwrap();
        if !while_running {
            store.close().await;
            (store, _) = open(folder.path(), tuning()).await;
        }
        assert_recovers(&store, 1000, "a table").await;
        let status = store.status();
        assert_eq!((status.counters.index_resets, status.disk.unwrap().pinned_bytes), (1, 0));
        store.close().await;
        assert!(has_small(&open(folder.path(), tuning()).await.0, 1000, LENGTH).await);
    }
}

#[tokio::test]
async fn a_file_that_is_truncated_under_a_store_does_not_bypass_the_disk() {
    let folder = TempDir::new().unwrap();
    let store = prepared(folder.path()).await;
    Damage::Truncated.apply(&find(folder.path(), "-chunks"), &mut fastrand::Rng::new());
    assert_recovers(&store, 1000, "truncated").await;
    let status = store.status();
    assert_eq!((status.counters.damaged, status.disk.unwrap().bypasses), (CHUNKS as u64, 0));
}

#[tokio::test]
async fn a_disk_that_is_dead_at_the_start_is_bypassed_and_keeps_its_chunks() {
    let folder = TempDir::new().unwrap();
    drop(prepared(folder.path()).await);
    let faults = Arc::new(Faults::default());
    faults.set(Fault::Fails);
    let settings = Settings { memory: 1 << 20, ..settings(folder.path()) };
    let store = Store::open_with(settings, tuning(), faulty(&faults)).await.unwrap();
    assert_eq!(store.status().disk.unwrap().bypassed.unwrap(), "the disk is broken");
    store.put(long_name(1000), small_chunk(1000, LENGTH), Keep::Disk);
    assert!(has_small(&store, 1000, LENGTH).await && !has_small(&store, 1, LENGTH).await);
    assert_eq!(store.remove_below(long_name(1).as_name()).await, None, "a purge must not seem to succeed");
    faults.set(Fault::None);
    until(&store, |status| status.counters.written == 1).await;
    assert!(has_small(&store, 1, LENGTH).await && store.pinned_until(long_name(0).as_name()).is_some());
}
