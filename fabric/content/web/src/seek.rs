//! Recognizes ranges of which a client may want only the start.
//!
//! Media players and Hadoop's S3A seek by requesting all the rest of a file, and close the connection once they have their bytes.
//! Whatever the node has fetched beyond that point has cost the origin more than direct access.

use std::ops::Range;

use fabric_content::span::MAX_PART_BYTES;
use headers::{ContentRange, HeaderMapExt as _};
use http::HeaderMap;

use crate::range;

/// A shorter range fits into the client's first receive window, so the origin sends all of it with or without a node.
const MIN_BYTES: u64 = 128 << 10;

/// Whether a range of a body of `length` bytes may be a seek: it extends to the body's end, or is longer than a usual part.
pub fn may_be_seek(range: &Range<u64>, length: u64) -> bool {
    let len = range.end - range.start;
    len > MAX_PART_BYTES || len > MIN_BYTES && range.end == length
}

/// Whether the `Content-Range` of a response [may be a seek](may_be_seek).
pub fn may_answer_seek(response: &HeaderMap) -> bool {
    let Some(range) = response.typed_get::<ContentRange>() else { return false };
    let length = range.bytes_len().unwrap_or(u64::MAX);
    range.bytes_range().is_some_and(|(first, last)| may_be_seek(&(first..last.saturating_add(1)), length))
}

/// Whether a request has a range that is too short for a seek.
pub fn is_short_range(request: &HeaderMap) -> bool {
    range::requested(request).is_some_and(|range| range.end - range.start <= MIN_BYTES)
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    fn headers(name: &'static str, value: &str) -> HeaderMap {
        [(HeaderName::from_static(name), value.parse().unwrap())].into_iter().collect()
    }

    #[test]
    fn a_response_may_answer_a_seek_if_it_is_long_and_extends_to_the_end() {
        for (range, expected) in [
            ("bytes 5-999999/1000000", true),
            ("bytes 5-999998/1000000", false),
            ("bytes 999000-999999/1000000", false),
            ("bytes 0-99999999/200000000", true),
            ("bytes 0-18446744073709551615/*", true),
            ("bytes 9-5/1000000", false),
            ("bytes */1000000", false),
        ] {
            assert_eq!(may_answer_seek(&headers("content-range", range)), expected, "{range}");
        }
        assert!(!may_answer_seek(&HeaderMap::new()));
    }

    #[test]
    fn a_request_is_short_only_by_its_range() {
        for (range, expected) in [
            ("bytes=5-", false),
            ("bytes=5-999999", false),
            ("bytes=0-0", true),
            ("bytes=-65536", true),
            ("x", false),
        ] {
            assert_eq!(is_short_range(&headers("range", range)), expected, "{range}");
        }
        assert!(is_short_range(&headers("x-ms-range", "bytes=5-9")));
        assert!(!is_short_range(&HeaderMap::new()));
    }
}
