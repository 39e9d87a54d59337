//! The sizes in which the frames of a [seek](super::Intent::Seek) are fetched.
//!
//! A client that seeks requests all the rest of an object, and disconnects when it has enough. So the first request and the first frames
//! are short. Later ones grow with the bytes that the client has read, and a scan soon gets whole chunks.

use super::MIN_PAGE;
use crate::chunk::CHUNK_LEN;

/// The length of the first frame, and of the first request.
pub const FIRST_FRAME_LEN: u64 = 64 << 10;
/// Frames double until they have brought this many bytes. Later ones end where chunks do.
const SHORT_FRAMES_LEN: u64 = CHUNK_LEN / 2;
/// Each request multiplies the fetched bytes by this factor. The link is idle for a round trip between two requests.
const REQUEST_GROWTH: u64 = 4;
/// Maximum rest of a request that is still received after its client has left. That keeps the connection to the origin usable.
pub(super) const MAX_FINISHED_LEN: u64 = 256 << 10;

/// The frames and requests of one seek.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seek {
    /// The first fetched byte. It begins a page.
    start: u64,
}

impl Seek {
    /// Returns a seek whose first missing byte is at `position`.
    pub fn at(position: u64) -> Self {
        Self { start: position - position % MIN_PAGE }
    }

    /// Returns the end of the frame with the byte at `position`. The object may end before.
    pub fn frame_end(self, position: u64) -> u64 {
        let chunk_end = (position / CHUNK_LEN + 1).saturating_mul(CHUNK_LEN);
        let brought = position.saturating_sub(self.start);
        if brought >= SHORT_FRAMES_LEN {
            return chunk_end;
        }
        let len = (brought + 1).next_power_of_two().max(FIRST_FRAME_LEN);
        chunk_end.min(self.start.saturating_add(len))
    }

    /// Returns the end of the request for the byte at `position`. A frame ends there too.
    pub fn request_end(self, position: u64) -> u64 {
        let brought = position.saturating_sub(self.start);
        let mut len = FIRST_FRAME_LEN;
        while len <= brought && len < u64::MAX {
            len = len.saturating_mul(REQUEST_GROWTH);
        }
        let end = self.start.saturating_add(len);
        if len <= SHORT_FRAMES_LEN {
            return end;
        }
        end.checked_next_multiple_of(CHUNK_LEN).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::successors;

    use proptest::prelude::*;

    use super::*;

    /// Returns the first results of `end`, each for the byte at the result before.
    fn ends(start: u64, count: usize, end: impl Fn(u64) -> u64) -> Vec<u64> {
        successors(Some(end(start)), |position| Some(end(*position))).take(count).collect()
    }

    #[test]
    fn frames_double_and_requests_grow_faster() {
        let start = 900 << 10;
        let seek = Seek::at(start + 17);
        let in_kib = |ends: Vec<u64>| ends.iter().map(|end| end >> 10).collect::<Vec<_>>();
        assert_eq!(
            in_kib(ends(start, 7, |at| seek.frame_end(at))),
            [964, 1024, 1028, 1156, 1412, 2048, 3072]
        );
        assert_eq!(in_kib(ends(start, 5, |at| seek.request_end(at))), [964, 1156, 2048, 5120, 17408]);
    }

    proptest! {
        #[test]
        fn requests_end_where_frames_do(start in 0..1_u64 << 40) {
            let seek = Seek::at(start);
            let frames = ends(start, 80, |at| seek.frame_end(at));
            prop_assert!(frames.iter().all(|end| end.is_multiple_of(MIN_PAGE)));
            prop_assert!(ends(start, 6, |at| seek.request_end(at)).iter().all(|end| frames.contains(end)));
        }

        #[test]
        fn ends_lie_behind_any_position(start in any::<u64>(), position in 0..u64::MAX) {
            let seek = Seek::at(start);
            prop_assert!(position < seek.frame_end(position));
            prop_assert!(seek.frame_end(position) <= seek.request_end(position));
        }
    }
}
