//! The last function of a worker beside the kernel.

use fabric_dataplane::function::{Burst, Context, NetworkFunction, Verdict};
use fabric_dpdk::beside::DiversionState;

use crate::Packet;

/// Sends the packets that no function has claimed back to the kernel, which switches or receives them. Its ticks are the worker's
/// heartbeat.
pub(crate) struct Handback(pub(crate) DiversionState);

impl NetworkFunction<Packet> for Handback {
    fn process(&mut self, burst: &mut Burst<Packet>, _: &mut dyn Context<Packet>) {
        for slot in 0..burst.len() {
            if burst.undecided(slot).is_some() {
                burst.decide(slot, Verdict::Reply);
            }
        }
    }

    fn tick(&mut self, _: &mut dyn Context<Packet>) {
        self.0.beat();
    }
}
