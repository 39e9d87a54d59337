//! The calls to the store that the check of a range costs.

use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::sync::atomic::{AtomicUsize, Ordering};

use fabric_chunk::{Stored, Tier};
use futures_util::future::BoxFuture;
use naming::{Name, NameRef};

use super::*;

/// A disk that lists all its chunks, but has evicted one of them.
struct CountingDisk {
    listed: Vec<Name>,
    evicted: Name,
    calls: AtomicUsize,
}

impl CountingDisk {
    fn answer<T: Send + 'static>(&self, answer: T) -> BoxFuture<'_, T> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        Box::pin(ready(answer))
    }
}

impl Store for CountingDisk {
    fn in_memory(&self, _: NameRef<'_>) -> Option<Chunk> {
        None
    }

    fn get<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, Option<(Chunk, Tier)>> {
        let is_stored = self.listed.contains(&name.to_name()) && name != self.evicted.as_name();
        self.answer(is_stored.then(|| (Chunk::of(&b"\x04\0\0\0data"[..]), Tier::Disk)))
    }

    fn has<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool> {
        self.answer(name != self.evicted.as_name())
    }

    fn count_leading(&self, names: Vec<Name>) -> BoxFuture<'_, usize> {
        self.answer(names.iter().take_while(|name| **name != self.evicted).count())
    }

    fn lacks<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool> {
        self.answer(name == self.evicted.as_name())
    }

    fn list<'a>(&'a self, _: NameRef<'a>, _: usize) -> BoxFuture<'a, Option<Vec<Stored>>> {
        self.answer(Some(
            self.listed.iter().map(|name| Stored { name: name.clone(), digest: None, length: 0 }).collect(),
        ))
    }

    fn names_below<'a>(&'a self, _: NameRef<'a>) -> BoxFuture<'a, Option<BTreeSet<Name>>> {
        self.answer(None)
    }

    fn put(&self, _: Name, _: Chunk, _: Keep) {}

    fn remove(&self, _: NameRef<'_>) {}

    fn remove_below<'a>(&'a self, _: NameRef<'a>) -> BoxFuture<'a, Option<u64>> {
        self.answer(None)
    }

    fn unpublished(&self, _: usize) -> BoxFuture<'_, Vec<Stored>> {
        Box::pin(pending())
    }

    fn mark_published<'a>(&'a self, _: &'a [Name]) -> BoxFuture<'a, ()> {
        self.answer(())
    }

    fn leaving(&self) -> BoxFuture<'_, (Vec<Name>, Box<dyn Send>)> {
        Box::pin(pending())
    }

    fn is_new(&self) -> bool {
        false
    }
}

#[tokio::test]
async fn a_large_range_is_checked_with_few_calls() {
    let object = Object { name: "/web/a/v=1".parse().unwrap(), length: 5000 * CHUNK_LEN };
    let listed = (0..5000).map(|index| object.chunk(index).unwrap()).collect();
    let disk =
        Arc::new(CountingDisk { listed, evicted: object.chunk(4500).unwrap(), calls: AtomicUsize::new(0) });
    let objects = Objects::new(Arc::clone(&disk) as Arc<dyn Store>, Arc::default(), &Budget::new(1 << 30));
    assert_eq!(objects.cached_until(&object, 7..512 * CHUNK_LEN + 1).await, 512 * CHUNK_LEN + 1);
    assert_eq!(disk.calls.swap(0, Ordering::Relaxed), 2, "one list, and one check");
    assert_eq!(objects.cached_until(&object, 0..object.length).await, 4500 * CHUNK_LEN);
    assert!(disk.calls.load(Ordering::Relaxed) <= 5);
    assert_eq!(objects.cached_until(&object, 4501 * CHUNK_LEN..object.length).await, object.length);
}

#[tokio::test]
async fn a_small_object_is_read_with_one_call() {
    let object = Object { name: "/web/a/v=1".parse().unwrap(), length: 4 };
    let listed = vec![object.chunk(0).unwrap()];
    let disk = Arc::new(CountingDisk { listed, evicted: Name::root(), calls: AtomicUsize::new(0) });
    let objects = Objects::new(Arc::clone(&disk) as Arc<dyn Store>, Arc::default(), &Budget::new(1 << 30));
    assert_eq!(objects.find(&object, 0).await.unwrap().data, "data");
    assert_eq!(disk.calls.load(Ordering::Relaxed), 1);
}
