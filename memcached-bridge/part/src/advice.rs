//! Tells the operator of a pool without `coherence` when its cache would pay.

use node_part::right::private;

use crate::config::COHERENCE_REMEDY;
use crate::status::{HotKey, PoolStatus};

/// Minimum rate at which a key's reads must reach its server. A server does not notice fewer.
const MIN_READS_PER_SECOND: f64 = 100.0;
/// Minimum share of the key in the pool's reads.
const MIN_SHARE: f64 = 0.01;
/// Minimum reads of the key for each write. A write invalidates the value, and it takes this many reads by default to cache it again.
const MIN_READS_PER_WRITE: f64 = 8.0;

/// Returns a note that names the hottest key that a cache would answer, if there is one.
pub(crate) fn cache_note(pool: &PoolStatus) -> Option<String> {
    let hot = pool.hot_keys.iter().find(|hot| would_pay(hot))?;
    // Both rates are estimates.
    let share = (hot.reads_per_second / pool.reads_per_second).min(1.0);
    if share < MIN_SHARE {
        return None;
    }
    Some(format!(
        "pool {} has no cache, and its hot key {} gets {:.0} % of the reads; to cache hot keys, {COHERENCE_REMEDY}",
        pool.name,
        private(&hot.key),
        share * 100.0
    ))
}

fn would_pay(hot: &HotKey) -> bool {
    hot.reads_per_second * hot.server_share >= MIN_READS_PER_SECOND
        && hot.reads_per_second > hot.writes_per_second * MIN_READS_PER_WRITE
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(reads_per_second: f64, writes_per_second: f64, total: f64) -> Option<String> {
        let key = "front-page".to_owned();
        let hot = HotKey { key, reads_per_second, writes_per_second, server_share: 1.0, hits: 0 };
        cache_note(&PoolStatus { hot_keys: vec![hot], reads_per_second: total, ..PoolStatus::default() })
    }

    #[test]
    fn a_key_is_named_if_it_is_read_often_and_seldom_written() {
        assert!(note(500.0, 5.0, 2000.0).unwrap().contains("‹front-page› gets 25 % of the reads"));
        assert_eq!(note(50.0, 0.0, 50.0), None, "a quiet pool");
        assert_eq!(note(500.0, 0.0, 100_000.0), None, "a small share");
        assert_eq!(note(500.0, 100.0, 2000.0), None, "many writes");
    }
}
