//! The threads' memory is nearly full again and again, so that connections with early replies are paused, and reads move to other ones.

use super::{Faults, Shape, World};
use crate::MAX_HELD_REPLIES;
use crate::simulation::{COPIES, EVENTS, FAULTS, NO_FAULTS, REFILLED, seeds};

/// The number of events for which memory is nearly full, and then free.
const PHASE_EVENTS: usize = 30;
/// The memory that other clients seem to occupy.
const BALLAST_BYTES: usize = MAX_HELD_REPLIES / 4 * 3 + 1;

/// Runs a seed, and returns how many connections were paused for an early reply at the ends of its phases.
fn run_under_pressure(seed: u64, faults: Faults, shape: Shape) -> Result<usize, String> {
    let mut world = World::new(seed, faults, shape);
    let mut paused = 0;
    for _ in 0..EVENTS / PHASE_EVENTS / 2 {
        world.run(PHASE_EVENTS);
        for thread in &mut world.threads {
            thread.proxy.clients.context.held_bytes += BALLAST_BYTES;
        }
        world.run(PHASE_EVENTS);
        for thread in &mut world.threads {
            thread.proxy.clients.context.held_bytes -= BALLAST_BYTES;
            paused += thread.proxy.clients.memory_waiters.early_backends.len();
        }
    }
    world.heal();
    world.check_replies()?;
    world.history.check()?;
    Ok(paused)
}

#[test]
fn reads_are_linearizable_while_early_replies_are_paused() {
    for (faults, shape) in [(FAULTS, Shape::Pool), (NO_FAULTS, COPIES), (NO_FAULTS, REFILLED)] {
        let run = |seed| {
            run_under_pressure(seed, faults, shape)
                .unwrap_or_else(|wrong| panic!("PROXY_SEED={seed}: {shape:?}: {wrong}"))
        };
        let paused: usize = seeds().into_iter().map(run).sum();
        assert!(paused > 0, "{shape:?}: no connection was paused");
    }
}
