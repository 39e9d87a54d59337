//! `smartswitch token revoke --node`.

use std::fs;

use super::{Machine, json, wait_registered, wait_status, wait_until, with_own_pki};
use crate::support::{Node, assert_has};

const REVOKED: &str = "this node was revoked";

/// Returns the ids of the first shard's members that have one of the `roles`.
fn members(node: &Node, roles: &[&str]) -> Vec<String> {
    let overview: serde_json::Value = serde_json::from_str(&node.http("/api/directory").1).unwrap();
    let all = overview["shards"][0]["members"].as_array().into_iter().flatten();
    let chosen = all.filter(|member| roles.iter().any(|role| member["role"] == *role));
    chosen.map(|member| member["node"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn the_leader_and_only_voter_of_a_fleet_without_an_issuer_is_revoked() {
    let machines = with_own_pki::<2>();
    let [first, second] = machines.each_ref().map(Machine::start);
    wait_until("both nodes", || second.http("/api/fleet").1.matches("\"healthy\"").count() >= 2);
    assert_has(&second.run("token revoke --node 2", 1), &["does not revoke itself"]);
    assert_has(&second.run("token revoke --node 7", 1), &["--force"]);

    assert_has(&second.run("token revoke --node 1", 0), &["locked out by 1 of 1 nodes"]);
    wait_status(&first, REVOKED);
    assert_eq!(members(&second, &["leader", "voter"]), [machines[1].id()]);
    second.run("token revoke --node 7 --force", 0);
}

#[test]
fn long_a_revocation_waits_for_the_quorum_and_holds_without_a_directory() {
    let machines = [(); 4].map(|()| Machine::new());
    let [first, second, third, stolen] = &machines;
    let token = first.init();
    first.edit("[directory]", "[directory]\nreplicas = 1\nrebalance = false");
    let voter = first.start();
    let [asked, absent, thief] =
        [second, third, stolen].map(|machine| (machine.join(&token), machine.start()).1);
    wait_registered(&asked, stolen);
    wait_until("the peers", || {
        let peers = fs::read_to_string(third.pki("peers.json")).unwrap();
        [second, stolen].iter().all(|machine| peers.contains(&machine.id()))
    });
    drop((voter, absent));

    let revoke = format!("token revoke --force --node {}", stolen.id());
    assert_has(&asked.run(&revoke, 0), &["warning", "is not locked out yet"]);
    let revoke = format!("{revoke} --strict");
    assert_has(&asked.run(&revoke, 1), &["is not locked out yet"]);
    wait_status(&asked, "is pending");
    drop(asked);
    let (voter, asked) = (first.start(), second.start());
    wait_status(&thief, REVOKED);
    wait_until("the issuer's list", || json(&voter, "token list").to_string().contains("revoked"));
    wait_until("the end of its lease", || {
        voter
            .http("/api/fleet")
            .1
            .contains(&format!(": run `smartswitch directory remove-node {}`", stolen.id()))
    });
    assert_has(&voter.run(&format!("status --all --find {}", stolen.id()), 1), &["it was revoked"]);
    stolen.refuses(&["join", &token], "was revoked");
    assert_has(
        &voter.run(&revoke, 0),
        &[&format!("{} does not answer", third.id()), "can still add new nodes"],
    );

    // One node has the revocation on its disk, and the other one can only get it from that peer.
    drop((voter, asked, thief));
    _ = fs::remove_file(stolen.home.join("data/records"));
    let (_asked, _absent) = (second.start(), third.start());
    for peer in [second, third] {
        let only_peer = serde_json::json!({ peer.id(): format!("{}:6364", peer.address) });
        fs::write(stolen.pki("peers.json"), only_peer.to_string()).unwrap();
        wait_status(&stolen.start(), &format!("{REVOKED}, according to node {}", peer.id()));
    }
}
