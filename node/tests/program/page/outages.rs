//! An origin, a pool's server and a node stop and return, while the page is open.

use std::io::Write as _;
use std::net::TcpListener;

use cluster_tests::browser::Browser;
use cluster_tests::loopback::Service;
use nix::sys::signal::Signal;

use super::check_layout;
use super::racks::{Racks, fleet_of};
use crate::support::{Node, ask, assert_has, connect, wait_true, write_config};

const NO_OUTAGE: &str = "!document.querySelector('#outages .card')";

#[test]
fn an_origin_and_a_server_that_fail_are_listed_once_until_they_return() {
    let mut racks = Racks::start();
    let browser = Browser::start();
    browser.open(&format!("http://{}/", racks.nodes[2].admin));
    let pool = racks.nodes[0].pool("sessions");
    (0..3).for_each(|node| racks.get(node, "/models/small.bin"));
    ask(pool, &"get key\r\n".repeat(20));
    browser.wait_for_row(
        "#upstreams",
        "origin models",
        &[("Requests", "3"), ("Failed", "0"), ("Hit ratio", "66.7 %")],
    );
    browser.wait_for_row("#upstreams", "pool sessions", &[("Requests", "20"), ("Failed", "0")]);
    browser.wait(NO_OUTAGE);

    racks.stop_origin();
    racks.servers.iter_mut().for_each(Service::kill);
    (0..12).for_each(|request| racks.get(request % 2, "/models/small.bin"));
    ask(pool, &"get key\r\n".repeat(100));
    browser.wait_for_row("#outages", "origin models", &[("Requests", "15"), ("Failed", "12")]);
    browser.wait_for_row("#outages", "pool sessions", &[("Requests", "120"), ("Failed", "100")]);
    let [first, second] = racks.servers.each_ref().map(|server| server.address().to_string());
    browser.wait_for_text(
        "#outages",
        &["got 502", "check that origin", "At 2 of 3 nodes: tor-1 tor-2", &first, &second, "start them"],
    );
    browser.wait_for_text("#fleet-tiles", &["3 of 3", "112 in all"]);
    assert_eq!(browser.count("#outages .failing"), 2);
    let text = racks.nodes[2].run("status --all", 0);
    assert_has(&text, &["nodes: healthy (3)", "at 2 of 3 nodes: tor-1, tor-2", &first]);
    assert_eq!(text.matches("origin models keep failing").count(), 1, "{text}");
    assert_has(&racks.nodes[2].run("status --all --find SESS", 0), &["OUTAGE: pool sessions"]);
    check_layout(&browser, "three-failing");

    racks.start_origin();
    racks.servers.iter_mut().for_each(|server| server.restart().unwrap());
    wait_true("the recovery", || {
        (0..2).for_each(|node| racks.get(node, "/models/small.bin"));
        browser.evaluate(NO_OUTAGE) == true
    });
    browser.wait_for_row("#upstreams", "origin models", &[("Failed", "12")]);
    assert!(!racks.nodes[0].run("status", 0).contains("keep failing"));
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
fn an_origin_that_hangs_is_named_while_its_client_still_waits() {
    let origin = TcpListener::bind("127.0.0.1:0").unwrap();
    let text = format!(
        "admin.listen = '127.0.0.1:0'\ncontent.listen = '127.0.0.1:0'\norigin = [{{ name = 'web', url = 'http://{}' }}]",
        origin.local_addr().unwrap()
    );
    let node = Node::start_file(&write_config("page-hang", &text));
    let mut client = connect(node.address("files http://"));
    client.write_all(b"GET /web/file HTTP/1.1\r\nhost: node\r\n\r\n").unwrap();
    fleet_of(&node, |fleet| fleet["upstreams"][0]["problem"].is_string());
    assert_has(&node.run("status --all", 0), &["OUTAGE: origin web hangs", "nodes: healthy (1)"]);
}

#[test]
fn the_figures_of_a_stopped_node_do_not_look_live() {
    let mut racks = Racks::start();
    let browser = Browser::start();
    browser.open(&format!("http://{}/", racks.nodes[2].admin));
    let segments = "document.querySelector('.curve.files')?.getAttribute('d').split('M').length - 1";
    let read_until = |racks: &Racks, condition: &str| {
        wait_true(condition, || {
            racks.get(0, "/models/missing");
            browser.evaluate(condition) == true
        });
    };
    read_until(&racks, &format!("{segments} > 0"));
    let before = browser.evaluate(segments);

    racks.nodes[2].stop(Signal::SIGKILL);
    browser.wait_for_text("#silence", &["No answer from tor-3 since ", " ago"]);
    browser.wait_for_text("main", &["Healthy nodes unknown", "Requests –", "tor-1 was healthy"]);
    browser.wait(r"!/3 of 3|\d \/s/.test(document.body.innerText)");
    let first_text = browser.evaluate("document.getElementById('silence').innerText");
    browser.wait(&format!("document.getElementById('silence').innerText !== {first_text}"));
    check_layout(&browser, "three-silent");
    browser.resize(1280, 400);
    browser.evaluate("scrollTo(0, 9999)");
    assert_eq!(browser.evaluate("document.getElementById('silence').getBoundingClientRect().top"), 0);

    racks.restart_node(2);
    browser.wait_for_text("#state", &["live"]);
    browser.wait_for_text("main", &["3 of 3"]);
    read_until(&racks, &format!("{segments} > {before}"));
}
