//! Small chunks: their space, their eviction, and the scrubber.

use super::*;

/// A name as long as that of a table's file in a bucket.
pub(super) fn long_name(number: usize) -> Name {
    format!("/web/{}/{number:06}/v=1/seg=0", "x".repeat(180)).parse().unwrap()
}

pub(super) fn small_chunk(number: usize, length: usize) -> Chunk {
    Chunk::of(number.to_le_bytes().into_iter().cycle().take(length).collect::<Vec<_>>())
}

/// Puts small chunks, and waits for the disk after each `burst` of them.
pub(super) async fn fill_small(store: &Store, numbers: std::ops::Range<usize>, length: usize, burst: usize) {
    for burst in numbers.collect::<Vec<_>>().chunks(burst) {
        burst
            .iter()
            .for_each(|number| store.put(long_name(*number), small_chunk(*number, length), Keep::Disk));
        let start = Instant::now();
        while burst.iter().any(|number| store.is_in_memory(long_name(*number).as_name())) {
            assert!(start.elapsed() < DEADLINE, "{:?}", store.status());
            tokio::task::yield_now().await;
        }
    }
}

/// Returns whether the store has a small chunk. Panics if its bytes are wrong.
pub(super) async fn has_small(store: &Store, number: usize, length: usize) -> bool {
    let found = store.get(long_name(number).as_name()).await;
    found.inspect(|(chunk, _)| assert_eq!(*chunk, small_chunk(number, length), "{number}")).is_some()
}

#[tokio::test]
async fn small_chunks_share_blocks_even_if_they_come_one_by_one() {
    for length in [0, 500] {
        let folder = TempDir::new().unwrap();
        let (store, _) = open(folder.path(), tuning()).await;
        fill_small(&store, 0..1500, length, 1).await;
        store.close().await;
        let (store, _) = open(folder.path(), tuning()).await;
        let disk = store.status().disk.unwrap();
        assert_eq!((disk.chunks, disk.used_bytes), (1500, REGION));
        for number in 0..1500 {
            assert!(has_small(&store, number, length).await, "{number}");
        }
    }
}

#[tokio::test]
async fn the_index_of_small_chunks_gets_its_space_from_their_regions() {
    let folder = TempDir::new().unwrap();
    let allocated = || fs::metadata(folder.path().join("smartswitch-chunks")).unwrap().blocks() * 512;
    let (store, _) = open(folder.path(), tuning()).await;
    fill_small(&store, 0..12_000, 2000, 500).await;
    until(&store, |status| status.disk.as_ref().unwrap().free_regions == 2).await;
    store.close().await;
    let (store, _) = open(folder.path(), tuning()).await;
    let disk = store.status().disk.unwrap();
    assert!(disk.chunks < 12_000 && disk.used_bytes / disk.chunks < 4096, "{disk:?}");
    assert!(has_small(&store, 11_999, 2000).await, "the newest chunk is lost: {disk:?}");
    assert!(!has_small(&store, 0, 2000).await, "the oldest chunk has stayed: {disk:?}");
    let bytes = allocated();
    assert!(bytes + 1000 * disk.chunks < 8 * REGION, "a start leaves the holes: {bytes} bytes, {disk:?}");

    // These chunks evict all regions of small ones.
    fill(&store, 0..40).await;
    // A free slot keeps its hole, and the writer takes the last slot only if it outruns eviction. From now on, eviction waits for a
    // listener that withdraws no further names.
    drop(store.leaving().await);
    let mut number = 40;
    while store.status().disk.unwrap().free_regions > 0 {
        assert!(number < 80, "eviction does not wait: {:?}", store.status());
        fill(&store, [number]).await;
        number += 1;
    }
    let bytes = allocated();
    assert!(bytes >= 8 * REGION, "large chunks take the space back: {bytes} bytes, {:?}", store.status());
}

#[tokio::test]
async fn a_region_of_many_pages_tells_each_name_and_keeps_its_pins() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    let _pin = store.pin(name(5000), 1).await.unwrap();
    (0..6000).for_each(|number| store.put(name(number), small_chunk(number, 8), Keep::Disk));
    until(&store, |status| status.counters.written == 6000).await;
    read_through(&store, 10_000..10_040).await;
    let mut told = HashSet::new();
    while !told.contains(&name(10_004)) {
        let names = store.leaving().await.names.clone();
        assert!(names.len() <= 4096);
        told.extend(names);
    }
    assert_eq!((0..6000).filter(|number| !told.contains(&name(*number))).collect::<Vec<_>>(), [5000]);
    assert_eq!((get(&store, 5000).await, get(&store, 5001).await), (Some(small_chunk(5000, 8)), None));
}

#[tokio::test]
async fn the_scrubber_does_not_bypass_a_slow_disk_with_small_chunks() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    fill_small(&store, 0..2000, 100, 500).await;
    store.close().await;
    // All of them are less than a step, and reading them takes twice the limit.
    let scrubbing = Tuning { scrub_step: 1 << 20, write_limit: Duration::from_secs(5), ..tuning() };
    let (store, faults) = open(folder.path(), scrubbing).await;
    faults.set(Fault::IsSlow);
    until(&store, |status| status.counters.scrubbed > 1200).await;
    assert_eq!(store.status().disk.unwrap().bypasses, 0);
}
