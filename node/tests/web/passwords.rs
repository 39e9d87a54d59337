//! Among several origins, a client's password reaches only one that has asked for a login.

use cluster_tests::loopback::free_address;
use cluster_tests::nginx::Nginx;

use crate::client::{Headers, Shell, get, send};
use crate::nodes::{Nodes, listener};
use crate::origin::{Origin, Reply};
use crate::{MIB, random};

/// The `Authorization` for `alice:secret`.
const LOGIN: &str = "Basic YWxpY2U6c2VjcmV0";
const ALICE: Headers = &[("authorization", LOGIN)];

/// Starts an origin that answers strangers with `status`. Alice gets the body of her request, or else a page.
fn private(status: u16) -> Origin {
    Origin::start(move |request| match request.header("authorization") {
        LOGIN if request.body.is_empty() => Reply::new(200, "page"),
        LOGIN => Reply::new(201, request.body.clone()),
        _ => Reply::new(status, ""),
    })
}

/// Returns whether each request that an origin has got had a login.
fn logins(origin: &Origin) -> Vec<bool> {
    origin.requests().iter().map(|request| !request.header("authorization").is_empty()).collect()
}

#[test]
fn an_origin_gets_the_password_after_its_401_and_after_no_other_status() {
    for node in 0..2 {
        let private = private(401);
        let public = Origin::start(|request| Reply::new(request.target[1..].parse().unwrap(), ""));
        let sections = private.section("private", "") + &public.section("public", "");
        let nodes = Nodes::start_each([&sections, ""]);
        for _ in 0..2 {
            get(&nodes.url(node, "private/a"), ALICE).assert(200, b"page");
            for status in [200, 403, 404] {
                let url = nodes.url(node, &format!("public/{status}"));
                assert_eq!(
                    [get(&url, ALICE).status, send("POST", &url, ALICE, b"query").status],
                    [status; 2]
                );
            }
        }
        assert_eq!(logins(&private).iter().filter(|has_login| !**has_login).count(), 1);
        assert!(!logins(&public).contains(&true));
    }
}

#[test]
fn the_origins_of_other_nodes_count() {
    let [private, public] = [401, 404].map(private);
    let nodes = Nodes::start_each([&public.section("public", ""), &private.section("private", "")]);
    let refusal = get(&nodes.url(0, "public/a"), ALICE);
    assert_eq!(refusal.status, 404);
    assert!(refusal.header("x-smartswitch-password").contains("credentials = \"all\""));
    get(&nodes.url(0, "private/a"), ALICE).assert(200, b"page");
    assert_eq!(logins(&public), [false]);
}

#[test]
fn a_password_that_can_only_be_meant_for_the_origin_is_sent_at_once() {
    let [hiding, other] = [404, 404].map(private);
    let nodes = Nodes::start_each([&hiding.section("hiding", ""), ""]);
    (0..2).for_each(|node| get(&nodes.url(node, "hiding/a"), ALICE).assert(200, b"page"));

    nodes.configure(0, &(hiding.section("hiding", "credentials = 'all'") + &other.section("other", "")));
    nodes[0].run("reload", 0);
    (0..2).for_each(|node| get(&nodes.url(node, "hiding/a"), ALICE).assert(200, b"page"));
    assert_eq!(get(&nodes.url(0, "other/a"), ALICE).status, 404);
    let curl = format!("curl -fsS -u alice:secret --noproxy '' --proxy {}", listener(&nodes[0], "files"));
    assert_eq!(nodes.shell.run(&format!("{curl} http://{}/a", other.address)), "page");
}

#[test]
fn the_first_request_may_be_an_upload() {
    let origins = [401, 401].map(private);
    let nodes = Nodes::start_each([&(origins[0].section("0", "") + &origins[1].section("1", "")), ""]);
    let body = random(1, 2 * MIB);
    for (node, origin) in origins.iter().enumerate() {
        send("POST", &nodes.url(node, &format!("{node}/a")), ALICE, body).assert(201, body);
        assert_eq!(logins(origin), [false, true]);
    }
}

#[test]
fn the_first_request_may_be_an_upload_that_is_too_long_for_memory() {
    let shell = Shell::new();
    shell.write("users", "alice:{PLAIN}secret\n");
    shell.run("mkdir -m 777 files");
    let address = free_address().unwrap();
    let server = format!(
        "root '{0}/files'; client_body_temp_path '{0}/files'; client_max_body_size 0; dav_methods PUT;
         auth_basic a; auth_basic_user_file ../users;",
        shell.home.display()
    );
    let _nginx = Nginx::start(&shell.home, address.into(), "", &server).unwrap();
    let origin = Origin::before(address);
    let nodes = Nodes::start_each([&(origin.section("0", "") + &origin.section("1", "")), ""]);
    let body = random(1, 9 * MIB);
    for node in 0..2 {
        assert_eq!(send("PUT", &nodes.url(node, &format!("{node}/{node}")), ALICE, body).status, 201);
        assert!(std::fs::read(shell.home.join(format!("files/{node}"))).unwrap() == body);
    }
}
