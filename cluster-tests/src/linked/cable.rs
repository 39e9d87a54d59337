//! A cable that loses, reorders and duplicates frames. Not every kernel has `netem`.

use std::io::{self, Read as _};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use socket2::Socket;

use crate::random::Random;
use crate::wire::sender::packet_socket;

/// The longest time for which a frame waits to be overtaken.
const DELAY: Duration = Duration::from_millis(5);

/// Carries frames until it is dropped. Each fault hits one frame in a hundred.
#[derive(Debug)]
pub(super) struct Cable {
    _ends: Arc<[Socket; 2]>,
}

impl Cable {
    pub(super) fn between([one, other]: [&str; 2], seed: u64) -> io::Result<Self> {
        let ends = Arc::new([packet_socket(one)?, packet_socket(other)?]);
        for from in 0..2 {
            ends[from].set_read_timeout(Some(DELAY))?;
            let ends = Arc::downgrade(&ends);
            thread::spawn(move || carry(&ends, from, Random::new(2 * seed + from as u64)));
        }
        Ok(Self { _ends: ends })
    }
}

fn carry(ends: &Weak<[Socket; 2]>, from: usize, mut random: Random) {
    let (mut buffer, mut late) = ([0; 2048], None);
    while let Some(ends) = ends.upgrade() {
        let overtaken: Option<Vec<u8>> = late.take();
        if let Ok(len) = (&ends[from]).read(&mut buffer) {
            let (is_sent, is_sent_late) = match random.below(100) {
                0 => (false, false),
                1 => (false, true),
                2 => (true, true),
                _ => (true, false),
            };
            late = is_sent_late.then(|| buffer[..len].to_vec());
            if is_sent {
                _ = ends[1 - from].send(&buffer[..len]);
            }
        }
        if let Some(frame) = overtaken {
            _ = ends[1 - from].send(&frame);
        }
    }
}
