//! Any node can be opened from the page of any other.

use cluster_tests::browser::{Browser, ENTER, TAB};
use nix::sys::signal::Signal;

use super::check_layout;
use super::racks::Racks;
use crate::support::{agent, ask, assert_has, wait_true};

const KEY: &str = "<b>secret</b>";

#[test]
fn another_node_opens_by_mouse_by_keyboard_and_by_its_link() {
    let mut racks = Racks::start();
    let browser = Browser::start();
    let read_key = |racks: &Racks| ask(racks.nodes[1].pool("sessions"), &format!("get {KEY}\r\n").repeat(20));
    browser.open(&format!("http://{}/", racks.nodes[0].admin));
    browser.wait_for_text("#nodes", &["tor-2"]);
    browser.click("#node-0000000000000002 a");
    browser.wait_for_text("header", &["tor-2", "seen through tor-1"]);
    wait_true("the hot key", || {
        read_key(&racks);
        browser.evaluate(&format!("document.querySelector('.key')?.innerText === '{KEY}'")) == true
    });
    browser.wait_for_text("main", &["Pool sessions", "What this node serves", "origins: models, slow"]);
    assert_eq!(browser.evaluate("/MAC|Name directory/.test(document.body.innerText)"), false);
    check_layout(&browser, "other-node");

    // A client behind a proxy may only monitor.
    let status_as_monitor = |id: &str| {
        let url = format!("http://{}/api/status?node={id}", racks.nodes[0].admin);
        let mut response = agent().get(url).header("via", "proxy").call().unwrap();
        (response.status().as_u16(), response.body_mut().read_to_string().unwrap())
    };
    wait_true("the digest of the key", || {
        read_key(&racks);
        let (_, status) = status_as_monitor("2");
        assert!(status.contains("tor-2") && !status.contains("secret"), "{status}");
        status.contains("\"key\":\"#")
    });
    assert_eq!(["9", "0", "x", ""].map(|id| status_as_monitor(id).0), [404; 4]);

    // The node's own view shows that it disagrees with the others.
    let text = std::fs::read_to_string(racks.file(1)).unwrap();
    let server = format!(", {{ name = '{}' }}", racks.servers[1].address());
    std::fs::write(racks.file(1), text.replace(&server, "")).unwrap();
    racks.nodes[1].run("reload", 0);
    browser.reload();
    browser.wait_for_text("#problems", &["degraded", "pool sessions differs from that of tor-1, tor-3"]);
    browser.press("/unhealthy");
    browser.reload();
    browser.wait_for_text("#nodes", &["tor-2 degraded"]);
    assert_eq!(browser.count("#nodes tbody tr"), 1);
    assert_has(&racks.nodes[0].run("status --all --find unhealthy", 1), &["tor-2"]);

    browser.press(&["/tor-3", TAB, ENTER].concat());
    browser.wait_for_text("header", &["tor-3", "seen through tor-1"]);
    browser.wait_for_text("main", &["Pool sessions"]);
    assert_eq!(browser.errors(), [""; 0]);

    racks.nodes[2].stop(Signal::SIGKILL);
    browser.wait_for_text("#silence", &["No answer from tor-3 since "]);
    browser.wait_for_text("#problems", &["its address is 127.0.0.1:"]);
    racks.restart_node(2);
    browser.wait_for_text("#state", &["live"]);
}
