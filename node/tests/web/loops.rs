//! `check` and `status` name an origin whose `url` leads back to a node.

use cluster_tests::loopback::free_address;

use crate::client::get;
use crate::nodes::Nodes;
use crate::support::{assert_has, smartswitch, wait_true};

const REMEDY: &str = "in `url`";

fn section(server_port: u16, listen: &str) -> String {
    format!(
        "[[origin]]\nname = 's3'\nkind = 's3'\nurl = 'http://localhost:{server_port}'\nlisten = '{listen}'\nproxy = 'none'"
    )
}

#[test]
fn a_node_that_resolves_its_origin_to_itself_says_so_before_any_request() {
    let [port, other_port] = [(); 2].map(|()| free_address().unwrap().port());
    let listen = format!("0.0.0.0:{port}");
    let nodes = Nodes::start_each([&section(port, &listen), ""]);
    let file = nodes.shell.home.join("0.toml");
    let file = file.to_str().unwrap();
    let problem = "the `url` of origin s3 leads back to this node";
    assert_has(&smartswitch(&["check", file], 0), &[problem, REMEDY]);
    assert!(!smartswitch(&["check", "--text-only", file], 0).contains(problem));
    let has_fault = || nodes[0].status().to_string().contains(problem);
    wait_true("the fault", has_fault);
    assert_has(&nodes[0].run("status", 1), &[problem, REMEDY]);

    nodes.configure(0, &section(other_port, &listen));
    assert!(!smartswitch(&["check", file], 0).contains(problem));
    nodes[0].run("reload", 0);
    wait_true("the end of the fault", || !has_fault());
}

#[test]
fn both_nodes_of_a_loop_name_the_remedy_after_a_508() {
    let [first, second] = [(); 2].map(|()| free_address().unwrap());
    let nodes = Nodes::start_each([
        &section(second.port(), &first.to_string()),
        &section(first.port(), &second.to_string()),
    ]);
    assert_eq!(get(&format!("http://{first}/lake/a"), &[]).status, 508);
    for node in 0..2 {
        assert_has(&nodes[node].run("status", 0), &["get 508", REMEDY]);
    }
}
