//! DNS names and NAT addresses, and an issuer that moves.

use std::fs;

use cluster_tests::loopback::free_address;

use super::{Machine, token_in, wait_registered, wait_status};
use crate::support::{assert_has, said};

#[test]
fn a_node_behind_nat_listens_at_all_its_addresses() {
    let mut machine = Machine::new();
    machine.address = [192, 0, 2, 77].into();
    let output = said(&mut machine.command(&["init"]), 0);
    assert_has(&output, &["no interface here has 192.0.2.77"]);
    assert_eq!(token_in(&output).parse::<node_join::Token>().unwrap().server, machine.join_address().into());
    let config = fs::read_to_string(machine.config()).unwrap();
    assert_has(&config, &["listen = \"0.0.0.0:6364\"\naddress = \"192.0.2.77:6364\"", "\"0.0.0.0:6365\""]);
}

#[test]
fn nodes_join_by_a_name_and_register_socket_addresses() {
    let (first, second) = (Machine::new(), Machine::new());
    said(&mut first.command_at("localhost", &["init"]), 0);
    let fabric = free_address().unwrap();
    first.edit(":6364", &format!(":{}", fabric.port()));
    [":6365", ":9311", ":9340"].iter().for_each(|port| first.edit(port, ":0"));
    let issuer = first.start();
    wait_registered(&issuer, &first);
    second.join(&token_in(&issuer.run("token create", 0)));
    assert_has(
        &fs::read_to_string(second.config()).unwrap(),
        &["address = \"localhost:", "server = \"localhost:"],
    );
    let member = second.start();
    wait_registered(&member, &second);
    assert_has(&member.run("directory ls /node", 0), &[&format!("127.0.0.1:{}", fabric.port())]);
}

#[test]
fn nodes_renew_at_an_issuer_that_has_moved() {
    let (first, second) = (Machine::new(), Machine::new());
    let token = first.init();
    let issuer = first.start();
    second.join(&token);
    drop(issuer);
    first.edit(":6365", ":6366");
    let (_issuer, member) = (first.start(), second.start());
    wait_status(&member, &format!("is renewed at {}:6366", first.address));
    drop(member);
    second.sign_in_the_future(&first);
    let _member = second.start();
    second.wait_for_valid_certificate();
}
