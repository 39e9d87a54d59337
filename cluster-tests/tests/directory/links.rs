//! Nodes that reach a follower, but not the leader.

use cluster_tests::fleet::{Fleet, id};

#[test]
fn nodes_without_a_link_to_the_leader_register_and_stay_registered() {
    let mut fleet = Fleet::found("directory-links", &[1, 2, 3]);
    fleet.join(4, &[1, 2, 3]);
    fleet.running().into_iter().for_each(|node| fleet.registered(1, node));
    let leader = fleet.leader();
    fleet.cut(leader % 3 + 1, leader);
    fleet.cut_one_way(leader, 4);
    // Node 5 never has a link to the leader.
    fleet.cut(5, leader);
    fleet.join(5, &[1, 2, 3]);
    fleet.registered(leader, 5);

    // The lease of node 6 begins after all others. When it has expired, the others must have been renewed.
    fleet.join(6, &[1, 2, 3]);
    fleet.registered(leader, 6);
    fleet.kill(6);
    fleet.wait("the end of that lease", |fleet| {
        let listed = fleet.said(4, &["ls", "/node"]);
        assert!((1..=5).all(|node| listed.contains(&id(node))), "{listed}");
        (!listed.contains(&id(6))).then_some(())
    });
}
