//! The operations that lookups, writes and an idle store cost.

use std::collections::BTreeSet;

use naming::Component;

use super::small::{fill_small, long_name, small_chunk};
use super::*;

#[tokio::test]
async fn many_chunks_are_checked_in_one_job() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), Tuning { write_delay: NEVER, ..without_care() }).await;
    for number in (0..300).filter(|number| *number != 280) {
        store.put(name(number), small_chunk(number, 10), Keep::Disk);
    }
    while !store.persist(&name(299)).await || store.is_in_memory(name(299).as_name()) {
        tokio::task::yield_now().await;
    }
    let before = store.operations();
    assert_eq!(store.count_leading((0..300).map(name).collect()).await, 280);
    assert_eq!(store.operations() - before, 1);

    // These two changes stay in the queue.
    store.put(name(280), small_chunk(280, 10), Keep::Disk);
    store.remove(name(290).as_name());
    assert_eq!(store.count_leading((0..300).map(name).collect()).await, 290);
    assert_eq!(store.count_leading([299, 7, 7, 100, 3, 300, 4].map(name).into()).await, 5, "in any order");
}

#[tokio::test]
async fn small_chunks_share_a_write_until_somebody_waits_or_many_bytes_do() {
    let folder = TempDir::new().unwrap();
    let (store, faults) = open(folder.path(), Tuning { write_delay: NEVER, ..without_care() }).await;
    let before = faults.writes.load(Ordering::SeqCst);
    for number in 0..20 {
        store.put(long_name(number), small_chunk(number, 4096), Keep::Disk);
        // This lookup waits for another thread. A writer without a delay would write the chunk meanwhile.
        assert!(store.list(long_name(number).as_name(), 1).await.is_empty());
    }
    assert!(!store.persist(&long_name(0)).await);
    until(&store, |status| status.counters.written == 20).await;
    assert_eq!(faults.writes.load(Ordering::SeqCst) - before, 1);

    assert_eq!(store.remove_below(long_name(0).as_name()).await, Some(1), "a purge does not wait");
    fill(&store, [0]).await;
    store.put(long_name(20), small_chunk(20, 4096), Keep::Disk);
    store.close().await;
    assert_eq!(store.status().counters.written, 22);
}

#[tokio::test]
async fn a_single_small_chunk_is_written_after_the_delay() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), Tuning { write_delay: Duration::from_millis(5), ..tuning() }).await;
    fill_small(&store, 0..3, 100, 1).await;
    assert_eq!(store.status().counters.written, 3);
}

#[tokio::test]
async fn the_scrubber_rests_after_a_pass_and_a_restart_does_not_end_the_rest() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), without_care()).await;
    fill_small(&store, 0..10, 100, 10).await;
    store.close().await;
    let resting = Tuning {
        care_interval: Duration::from_millis(1),
        scrub_step: 1 << 20,
        scrub_rest: NEVER,
        ..tuning()
    };
    for scrubbed in [10, 0] {
        let (store, faults) = open(folder.path(), resting.clone()).await;
        // A resting scrubber reads only the header of the file, so it has taken many steps then.
        until(&store, |_| faults.read_bytes.load(Ordering::SeqCst) > 30 * 4096).await;
        assert_eq!(store.status().counters.scrubbed, scrubbed);
        faults.set(Fault::Fails);
        until(&store, |status| status.disk.as_ref().unwrap().bypassed.is_some()).await;
        store.close().await;
    }
}

#[tokio::test]
async fn a_search_for_a_folder_skips_the_other_names() {
    let folder = TempDir::new().unwrap();
    let settings = Settings { memory: 1 << 20, ..settings(folder.path()) };
    let store = Store::open_with(settings, without_care(), plain()).await.unwrap();
    let parent: Name = "/web/origin".parse().unwrap();
    let child = |path: &str| parent.as_name().child(Component::generic(path.as_bytes())).unwrap();
    let inside = ["/b/", "/b/1", "/b/2", "/b/c/longer"];
    let outside = ["/", "/b", "/b.", "/b0", "/bb/1"].map(str::to_owned).into_iter();
    let others = (0..300).flat_map(|number| [format!("/a/{number}"), format!("/c/{number}")]);
    let paths: Vec<String> = inside.map(str::to_owned).into_iter().chain(outside).chain(others).collect();
    for (number, path) in paths.iter().enumerate() {
        let keep = if number % 2 == 0 { Keep::Disk } else { Keep::Memory };
        for last in [b"x", b"y"] {
            store.put(
                child(path).as_name().child(Component::generic(last)).unwrap(),
                small_chunk(0, 1),
                keep,
            );
        }
    }
    until(&store, |status| status.counters.written == 2 * paths.len().div_ceil(2) as u64).await;
    let before = store.operations();
    let found = store.children(parent.as_name(), b"/b/", Some(b"/b0")).await.unwrap();
    assert_eq!(found, inside.map(child));
    assert!(store.operations() - before < 20, "{} jobs", store.operations() - before);

    store.close().await;
    let (store, _) = open(folder.path(), without_care()).await;
    let found = store.children(parent.as_name(), b"/b/", Some(b"/b0")).await.unwrap();
    assert_eq!(found, ["/b/", "/b/2"].map(child), "the disk alone");
}

#[tokio::test]
async fn the_names_in_memory_follow_puts_evictions_and_removals() {
    let store = Store::open(Settings { memory: 1 << 20, disks: Vec::new() }).await.unwrap();
    for number in (0..5000).chain(4000..5000) {
        store.put(name(number), small_chunk(number, 100), Keep::Memory);
    }
    store.put(long_name(0), small_chunk(0, 100), Keep::Memory);
    store.remove(name(4999).as_name());
    let expected: BTreeSet<Name> =
        (0..5000).map(name).filter(|name| store.is_in_memory(name.as_name())).collect();
    assert!((2000..4000).contains(&expected.len()), "{} names", expected.len());
    assert!(store.names_below(name(0).as_name().prefix(2)).await.unwrap() == expected);
}
