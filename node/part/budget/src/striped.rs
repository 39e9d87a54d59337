//! State that each thread changes in a cache line of its own.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::available_parallelism;

/// Maximum number of stripes. It bounds the memory of a value, and the time to read it.
const MAX_STRIPES: usize = 32;

/// The number of stripes of each value: a power of two.
static STRIPES: LazyLock<usize> =
    LazyLock::new(|| available_parallelism().map_or(1, usize::from).next_power_of_two().min(MAX_STRIPES));
static NEXT_THREAD: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static THREAD: usize = NEXT_THREAD.fetch_add(1, Ordering::Relaxed);
}

/// Several values of `T`, called stripes. A thread changes only one of them, and a reader merges them all.
///
/// Threads may share a stripe, so `T` is an atomic or has a lock.
#[derive(Debug)]
pub struct Striped<T>(Box<[CacheLine<T>]>);

/// A value that shares no cache line with its neighbours.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct CacheLine<T>(pub(crate) T);

impl<T: Default> Default for Striped<T> {
    fn default() -> Self {
        Self((0..*STRIPES).map(|_| CacheLine::default()).collect())
    }
}

impl<T> Striped<T> {
    /// Returns the stripe of this thread.
    #[inline]
    pub fn local(&self) -> &T {
        let index = THREAD.with(|thread| *thread) & (self.0.len() - 1);
        &self.0[index].0
    }

    /// Returns all stripes.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|stripe| &stripe.0)
    }
}
