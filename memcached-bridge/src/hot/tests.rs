use std::collections::HashMap;
use std::time::Duration;

use fabric_dataplane::packet::checksum::Sum;
use fabric_dataplane::time::Nanos;

use super::*;
use crate::coherence::{CoherenceLimits, Stamp, Tracking};
use crate::protocol::reply::parse_meta_get_reply;
use crate::random::Random;

fn hash(key: &[u8]) -> u64 {
    KeyHasher::new(7).hash(0, key)
}

fn item<'a>(key: &'a [u8], value: &'a [u8]) -> Item<'a> {
    Item {
        key,
        flags: 0,
        cas: 1,
        value,
        is_absent: false,
        installed: Nanos(0),
        expires: Nanos(1),
        stamp: Stamp::default(),
    }
}

fn put(table: &mut HotTable, key: &[u8], value: &[u8]) -> Inserted {
    table.insert(hash(key), item(key, value))
}

fn value_of(table: &mut HotTable, key: &[u8]) -> Option<Vec<u8>> {
    table.find(hash(key), key).map(|hit| hit.value().to_vec())
}

#[test]
fn replies_read_as_memcached_writes_them() {
    let mut table = HotTable::new(1 << 20);
    let stamp = Stamp { bucket_epoch: 3, pool_epoch: 4 };
    let item = Item {
        key: b"key",
        flags: 42,
        cas: 12345,
        value: b"a\r\nb",
        is_absent: false,
        installed: Nanos(5),
        expires: Nanos(6),
        stamp,
    };
    assert_eq!(table.insert(hash(b"key"), item), Inserted::New);
    table.note_refresh(hash(b"key"), b"key", Nanos(9));
    let hit = table.find(hash(b"key"), b"key").unwrap();
    assert_eq!((hit.installed(), hit.expires(), hit.stamp()), (Nanos(5), Nanos(6), stamp));
    assert_eq!(hit.refresh_not_before(), Nanos(9));
    assert_eq!((hit.key(), hit.value(), hit.flags(), hit.cas()), (&b"key"[..], &b"a\r\nb"[..], 42, 12345));
    assert_eq!(hit.get_reply(), b"VALUE key 42 4\r\na\r\nb\r\nEND\r\n");
    assert_eq!(hit.get_entry(), b"VALUE key 42 4\r\na\r\nb\r\n");
    let mut out = [0; 64];
    let len = hit.write_gets(&mut out);
    assert_eq!(&out[..len], b"VALUE key 42 4 12345\r\na\r\nb\r\nEND\r\n");
    assert_eq!(hit.write_get(&mut [0; 5]), 0);
    assert_eq!(hit.write_gets(&mut [0; 5]), 0);
}

#[test]
fn a_cached_miss_reads_as_memcached_writes_it_and_replaces_a_value() {
    let mut table = HotTable::new(1 << 20);
    put(&mut table, b"key", b"");
    let miss = Item::absent(b"key", Nanos(0), Nanos(1), Stamp::default());
    assert_eq!(table.insert(hash(b"key"), miss), Inserted::Replaced);
    let hit = table.find(hash(b"key"), b"key").unwrap();
    assert!(hit.is_absent() && hit.item().is_absent && hit.stored().is_none());
    assert_eq!((hit.key(), hit.get_reply(), hit.get_entry()), (&b"key"[..], &b"END\r\n"[..], &b""[..]));
    let mut out = [0; 5];
    assert_eq!((hit.reply_len(true), hit.write_gets(&mut out), &out), (5, 5, b"END\r\n"));
    assert_eq!([hit.get_sum().value(), hit.gets_sum().value()], [Sum::of(&out).value(); 2]);
    put(&mut table, b"key", b"");
    assert!(!table.find(hash(b"key"), b"key").unwrap().is_absent(), "an empty value is no miss");
}

#[test]
fn sums_are_those_of_the_bytes_at_every_parity() {
    let mut table = HotTable::new(16 << 20);
    let mut out = vec![0; 1 << 20];
    for key_len in 1..6 {
        for value_len in [0, 1, 2, 9, 10, 99, 100, 1400, 65_500, 70_000, 1_000_000] {
            for cas in [0, 7, 10, u64::MAX] {
                let (key, value) = (vec![b'k'; key_len], vec![0xa7; value_len]);
                table.insert(hash(&key), Item { cas, flags: u32::MAX, ..item(&key, &value) });
                let hit = table.find(hash(&key), &key).unwrap();
                let len = hit.write_get(&mut out);
                assert_eq!(len, hit.reply_len(false));
                assert_eq!(hit.get_sum(), Sum::of(&out[..len]));
                let len = hit.write_gets(&mut out);
                assert_eq!(len, hit.reply_len(true));
                assert_eq!(hit.gets_sum(), Sum::of(&out[..len]));
                assert_eq!(hit.value_sum(), Sum::of(&value));
            }
        }
    }
}

#[test]
fn the_same_key_of_two_pools_is_two_keys() {
    let hasher = KeyHasher::new(1);
    let mut table = HotTable::new(1 << 20);
    for pool in [0u16, 1, 7, u16::MAX] {
        table.insert(hasher.hash(pool, b"key"), item(b"key", &pool.to_be_bytes()));
    }
    for pool in [0u16, 1, 7, u16::MAX] {
        assert_eq!(table.find(hasher.hash(pool, b"key"), b"key").unwrap().value(), pool.to_be_bytes());
    }
}

#[test]
fn equal_hashes_do_not_mix_up_keys() {
    let mut table = HotTable::new(1 << 20);
    for key in 0..10u8 {
        table.insert(99, item(&[b'a' + key], &[key]));
    }
    for key in 0..10u8 {
        assert_eq!(table.find(99, &[b'a' + key]).unwrap().value(), [key]);
    }
    assert!(table.find(99, b"z").is_none());
}

#[test]
fn what_does_not_fit_is_refused_and_voids_the_old() {
    let mut table = HotTable::new(64 << 10);
    assert_eq!(put(&mut table, b"key", b"old"), Inserted::New);
    assert_eq!(put(&mut table, b"key", &[0; 60_000]), Inserted::TooLarge);
    assert_eq!(value_of(&mut table, b"key"), None);
    assert_eq!(put(&mut table, b"", b"x"), Inserted::TooLarge);
    assert_eq!(put(&mut table, &[b'k'; 251], b"x"), Inserted::TooLarge);
    assert_eq!(put(&mut table, &[b'k'; 250], b"x"), Inserted::New);
    assert_eq!(put(&mut HotTable::new(16 << 20), b"key", &[0; 1 << 20]), Inserted::TooLarge);
}

#[test]
fn a_table_without_room_holds_nothing() {
    for capacity in 0..3000 {
        let mut table = HotTable::new(capacity);
        assert!(table.memory_bytes() <= capacity);
        table.prefetch(5);
        table.guess(5);
        put(&mut table, b"k", b"v");
        assert_eq!(value_of(&mut table, b"absent"), None);
    }
}

/// A table against a map that forgets nothing: what is found is the last value inserted, never another, and the
/// table keeps within its memory.
#[test]
fn finds_only_the_last_value_of_a_key() {
    for seed in 0..40 {
        let mut random = Random(seed);
        let mut table = HotTable::new(20_000 + random.below(60_000) as usize);
        let memory = table.memory_bytes();
        let mut last: HashMap<Vec<u8>, Vec<u8>> = HashMap::new();
        let mut found = 0;
        for step in 0..6000u64 {
            let key = format!("key-{}", random.below(400)).into_bytes();
            match random.below(100) {
                0..60 => {
                    let value = value_of(&mut table, &key);
                    found += usize::from(value.is_some());
                    assert!(value.is_none() || value.as_ref() == last.get(&key), "seed {seed} step {step}");
                }
                60..95 => {
                    let value = vec![step as u8; random.below(1500).min(random.below(1500)) as usize];
                    let inserted = put(&mut table, &key, &value);
                    if inserted == Inserted::TooLarge {
                        last.remove(&key);
                    } else {
                        last.insert(key.clone(), value.clone());
                        assert_eq!(value_of(&mut table, &key), Some(value), "seed {seed} step {step}");
                    }
                }
                _ => {
                    assert_eq!(put(&mut table, &key, &[0; 100_000]), Inserted::TooLarge);
                    last.remove(&key);
                    assert_eq!(value_of(&mut table, &key), None, "seed {seed} step {step}");
                }
            }
            assert_eq!(table.memory_bytes(), memory);
            assert!(table.bytes() <= memory && table.len() <= last.len());
        }
        assert!(found > 100, "seed {seed}");
        check_count(&table);
    }
}

/// The index holds as many keys as the table says, each of them once.
fn check_count(table: &HotTable) {
    let mut keys = Vec::from_iter(table.keys());
    keys.sort();
    keys.dedup();
    assert_eq!(keys.len(), table.len());
}

#[test]
fn a_scan_does_not_wash_out_what_is_hot() {
    let mut table = HotTable::new(256 << 10);
    let hot: Vec<_> = (0..100).map(|key| format!("hot-{key}").into_bytes()).collect();
    for key in &hot {
        put(&mut table, key, &[1; 100]);
    }
    for scanned in 0..20_000 {
        put(&mut table, format!("scan-{scanned}").as_bytes(), &[2; 100]);
        let key = &hot[scanned % hot.len()];
        table.find(hash(key), key);
    }
    assert!(hot.iter().all(|key| value_of(&mut table, key).is_some()));
    assert!(table.statistics().promoted >= 100);
}

#[test]
fn a_key_that_comes_back_soon_goes_to_the_main_ring() {
    let mut table = HotTable::new(256 << 10);
    for filling in 0..2000 {
        put(&mut table, format!("fill-{filling}").as_bytes(), &[2; 100]);
    }
    put(&mut table, b"key", &[1; 100]);
    let mut scanned = 0;
    while table.peek(hash(b"key"), b"key").is_some() {
        put(&mut table, format!("scan-{scanned}").as_bytes(), &[2; 100]);
        scanned += 1;
    }
    put(&mut table, b"key", &[1; 100]);
    assert_eq!(table.statistics().recalled, 1);
    for scanned in 0..1000 {
        put(&mut table, format!("more-{scanned}").as_bytes(), &[2; 100]);
    }
    assert!(value_of(&mut table, b"key").is_some());
}

#[test]
fn nothing_leaves_before_the_table_is_full() {
    let mut table = HotTable::new(256 << 10);
    let mut inserted = 0;
    while table.bytes() < table.memory_bytes() * 8 / 10 {
        put(&mut table, format!("fill-{inserted}").as_bytes(), &[2; 100]);
        inserted += 1;
        assert_eq!(table.len(), inserted);
    }
}

#[test]
fn a_value_is_replaced_by_one_of_any_size() {
    let mut table = HotTable::new(1 << 20);
    put(&mut table, b"key", b"1");
    for round in 1..=50 {
        let value = vec![1; round % 7 * 50];
        assert_eq!(put(&mut table, b"key", &value), Inserted::Replaced);
        assert_eq!(value_of(&mut table, b"key"), Some(value));
    }
    assert_eq!(table.len(), 1);
}

/// The share of requests found, of a table filled on every miss, against a plain LRU of as many keys as the
/// table came to hold.
#[test]
fn finds_at_least_as_much_as_an_lru_under_zipf() {
    let mut random = Random(3);
    let zipf = Zipf::new(100_000, 0.99);
    let mut table = HotTable::new(1 << 20);
    let mut hits = 0;
    let requests: Vec<usize> = (0..600_000).map(|_| zipf.sample(&mut random)).collect();
    for (index, rank) in requests.iter().enumerate() {
        let key = format!("{rank:016}").into_bytes();
        if table.find(hash(&key), &key).is_some() {
            hits += usize::from(index > 200_000);
        } else {
            put(&mut table, &key, &[7; 32]);
        }
    }
    let lru = lru_hits(&requests, table.len(), 200_000);
    println!("S3-FIFO {hits}, LRU of {} keys {lru}, of 400,000; {:?}", table.len(), table.statistics());
    assert!(hits >= lru);
    assert!(table.statistics().displaced < 500);
}

fn lru_hits(requests: &[usize], capacity: usize, from: usize) -> usize {
    let mut last_used: HashMap<usize, usize> = HashMap::new();
    let mut by_age = std::collections::BTreeMap::new();
    let mut hits = 0;
    for (now, rank) in requests.iter().enumerate() {
        if let Some(before) = last_used.insert(*rank, now) {
            by_age.remove(&before);
            hits += usize::from(now > from);
        }
        by_age.insert(now, *rank);
        if by_age.len() > capacity
            && let Some((_, oldest)) = by_age.pop_first()
        {
            last_used.remove(&oldest);
        }
    }
    hits
}

#[test]
fn a_flood_of_cold_keys_makes_none_hot_and_displaces_no_hot_one() {
    let counts = Counts::new(1024);
    for key in 0..200_000_u64 {
        assert!(counts.add(hash(&key.to_le_bytes()), 1, Nanos(0)) <= 2, "key {key}");
        if key % 100 == 0 {
            counts.add(hash(b"hot"), 1, Nanos(0));
        }
    }
    assert!(counts.add(hash(b"hot"), 0, Nanos(0)) > 1990);
}

#[test]
fn a_count_stops_at_its_ceiling_and_cools_down() {
    let (counts, key) = (Counts::new(8), hash(b"k"));
    let at = |millis| Nanos(0) + Duration::from_millis(millis);
    assert_eq!(counts.add(key, u16::MAX, at(0)), u16::MAX);
    assert_eq!(counts.add(key, 9, at(999)), u16::MAX);
    assert_eq!(counts.add(key, 0, at(1000)), 32_767);
    assert_eq!(counts.add(key, 0, at(999)), 32_767, "the clock of another thread may be behind");
    assert_eq!(counts.add(key, 0, at(3000)), 8191);
    assert_eq!(counts.add(key, 0, at(1_000_000)), 0);
}

#[test]
fn a_key_that_is_written_as_often_as_it_is_read_stays_cold() {
    let (counts, key) = (Counts::new(8), hash(b"k"));
    for _ in 0..100 {
        assert_eq!(counts.add(key, 1, Nanos(0)), 1);
        counts.add_write(key, Nanos(0));
    }
}

/// Returns the gets that reach the server, fills included, when so many threads read a Zipf stream with 5 % writes for five seconds.
fn gets_at_the_server(zipf: &Zipf, threads: usize, threshold: u16) -> u32 {
    const LEASE: Duration = Duration::from_secs(1);
    let tracking = Tracking::new("web", CoherenceLimits::default(), None);
    let Tracking { coherence, cache, .. } = &tracking;
    cache.resize(1 << 20);
    let mut tables: Vec<HotTable> = (0..threads).map(|_| HotTable::new(1 << 20)).collect();
    let (mut random, source, mut gets) = (Random(1), Source::of_address("mc:11211"), 0);
    for request in 0..50_000 {
        let (now, key) = (Nanos(request * 100_000), zipf.sample(&mut random).to_le_bytes());
        let wanted = Wanted { key: key[..].try_into().unwrap(), hash: hash(&key), source };
        let (hash, table) = (wanted.hash, &mut tables[request as usize % threads]);
        if random.chance(5) {
            let id = coherence.write_id([0; 4].into(), 0, request, 0);
            coherence.begin_write(id, hash, now).unwrap();
            cache.counts().add_write(hash, now);
            _ = coherence.end_write(id);
            continue;
        }
        let view = coherence.snapshot(now);
        let is_current = |hit: Hit<'_>| hit.expires() > now && coherence.is_current(&view, hash, hit.stamp());
        if table.find(hash, &key).is_some_and(is_current)
            || cache.counts().is_cached(hash) && tracking.adopt(&wanted, now, table, now)
        {
            continue;
        }
        gets += 1;
        if cache.counts().add(hash, 1, now) >= threshold
            && let Some(fill) = tracking.begin_fill(wanted, LEASE, now)
        {
            gets += 1;
            fill.install(parse_meta_get_reply(b"VA 1 f0 c1 t-1\r\nv\r\n"), &tracking, table, LEASE, now);
        }
    }
    gets
}

#[test]
fn the_load_of_the_server_is_near_its_minimum_at_threshold_three_and_the_same_for_any_number_of_threads() {
    let (zipf, advised) = (Zipf::new(100_000, 1.0), 3);
    let gets = gets_at_the_server(&zipf, 1, advised);
    assert_eq!(gets_at_the_server(&zipf, 8, advised), gets);
    for threshold in [1, 2, 4, 8, u16::MAX] {
        let other = gets_at_the_server(&zipf, 1, threshold);
        println!("threshold {threshold}: {other} gets, and {gets} with {advised}");
        assert!(gets * 100 < other * 102, "threshold {threshold}: {other} gets, and {gets} with {advised}");
    }
}

/// Ranks by Zipf's law over `keys` keys.
struct Zipf(Vec<f64>);

impl Zipf {
    fn new(keys: usize, exponent: f64) -> Self {
        let mut total = 0.0;
        let mut cumulated: Vec<f64> = (1..=keys)
            .map(|rank| {
                total += (rank as f64).powf(-exponent);
                total
            })
            .collect();
        cumulated.iter_mut().for_each(|sum| *sum /= total);
        Self(cumulated)
    }

    fn sample(&self, random: &mut Random) -> usize {
        let at = random.unit();
        self.0.partition_point(|sum| *sum < at).min(self.0.len() - 1)
    }
}
