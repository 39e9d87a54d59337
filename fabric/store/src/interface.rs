//! [`Store`] as `fabric-content` sees it.

use std::collections::BTreeSet;
use std::ops::Range;

use fabric_chunk::DriveState;
use futures_util::future::BoxFuture;
use naming::{Name, NameRef};

use crate::policy::Key;
use crate::{Chunk, Excerpt, Keep, Store, Stored, Tier};

impl fabric_chunk::Store for Store {
    fn room_ahead(&self) -> u64 {
        Self::room_ahead(self)
    }

    fn peek(&self, name: NameRef<'_>) -> Option<Chunk> {
        Self::peek(self, Key::of(name), name)
    }

    fn in_memory(&self, name: NameRef<'_>) -> Option<Chunk> {
        self.in_memory(name)
    }

    fn get<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, Option<(Chunk, Tier)>> {
        Box::pin(self.get(name))
    }

    fn excerpt<'a>(&'a self, name: NameRef<'a>, range: Range<usize>) -> BoxFuture<'a, Option<Excerpt>> {
        Box::pin(self.excerpt(name, range))
    }

    fn has<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool> {
        Box::pin(self.has(name))
    }

    fn count_leading(&self, names: Vec<Name>) -> BoxFuture<'_, usize> {
        Box::pin(self.count_leading(names))
    }

    fn writable(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.writable())
    }

    fn is_accepted(&self, name: NameRef<'_>) -> bool {
        Self::is_accepted(self, name)
    }

    fn accepted<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, ()> {
        Box::pin(self.accepted(name))
    }

    fn lacks<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool> {
        Box::pin(self.lacks(name))
    }

    fn list<'a>(&'a self, prefix: NameRef<'a>, limit: usize) -> BoxFuture<'a, Option<Vec<Stored>>> {
        Box::pin(self.list_lowest_tier(prefix, limit))
    }

    fn list_and_preload<'a>(
        &'a self,
        prefix: NameRef<'a>,
        limit: usize,
    ) -> BoxFuture<'a, Option<Vec<Stored>>> {
        Box::pin(self.list_and_preload(prefix, limit))
    }

    fn take_preloaded(&self, name: NameRef<'_>) -> Option<Chunk> {
        Self::take_preloaded(self, name)
    }

    fn list_after<'a>(
        &'a self,
        prefix: NameRef<'a>,
        after: &'a Name,
        limit: usize,
    ) -> BoxFuture<'a, Option<Vec<Stored>>> {
        Box::pin(self.list_after(prefix, after, limit))
    }

    fn names_below<'a>(&'a self, prefix: NameRef<'a>) -> BoxFuture<'a, Option<BTreeSet<Name>>> {
        Box::pin(self.names_below(prefix))
    }

    fn children<'a>(
        &'a self,
        parent: NameRef<'a>,
        low: &'a [u8],
        high: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Option<Vec<Name>>> {
        Box::pin(self.children(parent, low, high))
    }

    fn put(&self, name: Name, chunk: Chunk, keep: Keep) {
        self.put(name, chunk, keep);
    }

    fn remove(&self, name: NameRef<'_>) {
        self.remove(name);
    }

    fn remove_below<'a>(&'a self, prefix: NameRef<'a>) -> BoxFuture<'a, Option<u64>> {
        Box::pin(self.remove_below(prefix))
    }

    fn remove_all_below<'a>(&'a self, prefixes: &'a BTreeSet<Name>) -> BoxFuture<'a, Option<u64>> {
        Box::pin(self.remove_all_below(prefixes))
    }

    fn epoch(&self) -> u64 {
        self.epoch()
    }

    fn restore(&self, name: &Name, chunk: Chunk) {
        self.restore(name, chunk);
    }

    fn make_hot(&self, name: NameRef<'_>) {
        self.make_hot(name);
    }

    fn pinned_until(&self, name: NameRef<'_>) -> Option<u64> {
        self.pinned_until(name)
    }

    fn is_loading(&self) -> bool {
        self.is_loading()
    }

    fn drive_state(&self) -> DriveState {
        self.drive_state()
    }

    fn has_bypassed_drive(&self) -> bool {
        self.status().disk.is_some_and(|disk| disk.bypassed.is_some())
    }

    fn has_healthy_drive(&self) -> bool {
        self.healthy_capacity() > 0
    }

    fn unpublished(&self, limit: usize) -> BoxFuture<'_, Vec<Stored>> {
        Box::pin(self.unpublished(limit))
    }

    fn mark_published<'a>(&'a self, names: &'a [Name]) -> BoxFuture<'a, ()> {
        Box::pin(self.mark_published(names))
    }

    fn leaving(&self) -> BoxFuture<'_, (Vec<Name>, Box<dyn Send>)> {
        Box::pin(async {
            let mut leaving = self.leaving().await;
            (std::mem::take(&mut leaving.names), Box::new(leaving) as Box<dyn Send>)
        })
    }

    fn is_new(&self) -> bool {
        self.is_new()
    }
}
