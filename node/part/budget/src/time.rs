//! Converts a time to Unix time. The caller reads the clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the time since the beginning of 1970, or zero for an earlier `time`.
pub fn unix_time(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unix_time_is_zero_before_1970() {
        let offset = Duration::new(5, 7);
        assert_eq!(unix_time(UNIX_EPOCH + offset), offset);
        assert_eq!(unix_time(UNIX_EPOCH - offset), Duration::ZERO);
    }
}
