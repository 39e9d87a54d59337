//! The records in front of a real store.

use axum::http::{Method, StatusCode, header};
use fabric_store::{DiskSettings, Settings, Store, Tier};
use fabric_web::body::Validator;
use fabric_web::{Body, Part};
use naming::Digest;

use axum::http::HeaderMap;

use super::*;

#[tokio::test]
async fn a_key_is_new_only_while_the_disk_has_nothing_below_it() {
    let folder = tempfile::tempdir().unwrap();
    let disks = vec![DiskSettings::new(folder.path().to_owned(), 1 << 30)];
    let store = Store::open(Settings { memory: 1 << 20, disks }).await.unwrap();
    let bytes = "/old/v=1/seg=0".parse::<Name>().unwrap();
    store.put(bytes.clone(), Chunk::of("bytes"), Keep::Disk);
    while !store.persist(&bytes).await {
        tokio::task::yield_now().await;
    }
    let records = Records::new(Arc::new(store), WallClock::SYSTEM);
    for (key, is_new) in [("/old", false), ("/new", true)] {
        let key = key.parse::<Name>().unwrap();
        assert!(!records.is_new(&key));
        assert_eq!(records.all(&key).await.count(), 0);
        assert_eq!(records.is_new(&key), is_new, "{key}");
        records.replace(&key, None, |_| false).await;
        assert!(!records.is_new(&key));
    }
}

/// Returns a request, and the record of a response with a body of four bytes.
fn small_file() -> (Request, Arc<Record>) {
    let request = Request {
        method: Method::GET,
        path: "/a".to_owned(),
        query: None,
        headers: HeaderMap::new(),
        node: String::new(),
        front: String::new(),
        key: fabric_web::name::of_url(&Digest::of(b"origin"), None, "/a", "").unwrap(),
        rules: Arc::default(),
    };
    let headers = [(header::ETAG, "\"1\""), (header::CONTENT_LENGTH, "4")];
    let headers = headers.map(|(name, value)| (name, value.parse().unwrap())).into_iter().collect();
    let body = Part::of(StatusCode::OK, &headers).unwrap().body;
    let record = Arc::new(Record::new(&request, body, StatusCode::OK, &headers).unwrap());
    (request, record)
}

#[tokio::test]
async fn the_load_of_a_record_also_reads_its_short_body() {
    let folder = tempfile::tempdir().unwrap();
    let disks = vec![DiskSettings::new(folder.path().to_owned(), 1 << 30)];
    let store = Store::open(Settings { memory: 0, disks }).await.unwrap();
    let (request, record) = small_file();
    let body = record.object.chunk(0).unwrap();
    let records = Records::new(Arc::new(store.clone()), WallClock::SYSTEM);
    records.insert(&request, &record, Instant::now()).await;
    store.put(body.clone(), Chunk::of("body"), Keep::Disk);
    while store.is_in_memory(body.as_name()) {
        tokio::task::yield_now().await;
    }
    records.forget_all();
    assert!(records.lookup(&request).await.is_some());
    // A closed store runs no further job.
    store.close().await;
    assert_eq!(store.get(body.as_name()).await, Some((Chunk::of("body"), Tier::Disk)));
}

#[tokio::test]
async fn a_node_without_a_disk_finds_a_record_and_its_body_in_memory() {
    let store = Store::open(Settings { memory: 1 << 20, disks: Vec::new() }).await.unwrap();
    let (request, record) = small_file();
    let records = Records::new(Arc::new(store.clone()), WallClock::SYSTEM);
    records.insert(&request, &record, Instant::now()).await;
    for has_body in [false, true] {
        records.forget_all();
        assert_eq!(records.lookup(&request).await.unwrap().object, record.object);
        let taken = [(); 2].map(|()| records.take_listed_body(&request.key, &record));
        assert_eq!(taken, [has_body, false]);
        store.put(record.object.chunk(0).unwrap(), Chunk::of("body"), Keep::Disk);
    }
}

/// Writes chunks of 1 MiB until the first of them is evicted. By then, eviction has dropped or copied each chunk that was stored earlier.
async fn turn_disk_over(store: &Store) {
    let content = Chunk::of(vec![0; 1 << 20]);
    let name = |number| format!("/filler/v=1/seg={number}").parse::<Name>().unwrap();
    for number in 0..2048 {
        store.put(name(number), content.clone(), Keep::Disk);
        while store.is_in_memory(name(number).as_name()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if store.lacks(name(0).as_name()).await {
            return;
        }
    }
    panic!("the disk has not turned over");
}

#[tokio::test]
async fn a_revalidated_record_without_a_body_outlasts_a_turn_of_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let disks = vec![DiskSettings::new(folder.path().to_owned(), 600 << 20)];
    let store = Store::open(Settings { memory: 0, disks }).await.unwrap();
    let listener = store.clone();
    tokio::spawn(async move {
        loop {
            listener.leaving().await;
        }
    });
    let records = Records::new(Arc::new(store.clone()), WallClock::SYSTEM);
    let (request, _) = small_file();
    let not_found = || {
        let body = Body { validator: Validator::Weak, length: 0, encoding: None };
        Arc::new(Record::new(&request, body, StatusCode::NOT_FOUND, &HeaderMap::new()).unwrap())
    };
    records.insert(&request, &not_found(), Instant::now()).await;
    assert!(records.lookup(&request).await.is_some());
    records.insert(&request, &not_found(), Instant::now()).await;

    turn_disk_over(&store).await;
    records.forget_all();
    assert_eq!(records.lookup(&request).await.map(|record| record.status), Some(StatusCode::NOT_FOUND));
}

#[tokio::test]
async fn a_sweep_drops_only_idle_keys() {
    let store = Store::open(Settings { memory: 1 << 20, disks: Vec::new() }).await.unwrap();
    let records = Records::new(Arc::new(store), WallClock::SYSTEM);
    let [idle, used] = ["/idle", "/used"].map(|key| key.parse::<Name>().unwrap());
    records.variants(&idle).await;
    for is_idle_kept in [true, false] {
        records.variants(&used).await;
        records.sweep();
        assert_eq!([&idle, &used].map(|key| records.known.contains_key(key)), [is_idle_kept, true]);
    }
}
