//! The time of a predicate alone, without the packet path.

use std::error::Error;
use std::hint::black_box;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use stream::predicate::{Datagram, DatagramPredicate};

use super::rules::Rule;

const DURATION: Duration = Duration::from_millis(300);
const SENDER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);

/// Returns the nanoseconds for a datagram: the mean of all the rule's lines, and that of the lines that it keeps.
pub(super) fn measure(rule: Rule) -> Result<[f64; 2], Box<dyn Error>> {
    let predicate = DatagramPredicate::compile(rule.predicate)?;
    let time = |only_kept: bool| {
        let mut lines = rule.lines();
        lines.retain(|line| line.is_kept || !only_kept);
        // Many lines share one reading of the clock.
        let batch: Vec<_> = lines.iter().cycle().take(100 * lines.len()).collect();
        let mut number = 0;
        let start = Instant::now();
        while start.elapsed() < DURATION {
            for line in &batch {
                let datagram = Datagram { payload: line.text.as_bytes(), sender: SENDER, number };
                if predicate.matches(black_box(datagram)) != Some(line.is_kept) {
                    return Err(format!("{} is wrong about {}", rule.predicate, line.text));
                }
                number += 1;
            }
        }
        Ok(start.elapsed().as_secs_f64() * 1e9 / number as f64)
    };
    Ok([time(false)?, time(true)?])
}
