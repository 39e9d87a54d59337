//! Detects that the segments of a connection bypass the programs.
//!
//! That happens when a route moves the connection to another interface, or when somebody removes the programs or puts another one before them.
//! Both ends drop segments that miss the translation, and retransmit. So the socket goes on counting segments, and a program does not.

/// Samples in which only the socket has counted. One is not enough: a segment may have been between the program and the socket.
const MAX_MISSES: u8 = 2;

/// Counts of a connection's segments, from the client and to it. Only their changes matter.
pub(crate) type Segments = [u32; 2];

#[derive(Debug, Default)]
pub(crate) struct Detector {
    socket: Segments,
    programs: Segments,
    misses: [u8; 2],
}

impl Detector {
    /// Takes a sample of both counts. Returns whether the segments of one direction bypass their program.
    pub(crate) fn sample(&mut self, socket: Segments, programs: Segments) -> bool {
        for (direction, misses) in self.misses.iter_mut().enumerate() {
            if programs[direction] != self.programs[direction] {
                *misses = 0;
            } else if socket[direction] != self.socket[direction] {
                *misses = misses.saturating_add(1);
            }
        }
        (self.socket, self.programs) = (socket, programs);
        self.misses.iter().any(|misses| *misses >= MAX_MISSES)
    }
}

#[cfg(test)]
mod tests {
    use super::Detector;

    /// Returns the first sample that shows a bypass, with these counts of socket and program in one direction.
    fn detected(samples: &[(u32, u32)]) -> [Option<usize>; 2] {
        [[1, 0], [0, 1]].map(|direction| {
            let (mut detector, counts) = (Detector::default(), |count| direction.map(|share| share * count));
            samples.iter().position(|(socket, program)| detector.sample(counts(*socket), counts(*program)))
        })
    }

    #[test]
    fn retransmissions_that_no_program_sees_show_a_bypass() {
        assert_eq!(detected(&[(50, 9), (53, 9), (53, 9), (54, 9)]), [Some(3); 2]);
    }

    #[test]
    fn a_segment_between_program_and_socket_is_no_bypass() {
        assert_eq!(detected(&[(50, 9), (51, 9), (51, 9), (51, 9), (51, 10), (52, 10), (52, 10)]), [None; 2]);
    }
}
