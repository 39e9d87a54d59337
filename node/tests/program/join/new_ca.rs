//! Runs the commands of `docs/certificates.md#replace-the-ca` as they are written.

use std::fs;
use std::process::Command;

use fabric_quic::pki::facts;

use super::{Machine, wait_registered, with_own_pki};
use crate::support::{Node, SMARTSWITCH, said};

const GUIDE: &str = include_str!("../../../../docs/certificates.md");

/// A host is a machine's folder. Commands get the options that are the defaults on a real machine.
const SHELL: &str = r#"
ssh() { (cd "$1" && eval "$2"); }
smartswitch() {
  case $1 in
    pki) "$BINARY" "$@" ;;
    join) "$BINARY" "$@" --config etc/node.toml ;;
    *) "$BINARY" "$@" --admin "$(cat admin)" ;;
  esac
}
"#;

/// Runs a section of the guide. Checks that the nodes then have only the new CA, and reach the directory.
fn follow(heading: &str, variables: &[(&str, String)], machines: &[Machine], nodes: &[Node]) {
    for (machine, node) in machines.iter().zip(nodes) {
        wait_registered(node, machine);
        fs::write(machine.home.join("admin"), node.admin.to_string()).unwrap();
    }
    let section = GUIDE.split("\n### ").find(|section| section.starts_with(heading)).unwrap();
    let script: String = section.split("```").filter_map(|block| block.strip_prefix("sh\n")).collect();
    let (desk, mut shell) = (Machine::new(), Command::new("sh"));
    shell.args(["-euc", &format!("{SHELL}{script}")]).current_dir(&desk.home);
    said(shell.envs(variables.to_vec()).envs([("BINARY", SMARTSWITCH), ("PKI", "data/pki")]), 0);

    let new = facts(&desk.home.join("new-ca/ca.crt")).unwrap();
    for (machine, node) in machines.iter().zip(nodes) {
        assert_eq!(facts(&machine.pki("ca.crt")).unwrap(), new);
        assert_eq!(machine.certificate().issuer, new[0].subject);
        wait_registered(node, machine);
    }
}

#[test]
fn the_guide_replaces_the_ca_of_joined_nodes() {
    let machines = [(); 2].map(|()| Machine::new());
    let token = machines[0].init();
    let issuer = machines[0].start();
    machines[1].join(&token);
    let nodes = [issuer, machines[1].start()];
    let [first, other] = machines.each_ref().map(|machine| machine.home.display().to_string());
    follow("After `init`", &[("FIRST", first), ("OTHERS", other)], &machines, &nodes);
    Machine::new().refuses(&["join", &token], "does not have the expected CA");
}

#[test]
fn the_guide_replaces_an_own_ca() {
    let machines = with_own_pki::<2>();
    let nodes = machines.each_ref().map(Machine::start);
    let hosts = format!("1={} 2={}", machines[0].home.display(), machines[1].home.display());
    follow("With your own PKI", &[("NODES", hosts)], &machines, &nodes);
}
