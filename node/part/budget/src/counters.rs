//! Counters that threads share. Packet workers have plain counters of their own instead.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::Striped;

/// A number that only grows. It is [striped](Striped), so adding is cheaper than reading.
#[derive(Debug, Default)]
pub struct Counter(Striped<AtomicU64>);

impl Counter {
    /// Adds `count`.
    #[inline]
    pub fn add(&self, count: u64) {
        self.0.local().fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the sum so far.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.all().map(|stripe| stripe.load(Ordering::Relaxed)).fold(0, u64::wrapping_add)
    }
}

/// Declares a struct of [`Counter`]s. The doc comment of a field becomes its help text, which the method `all` returns.
///
/// A second struct without a body may follow. It gets the same fields as `u64`, and the method `snapshot` returns it.
#[macro_export]
macro_rules! atomic_counters {
    (
        $(#[$meta:meta])*
        $vis:vis struct $name:ident { $($(#[doc = $help:literal])+ $field:ident,)+ }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Default)]
        $vis struct $name {
            $($(#[doc = $help])+ $vis $field: $crate::Counter,)+
        }

        impl $name {
            /// Returns each counter's name, help text and value.
            #[allow(dead_code, reason = "some users only take snapshots")]
            $vis fn all(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
                [$((stringify!($field), concat!($($help),+).trim_ascii(), self.$field.get())),+].into_iter()
            }
        }
    };
    (
        $(#[$meta:meta])*
        $vis:vis struct $name:ident { $($(#[doc = $help:literal])+ $field:ident,)+ }

        $(#[$snapshot_meta:meta])*
        $snapshot_vis:vis struct $snapshot:ident;
    ) => {
        $crate::atomic_counters! {
            $(#[$meta])*
            $vis struct $name { $($(#[doc = $help])+ $field,)+ }
        }

        $(#[$snapshot_meta])*
        $snapshot_vis struct $snapshot {
            $($(#[doc = $help])+ $snapshot_vis $field: u64,)+
        }

        impl $name {
            /// Returns the current values.
            $vis fn snapshot(&self) -> $snapshot {
                $snapshot { $($field: self.$field.get(),)+ }
            }
        }
    };
}
