//! The number of threads of the main runtime, which serves HTTP, HDFS, Kafka, peers and the built-in memcached server.

use std::env;
use std::thread::available_parallelism;

use crate::limit;

/// The environment variable that replaces the default. It has tokio's name, but tokio would panic on a wrong value.
const VARIABLE: &str = "TOKIO_WORKER_THREADS";
/// Maximum value of [`VARIABLE`].
const MAX_THREADS: usize = 1024;
/// The share of a memory limit that allows one more thread. Each has a stack, buffers, and an arena of the allocator.
const LIMIT_BYTES_PER_THREAD: u64 = 32 << 20;

/// Returns the value of `TOKIO_WORKER_THREADS`, or else one thread for each core that the CPU affinity and the cgroup allow.
///
/// # Errors
/// If the variable has a wrong value. The message says what to do.
pub fn count() -> Result<usize, String> {
    match &*env::var_os(VARIABLE).unwrap_or_default().to_string_lossy() {
        "" => Ok(default_count(available_parallelism().map_or(1, usize::from), limit::get())),
        text => match text.parse::<usize>() {
            Ok(threads @ 1..=MAX_THREADS) => Ok(threads),
            _ => Err(format!("{VARIABLE} is `{text}`; give a number from 1 to {MAX_THREADS}, or unset it")),
        },
    }
}

/// A container often has a small memory limit, and yet sees all cores of a large machine.
fn default_count(cores: usize, limit_bytes: Option<u64>) -> usize {
    let allowed = limit_bytes.unwrap_or(u64::MAX).max(limit::SMALLEST) / LIMIT_BYTES_PER_THREAD;
    allowed.min(cores as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_core_gets_a_thread_unless_memory_is_short() {
        assert_eq!(default_count(192, None), 192);
        assert_eq!(default_count(2, Some(8 << 30)), 2);
        assert_eq!(default_count(192, Some(2 << 30)), 64);
        assert_eq!(default_count(192, Some(16 << 20)), 8);
    }
}
