//! Hit ratios of both policies on generated traces, beside LRU and S3-FIFO.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use fastrand::Rng;

use super::{History, Item, Key, Ranking, Rotation};
use crate::Tier;

/// Chunks in a cache, and in a region.
const CAPACITY: usize = 1000;
const REGION: usize = 20;
const CHUNK: u64 = 1 << 20;

/// A cache takes a request, and returns whether it was a hit.
type Cache = Box<dyn FnMut(Key) -> bool>;

fn memory() -> Cache {
    let bytes = CAPACITY as u64 * CHUNK;
    let (history, mut ranking, mut stored) = (History::new(bytes), Ranking::new(bytes), HashSet::new());
    Box::new(move |key| {
        let is_hit = !stored.insert(key);
        if !is_hit {
            for evicted in ranking.put(key, CHUNK, history.put(key)) {
                assert!(evicted != key && stored.remove(&evicted));
            }
        }
        assert!(stored.len() <= CAPACITY);
        ranking.read(key, history.read(key, Tier::Memory));
        is_hit
    })
}

fn disk() -> Cache {
    disk_with(HashSet::new())
}

fn disk_with(prefetched: HashSet<Key>) -> Cache {
    let (history, mut rotation) =
        (History::new(CAPACITY as u64 * CHUNK), Rotation::new(REGION as u64 * CHUNK));
    let (mut regions, mut open, mut stored) = (BTreeMap::new(), Vec::new(), HashSet::new());
    let (mut sequences, mut records) = (1.., Rng::with_seed(u64::MAX));
    Box::new(move |key| {
        let is_hit = !stored.insert(key);
        if !is_hit {
            let note = if prefetched.contains(&key) { History::prefetch } else { History::put };
            note(&history, key);
            // Each miss also stores an HTTP record, under a new name.
            let record = Key(records.u64(..));
            history.put(record);
            open.extend([Item { key, bytes: CHUNK }, Item { key: record, bytes: 1 }]);
        } else {
            history.read(key, Tier::Disk);
        }
        // The chunk was fetched or loaded ahead of its reader.
        history.read(key, Tier::Memory);
        if open.iter().map(|item| item.bytes).sum::<u64>() >= REGION as u64 * CHUNK {
            history.fit(2 * stored.len() as u64);
            regions.insert(sequences.next().unwrap(), std::mem::take(&mut open));
        }
        if regions.len() == CAPACITY / REGION {
            let items = |region| Ok::<_, !>(regions[&region].clone());
            rotation.line.replace(regions.keys().copied().collect());
            let victim = rotation.choose(&history, items).unwrap().unwrap();
            open = regions.remove(&victim).unwrap();
            let survivors = rotation.survivors(open.clone(), &history);
            for evicted in open.extract_if(.., |item| !survivors.contains(&item.key)) {
                stored.remove(&evicted.key);
            }
        }
        is_hit
    })
}

fn lru() -> Cache {
    let (mut order, mut used, mut now) = (BTreeMap::new(), HashMap::new(), 0);
    Box::new(move |key| {
        now += 1;
        order.insert(now, key);
        let before = used.insert(key, now).and_then(|before| order.remove(&before));
        if order.len() > CAPACITY {
            order.pop_first();
        }
        before.is_some()
    })
}

/// A small queue of 10 %, a main queue, and as many ghosts as that holds. One hit moves a chunk to the main queue.
fn s3_fifo() -> Cache {
    let (mut small, mut main) = (VecDeque::new(), VecDeque::new());
    let (mut hits, mut ghosts, mut evicted) = (HashMap::<Key, u8>::new(), HashMap::new(), 0);
    Box::new(move |key| {
        if let Some(hits) = hits.get_mut(&key) {
            *hits = 3.min(*hits + 1);
            return true;
        }
        while hits.len() == CAPACITY {
            let is_small = small.len() >= CAPACITY / 10;
            let oldest = if is_small { small.pop_front() } else { main.pop_front() }.unwrap();
            if let Some(left) = hits.remove(&oldest).unwrap().checked_sub(1) {
                hits.insert(oldest, if is_small { 0 } else { left });
                main.push_back(oldest);
            } else if is_small {
                evicted += 1;
                ghosts.insert(oldest, evicted);
            }
        }
        let is_ghost = ghosts.remove(&key).is_some_and(|at| evicted - at < CAPACITY * 9 / 10);
        if is_ghost { &mut main } else { &mut small }.push_back(key);
        hits.insert(key, 0);
        false
    })
}

/// Returns 40,000 requests for ten times as many chunks as fit.
fn zipf(exponent: f64) -> Vec<usize> {
    let (mut random, mut sum, mut sums) = (Rng::with_seed(1), 0.0, Vec::new());
    for rank in 1..=10 * CAPACITY {
        sum += (rank as f64).powf(-exponent);
        sums.push(sum);
    }
    (0..40_000).map(|_| random.f64() * sum).map(|drawn| sums.partition_point(|sum| *sum < drawn)).collect()
}

/// Returns `times` passes over a file of `chunks` chunks.
fn passes(file: usize, chunks: usize, times: usize) -> Vec<usize> {
    (0..chunks * times).map(|at| (file << 20) + at % chunks).collect()
}

fn key(chunk: usize) -> Key {
    Key(Rng::with_seed(chunk as u64).u64(..))
}

/// Returns the hits among the `measured` requests in percent.
fn hit_ratio(mut cache: Cache, before: &[usize], measured: &[usize]) -> usize {
    let hits = before.iter().chain(measured).map(|chunk| cache(key(*chunk)));
    let hits: Vec<bool> = hits.collect();
    100 * hits[before.len()..].iter().filter(|is_hit| **is_hit).count() / measured.len()
}

#[test]
fn the_readme_has_the_hit_ratios() {
    let with_scan = zipf(1.0).into_iter().zip(passes(1, 40_000, 1)).flat_map(<[usize; 2]>::from).collect();
    let scanned = [passes(1, 300, 5), passes(2, 2000, 1)].concat();
    let after_hot = |chunks, times| [passes(1, 950, 5), passes(2, chunks, times)].concat();
    let successor = [passes(1, 690, 5), passes(2, 600, 2)].concat();
    let traces = [
        ("Zipf 0.8 over 10", vec![], zipf(0.8)),
        ("Zipf 1.0 over 10", vec![], zipf(1.0)),
        ("the same, and every other request is of a scan", vec![], with_scan),
        ("a hot file of 0.3 after a scan of 2", scanned, passes(1, 300, 1)),
        ("a loop over 1.2, second run", passes(1, 1200, 1), passes(1, 1200, 1)),
        ("a loop over 1.2, runs 3 to 10", passes(1, 1200, 2), passes(1, 1200, 8)),
        ("a loop over 2, runs 2 to 10", passes(1, 2000, 1), passes(1, 2000, 9)),
        ("a new file of 0.25 in a hot cache, second read", after_hot(250, 1), passes(2, 250, 1)),
        ("a new file of 0.6 in a hot cache, second read", after_hot(600, 1), passes(2, 600, 1)),
        ("the same, reads 3 to 5", after_hot(600, 2), passes(2, 600, 3)),
        ("a new file of 0.6 after a hot one of 0.69, third read", successor, passes(2, 600, 1)),
    ];
    let rows = traces.map(|(name, before, measured)| {
        let ratios = [memory, disk, lru, s3_fifo].map(|cache| hit_ratio(cache(), &before, &measured));
        format!("| {name} | {} |\n", ratios.map(|ratio| ratio.to_string()).join(" | "))
    });
    let table = rows.concat();
    assert!(include_str!("../../README.md").contains(&table), "the hit ratios are now:\n{table}");
}

#[test]
fn a_prefetched_file_may_take_most_of_a_hot_disk() {
    for (hot, scan) in [(950, 0), (600, 500), (300, 1000)] {
        let file = passes(3, 900, 1);
        let before = [passes(1, hot, 5), passes(2, scan, 1), file.clone()].concat();
        let disk = disk_with(file.iter().copied().map(key).collect());
        assert_eq!(hit_ratio(disk, &before, &file), 100, "{hot} hot chunks");
    }
}

#[test]
fn a_chunk_that_is_read_late_and_in_pieces_is_used_once() {
    let (history, key) = (History::new(0), Key(u64::MAX));
    let others = || (0..100).for_each(|other| _ = history.put(Key(other)));
    history.put(key);
    others();
    assert!((0..16).all(|_| !history.read(key, Tier::Memory).is_repeated));
    others();
    assert!(history.read(key, Tier::Memory).is_repeated);
}

#[test]
fn the_history_grows_with_use_up_to_its_limit() {
    let [large, small] = [4 << 40, 192 << 20].map(History::new);
    assert!(large.memory() < 100 << 10);
    for history in [&large, &small] {
        history.fit(50_000);
        (0..50_000).for_each(|chunk| _ = history.put(key(chunk)));
    }
    let remembered = (0..50_000).filter(|chunk| large.record(key(*chunk)).last > 0).count();
    assert!(remembered > 49_800 && large.memory() <= 50_000 * 120, "{remembered} in {}", large.memory());
    assert_eq!(small.memory() as u64, History::max_memory(192 << 20));
}
