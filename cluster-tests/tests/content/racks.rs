//! What passes the links between racks.

use cluster_tests::fleet::{Fleet, Uplink};
use cluster_tests::random::Random;

use crate::site::MIB;

const FILE: u64 = 32 * MIB as u64;
/// The directory, acknowledgements, and the few chunks that a node asks for twice because the first answer is late.
const OTHER: u64 = FILE / 4;

#[test]
fn racks_read_from_the_nearest_copy() {
    let fleet = Fleet::in_racks("content-racks", true).unwrap();
    std::fs::write(fleet.path("models/a.bin"), Random::new(1).bytes(FILE as usize)).unwrap();
    let read = |node: u64| {
        let before = fleet.uplinks();
        let url = fleet.url(node, "models/a.bin");
        let copy = format!("{}", fleet.path("copy").display());
        // A node learns of the origins of other nodes a little later.
        let again = ["--retry", "20", "--retry-all-errors", "--retry-delay", "1"];
        fleet.run_beside(node, "curl", &[&["-sSf", "-o", &copy, &url], &again[..]].concat()).unwrap();
        let is_same = std::fs::read(&copy).unwrap() == std::fs::read(fleet.path("models/a.bin")).unwrap();
        assert!(is_same, "node {node} gave other bytes");
        let after = fleet.uplinks();
        std::array::from_fn::<Uplink, 3, _>(|rack| Uplink {
            sent: after[rack].sent - before[rack].sent,
            received: after[rack].received - before[rack].received,
        })
    };
    let [a, b, c] = read(3);
    assert!(
        a.sent >= FILE && b.received >= FILE && c.received < OTHER,
        "the first in rack b: {a:?} {b:?} {c:?}"
    );
    fleet.wait_copy(1, 3, "models/a.bin");

    let links = read(4);
    assert!(links.iter().all(|link| link.sent + link.received < OTHER), "the second in rack b: {links:?}");

    let [a, b, c] = read(5);
    // Rack a is the second choice. On a busy machine, it is asked for many chunks that rack b sends too.
    assert!(
        b.sent > FILE - OTHER && c.received >= FILE && a.sent < b.sent / 2,
        "the first in rack c: {a:?} {b:?} {c:?}"
    );

    let links = read(2);
    assert!(links.iter().all(|link| link.sent + link.received < OTHER), "beside the origin: {links:?}");
}
