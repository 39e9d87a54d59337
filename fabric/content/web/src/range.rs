//! The header `Range` of HTTP (RFC 9110, section 14).

use std::ops::Range;

use http::HeaderMap;

use crate::fields;

/// The part of a file that a request asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The whole file.
    All,
    /// These bytes: at least one.
    Part(Range<u64>),
    /// No byte of the file.
    Nothing,
}

/// Reads the value of `Range` for a file of `length` bytes. Requests for several ranges get the whole file, and so do ranges that
/// cannot be read. The RFC allows both.
pub fn wanted(range: &str, length: u64) -> Wanted {
    let Some((first, last)) = range.strip_prefix("bytes=").and_then(|range| range.split_once('-')) else {
        return Wanted::All;
    };
    let (first, last) = (first.trim(), last.trim());
    let range = match (first.parse::<u64>(), last.parse::<u64>()) {
        (Ok(first), Ok(last)) if first <= last => first..last.saturating_add(1).min(length),
        (Ok(first), Err(_)) if last.is_empty() => first..length,
        // The last bytes.
        (Err(_), Ok(count)) if first.is_empty() => length.saturating_sub(count)..length,
        _ => return Wanted::All,
    };
    if range.is_empty() { Wanted::Nothing } else { Wanted::Part(range) }
}

/// Returns the single range of a request, for a file of unknown length. The end of the file counts as `u64::MAX`.
pub fn requested(request: &HeaderMap) -> Option<Range<u64>> {
    match wanted(fields::range(request)?.to_str().ok()?, u64::MAX) {
        Wanted::Part(range) => Some(range),
        Wanted::All | Wanted::Nothing => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ranges_are_read_as_other_servers_do() {
        for (text, expected) in [
            ("bytes=0-0", Wanted::Part(0..1)),
            ("bytes=10-19", Wanted::Part(10..20)),
            ("bytes=990-", Wanted::Part(990..1000)),
            ("bytes=990-5000", Wanted::Part(990..1000)),
            ("bytes=-10", Wanted::Part(990..1000)),
            ("bytes=-5000", Wanted::Part(0..1000)),
            ("bytes=1000-", Wanted::Nothing),
            ("bytes=-0", Wanted::Nothing),
            ("bytes=5-4", Wanted::All),
            ("bytes=0-1,5-6", Wanted::All),
            ("lines=1-2", Wanted::All),
            ("bytes=x", Wanted::All),
        ] {
            assert_eq!(wanted(text, 1000), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_part_is_within_the_file(first: Option<u64>, last: Option<u64>, length: u64) {
            let text = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
            if let Wanted::Part(range) = wanted(&format!("bytes={}-{}", text(first), text(last)), length) {
                prop_assert!(range.start < range.end && range.end <= length);
            }
        }
    }
}
