//! The example of `fabric-dataplane` joins the packet path as the README of that crate says.

#[path = "../../dataplane/examples/arp_guard.rs"]
pub mod arp_guard;

use arp_guard::ArpGuard;
use fabric_dataplane::function::WorkerId;

#[test]
fn each_worker_gets_the_function_and_counters_of_its_own() {
    let functions = fabric_switch::on_each_worker(ArpGuard::default(), 2);
    assert_eq!([0, 1].map(|worker| functions.of_worker(WorkerId(worker)).len()), [1, 1]);
    let [counters] = &functions.counters()[..] else { panic!("one set of counters is expected") };
    assert_eq!((counters.workers.len(), counters.totals()["dropped"]), (2, 0));
}
