//! Firewalls, NAT and routes that break diverted connections, and the end of an interception.

use std::io::{self, Read as _, Write as _};

use super::*;

const OUTSIDE: &str = "http://10.78.1.1/outside";

/// A web server, and a node that intercepts it for rack 2.
struct Site {
    on_router: Option<Process>,
    _web: Nginx,
    /// The node's machine.
    machine: Host,
    admin: AdminClient,
    racks: RoutedRacks,
}

impl Site {
    /// Without `switching`, the node is on the router.
    fn start(switching: Option<Switching>) -> Self {
        let mut racks = RoutedRacks::build(switching.unwrap_or(Switching::Bridge));
        let ((_web, _), sections) = (start_web(&racks), origins("10.78.2.0/24", true));
        let (on_router, machine) = if switching.is_some() {
            racks.start(1, "");
            racks.start(2, &sections);
            (None, racks.switch(2).clone())
        } else {
            (Some(start_on_router(&racks, &sections)), racks.router().clone())
        };
        wait_answers(racks.host(2, 1), true);
        Self { on_router, _web, admin: AdminClient::new(machine.clone(), ADMIN), machine, racks }
    }

    fn client(&self) -> &Host {
        self.racks.host(2, 1)
    }

    fn smartswitch(&self, arguments: &[&str]) -> Result<String, cluster_tests::RackError> {
        self.machine.exec(smartswitch_binary().unwrap().to_str().unwrap(), arguments)
    }

    /// Sends a request on a new connection, and waits for the response to begin.
    fn request(&self, head: &str) -> TcpStream {
        let mut stream = self.client().run(|| TcpStream::connect(WEB)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream.write_all(format!("{head}\r\nHost: 10.78.1.1\r\n\r\n").as_bytes()).unwrap();
        stream.peek(&mut [0]).unwrap();
        stream
    }
}

fn nft(host: &Host, line: &str) -> String {
    host.exec("nft", &[line]).unwrap()
}

fn add_chain(host: &Host, kind: &str, hook: &str, rule: &str) {
    let priority = if kind == "nat" { -100 } else { 0 };
    nft(
        host,
        &format!(
            "add table ip test; add chain ip test {hook} {{ type {kind} hook {hook} priority {priority}; }}; add rule ip test {hook} {rule}"
        ),
    );
}

fn input_firewall(switching: Option<Switching>, verdict: &str) {
    let site = Site::start(switching);
    add_chain(
        &site.machine,
        "filter",
        "input",
        &format!("ip saddr 10.78.2.1 tcp dport 80 counter {verdict}"),
    );
    wait_answers(site.client(), false);
    wait_state(&site.admin, WEB, "not_delivered");
    assert!(site.smartswitch(&["status"]).unwrap_err().to_string().contains("meta mark 83 accept"));
    wait::until("a passing health check", PATIENCE, || site.admin.get("/healthz").ok()).unwrap();
    wait_answers(site.racks.host(2, 2), true);

    // A trial that meets the firewall does not fail its client.
    let filtered = || nft(&site.machine, "list table ip test");
    let before = filtered();
    wait::until_true("a trial", hadoop::PATIENCE, || {
        curl(site.client(), &[OUTSIDE]) == "80 10.78.2.1" && filtered() != before
    })
    .unwrap();
    nft(&site.machine, "delete table ip test");
    wait::until_true("the next trial", hadoop::PATIENCE, || node_answers(site.client()) == Some(true))
        .unwrap();
    wait_state(&site.admin, WEB, "intercepted");
}

#[test]
fn long_a_router_passes_a_client_that_its_firewall_rejects() {
    input_firewall(None, "reject with icmp type admin-prohibited");
}

#[test]
fn long_a_bridge_passes_a_client_that_its_firewall_resets() {
    input_firewall(Some(Switching::Bridge), "reject with tcp reset");
}

#[test]
fn long_the_packet_path_passes_a_client_that_its_firewall_drops() {
    input_firewall(Some(DPDK), "drop");
}

fn lost_replies(switching: Option<Switching>) {
    let site = Site::start(switching);
    let server = site.racks.host(1, 1);
    add_chain(server, "filter", "output", "ip daddr 10.78.2.1 tcp dport < 32768 drop");
    let is_served = || site.client().exec("curl", &["--noproxy", "*", "-sf", "-m", "1", OUTSIDE]).is_ok();
    wait::until_true("a direct answer", PATIENCE, is_served).unwrap();
    wait_state(&site.admin, WEB, "no_return_path");
    nft(server, "delete table ip test");
    wait_answers(site.client(), true);
    assert_eq!(curl(site.client(), &[OUTSIDE]), "80 10.78.2.1");
}

#[test]
fn long_the_packet_path_passes_a_client_whose_replies_do_not_return() {
    lost_replies(Some(DPDK));
}

#[test]
fn long_linux_passes_a_client_whose_replies_do_not_return() {
    [None, Some(Switching::Bridge)].into_iter().for_each(lost_replies);
}

#[test]
fn a_router_works_beside_nat_and_restores_its_routing_rules() {
    let mut site = Site::start(None);
    ip(&site.machine, "rule delete priority 83");
    wait::until_true("the rule", PATIENCE, || site.machine.exec("ip", &["rule"]).unwrap().contains("83:"))
        .unwrap();
    add_chain(&site.machine, "nat", "postrouting", "ip saddr 10.78.2.0/24 masquerade");
    assert_eq!(curl(site.client(), &[OUTSIDE]), "80 10.78.1.253");

    for hook in ["prerouting", "output"] {
        add_chain(&site.machine, "nat", hook, "ip daddr 10.78.1.1 tcp dport 80 dnat to 10.78.1.1:8080");
    }
    site.on_router = None;
    site.on_router = Some(start_on_router(&site.racks, &origins("10.78.2.0/24", true)));
    wait_state(&site.admin, WEB, "translated");
    assert_eq!(curl(site.client(), &[OUTSIDE]), "8080 10.78.1.253");
}

/// The client's requests take another way, and only the replies pass the node.
#[test]
fn a_standby_router_forwards_replies_to_low_ports() {
    let site = Site::start(None);
    let (client, server) = (site.client(), site.racks.host(1, 1));
    ip(client, &format!("link add side up type veth peer name side netns {}", server.namespace));
    ip(server, "link set side up");
    ip(server, "address add 10.78.5.1/32 dev side");
    ip(client, "route add 10.78.1.1 dev side src 10.78.2.1");
    [client, server].into_iter().for_each(|host| set_ipv4(host, "conf/all/rp_filter", "2"));
    assert_eq!(curl(client, &["--local-port", "2000", OUTSIDE]), "80 10.78.2.1");
}

#[test]
fn a_forward_chain_that_filters_ends_the_interception_until_an_input_rule_names_the_mark() {
    let site = Site::start(None);
    let warns = || {
        site.smartswitch(&["check", site.racks.path("router.toml").to_str().unwrap()])
            .unwrap()
            .contains("`ip test denied`")
    };
    nft(
        &site.machine,
        "add table ip test; add chain ip test denied; add rule ip test denied ip saddr 10.78.2.2 drop",
    );
    add_chain(&site.machine, "filter", "forward", "counter");
    assert!(!warns());
    add_chain(&site.machine, "filter", "forward", "tcp dport vmap { 80 : jump denied }");
    assert!(warns());

    let denied = site.racks.host(2, 2);
    wait_state(&site.admin, WEB, "firewall");
    wait_answers(site.client(), false);
    assert_eq!(node_answers(denied), None);
    assert!(site.smartswitch(&["status"]).unwrap_err().to_string().contains("`ip test denied`"));
    wait::until("a passing health check", PATIENCE, || site.admin.get("/healthz").ok()).unwrap();

    add_chain(&site.machine, "filter", "input", "meta mark 83 jump denied");
    assert!(!warns());
    wait_answers(site.client(), true);
    assert_eq!(node_answers(denied), None);
}

#[test]
fn long_the_packet_path_heeds_a_forward_chain_only_while_the_host_forwards() {
    let site = Site::start(Some(DPDK));
    add_chain(&site.machine, "filter", "forward", "drop");
    set_ipv4(&site.machine, "ip_forward", "1");
    wait_state(&site.admin, WEB, "firewall");

    set_ipv4(&site.machine, "ip_forward", "0");
    wait_state(&site.admin, WEB, "intercepted");
    wait_answers(site.client(), true);

    set_ipv4(&site.machine, "conf/lo/forwarding", "1");
    wait_state(&site.admin, WEB, "firewall");
}

#[test]
fn long_the_end_of_an_interception_resets_downloads_and_an_orderly_close_does_not() {
    for signal in [Signal::SIGTERM, Signal::SIGKILL, Signal::SIGHUP] {
        let mut site = Site::start(None);
        add_chain(&site.machine, "filter", "input", "meta mark 83 accept");
        // Without this, the server's reset might end the connections.
        add_chain(&site.machine, "filter", "forward", "ip daddr 10.78.1.1 drop");
        let mut whole = Vec::new();
        site.request("GET /files/a HTTP/1.0").read_to_end(&mut whole).unwrap();
        assert!(whole.len() > FILE_BYTES);

        let downloads = ["Accept: */*", UPGRADE]
            .map(|header| site.request(&format!("GET /files/a HTTP/1.1\r\n{header}")));
        std::fs::write(site.racks.path("router.toml"), origins("10.78.2.0/24", false)).unwrap();
        site.on_router.as_mut().unwrap().signal(signal);
        wait::until_true("the end of the rules", PATIENCE, || {
            !nft(&site.machine, "list tables").contains("smartswitch")
        })
        .unwrap();
        for mut download in downloads {
            assert_eq!(
                io::copy(&mut download, &mut io::sink()).unwrap_err().kind(),
                ErrorKind::ConnectionReset,
                "{signal}"
            );
        }
    }
}

#[test]
fn a_request_of_a_peer_is_relayed_from_any_address() {
    let site = Site::start(Some(Switching::Bridge));
    assert_eq!(
        curl(site.client(), &["-H", "Via: 1.1 smartswitch", "http://10.78.1.1/files/who"]),
        "80 10.78.2.1"
    );
}
