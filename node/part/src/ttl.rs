//! The TTL of a pin or of a join token, as commands take it.

/// Maximum TTL: 365 days.
const MAX_TTL_S: u64 = 365 * 24 * 3600;
/// Maximum length of a TTL's text. `humantime` panics if the parts add up to exactly 2^64 seconds, which takes a longer text.
const MAX_TEXT_BYTES: usize = 20;

/// A TTL that is no duration, or is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("give 1s to 365d, such as 90m, 1h30m or 7d")]
pub struct InvalidTtl;

/// Reads a duration such as `90m` or `1h30m`, and returns its whole seconds.
///
/// # Errors
/// If it has no unit, is too long, or [`check`] refuses it.
pub fn parse(text: &str) -> Result<u64, InvalidTtl> {
    // The library takes `M` for a month, but it is more likely a slip for minutes.
    if text.len() > MAX_TEXT_BYTES || text.contains('M') {
        return Err(InvalidTtl);
    }
    check(humantime::parse_duration(text).map_err(|_| InvalidTtl)?.as_secs())
}

/// Returns `ttl_s` if it is in range.
///
/// # Errors
/// If it is 0, or more than 365 days.
pub fn check(ttl_s: u64) -> Result<u64, InvalidTtl> {
    if (1..=MAX_TTL_S).contains(&ttl_s) { Ok(ttl_s) } else { Err(InvalidTtl) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_has_a_unit_and_a_limit() {
        assert_eq!(["1s", "90m", "24h", "365d"].map(parse), [1, 5400, 86_400, MAX_TTL_S].map(Ok));
        for text in
            ["", "0", "24", "0s", "500ms", "h", "-1h", "1h30", "10M", "366d", "365d1s", "999999999999999999d"]
        {
            assert_eq!(parse(text), Err(InvalidTtl), "{text}");
        }
        assert_eq!(parse("18446744073709551615s1000ms"), Err(InvalidTtl));
    }

    #[test]
    fn the_parts_of_a_ttl_add_up() {
        for seed in 0..1000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let [days, hours, minutes, seconds] = [(); 4].map(|()| random.u64(1..300));
            let text = format!("{days}d{hours}h{minutes}m{seconds}s");
            assert_eq!(parse(&text), Ok(((days * 24 + hours) * 60 + minutes) * 60 + seconds), "seed {seed}");
        }
    }
}
