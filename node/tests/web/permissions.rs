//! A reader without permission gets nothing, whoever has read before.

use cluster_tests::loopback::free_address;
use cluster_tests::nginx::Nginx;

use crate::client::{Headers, Received, Shell, begin, get};
use crate::nodes::{Nodes, STALE};
use crate::origin::{Flag, Origin, Reply};
use crate::support::wait;
use crate::{MIB, assert_comes_once, random};

const ALICE: Headers = &[("authorization", "Basic YWxpY2U6c2VjcmV0")];
const WRONG: Headers = &[("authorization", "Basic YWxpY2U6d3Jvbmc=")];

fn read_private_files_of_nginx(second_has_origin: bool) {
    let (shell, address, file) = (Shell::new(), free_address().unwrap(), random(1, 3 * MIB + 7));
    shell.write("login.html", "who are you?");
    shell.write("users", "alice:{PLAIN}secret\n");
    let server = format!(
        "root {:?}; auth_basic_user_file ../users; location = /refusal {{ auth_basic a; }}
         location = /page {{ auth_basic a; error_page 401 = /login.html; }}
         location = /redirect {{ auth_basic a; error_page 401 http://$http_host/login.html; }}",
        shell.home
    );
    let _nginx = Nginx::start(&shell.home, address.into(), "", &server).unwrap();
    let origin = Origin::before(address);
    let section = origin.section("web", STALE);
    let nodes = Nodes::start_each([&section, if second_has_origin { &section } else { "" }]);
    let read = |node, path, user| get(&nodes.url(node, &format!("web/{path}")), user);
    for path in ["refusal", "page", "redirect"] {
        shell.write(path, file);
        assert_comes_once(file.len(), || origin.sent(), |node| read(node, path, ALICE).assert(200, file));
    }
    let strangers = [(1, WRONG), (1, &[]), (0, WRONG), (0, &[])];
    for (node, user) in strangers {
        // The 304 is about the login page.
        read(node, "page", &[("if-none-match", "*")]).assert(304, b"");
        read(node, "page", user).assert(200, b"who are you?");
        read(node, "page", ALICE).assert(200, file);
        let [refusal, redirect] = ["refusal", "redirect"].map(|path| read(node, path, user));
        assert_eq!((refusal.status, refusal.header("www-authenticate")), (401, "Basic realm=\"a\""));
        assert_eq!(
            (redirect.status, redirect.header("location")),
            (302, &*nodes.url(node, "web/login.html"))
        );
    }
    origin.leave();
    for (node, user) in strangers {
        assert_eq!(["refusal", "redirect"].map(|path| read(node, path, user).status), [502; 2]);
        assert!(read(node, "page", user).body.len() < 1000);
    }
}

#[test]
fn a_refusal_a_login_page_and_a_redirect_open_no_copy() {
    read_private_files_of_nginx(true);
}

#[test]
fn a_node_without_the_origin_keeps_the_same_rules() {
    read_private_files_of_nginx(false);
}

/// nginx gives both files the same `ETag`, because they have the same time and length.
#[test]
fn users_with_files_of_their_own_at_one_url_get_their_own() {
    let (shell, address) = (Shell::new(), free_address().unwrap());
    shell.write("users", "alice:{PLAIN}secret\nbob:{PLAIN}secret\n");
    let sizes = [("small", 5), ("large", 2 * MIB), ("private", 2 * MIB)];
    for (name, length) in sizes {
        shell.write(&format!("alice/{name}"), random(1, length));
        shell.write(&format!("bob/{name}"), random(2, length));
    }
    shell.run("touch -r users alice/* bob/*");
    let server = format!(
        "root '{}/$remote_user'; auth_basic a; auth_basic_user_file ../users;
         location = /private {{ add_header cache-control private; }}",
        shell.home.display()
    );
    let _nginx = Nginx::start(&shell.home, address.into(), "", &server).unwrap();
    let origin = Origin::before(address);
    let nodes = Nodes::start(&origin.section("web", ""));
    for (name, length) in sizes {
        for url in [0, 1, 0].map(|node| nodes.url(node, &format!("web/{name}"))) {
            get(&url, ALICE).assert(200, random(1, length));
            get(&url, &[("authorization", "Basic Ym9iOnNlY3JldA==")]).assert(200, random(2, length));
        }
    }
}

/// Starts an origin that wants the token `good` in a header or in the query, until `revoked` is set.
fn guarded(file: &'static [u8], revoked: Flag) -> Origin {
    Origin::start(move |request| {
        let mut places =
            ["authorization", "cookie", "x-api-key"].map(|name| request.header(name)).into_iter();
        let has_token = request.target.ends_with("good") || places.any(|place| place.ends_with("good"));
        if has_token && !revoked.is_set() { request.file("1", file) } else { Reply::new(403, "no") }
    })
}

#[test]
fn a_revoked_token_opens_nothing_wherever_it_stands() {
    let (file, revoked) = (random(1, 2 * MIB), Flag::new());
    let origin = guarded(file, revoked);
    let nodes = Nodes::start(&origin.section("web", ""));
    let readers: [(&str, Headers); 5] = [
        ("web/a", &[("authorization", "Bearer good")]),
        ("web/b", &[("cookie", "login=good")]),
        ("web/c", &[("x-api-key", "good")]),
        ("web/d?X-Amz-Signature=good", &[]),
        ("web/e?token=good", &[]),
    ];
    for (path, headers) in readers {
        assert_comes_once(
            file.len(),
            || origin.sent(),
            |node| get(&nodes.url(node, path), headers).assert(200, file),
        );
    }
    let assert_all = |status| {
        for (node, (path, headers)) in (0..2).flat_map(|node| readers.map(|reader| (node, reader))) {
            let url = nodes.url(node, path);
            assert_eq!(get(&url, headers).status, status, "{path} at node {node}");
            assert_eq!(
                get(url.split('?').next().unwrap(), &[]).status,
                status,
                "{path} at node {node}, no token"
            );
        }
    };
    revoked.set();
    assert_all(403);
    origin.leave();
    assert_all(502);
}

#[test]
fn a_stranger_cannot_join_a_running_transfer() {
    let (file, release) = (random(1, 4 * MIB), Flag::new());
    let origin = Origin::start(move |request| match request.header("authorization") {
        "" => Reply::new(401, "no"),
        _ => request.file("1", file).hold(2 * MIB, release),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let running = begin("GET", &nodes.url(0, "web/a"), ALICE, b"").unwrap();
    (0..2).for_each(|node| get(&nodes.url(node, "web/a"), &[]).assert(401, b"no"));
    release.set();
    Received::read(running).assert(200, file);
}

#[test]
fn a_file_that_became_private_stays_so_while_the_origin_is_away() {
    let (file, private) = (random(1, 2 * MIB), Flag::new());
    let origin = Origin::start(
        move |request| if private.is_set() { Reply::new(401, "") } else { request.file("1", file) },
    );
    let nodes = Nodes::start(&origin.section("web", STALE));
    let statuses = || [0, 1].map(|node| get(&nodes.url(node, "web/a"), &[]).status);
    assert_eq!(statuses(), [200; 2]);
    private.set();
    assert_eq!(statuses(), [401; 2]);
    origin.leave();
    assert_eq!(statuses(), [502; 2]);
}

#[test]
fn a_remembered_permission_holds_for_the_same_request_and_ends() {
    let (file, revoked) = (random(1, 4096), Flag::new());
    let origin = guarded(file, revoked);
    let nodes = Nodes::start(&origin.section("web", "remember_s = 3"));
    let read = |token| {
        let in_header = get(&nodes.url(0, "web/a"), &[("x-api-key", token)]);
        [in_header.status, get(&nodes.url(0, &format!("web/b?X-Amz-Signature={token}")), &[]).status]
    };
    (0..20).for_each(|_| assert_eq!(read("good"), [200; 2]));
    assert!(origin.requests().len() < 10, "{} requests", origin.requests().len());
    assert_eq!(read("wrong"), [403; 2]);
    revoked.set();
    wait("the end of the permission", || (read("good") == [403; 2]).then_some(()));
}

#[test]
fn the_permission_for_a_folder_ends_with_its_connection_a_refusal_a_purge_or_a_reload() {
    let origin = Origin::start(|request| {
        let is_allowed = request.header("authorization").ends_with("Signature=right");
        if is_allowed { request.file("1", b"file") } else { Reply::new(403, "") }
    });
    let keys = "honor_max_age = true\nremember_s = 60\nimmutable_paths = ['/sets/*']\npermission_folders = ['/sets/*/']";
    let nodes = Nodes::start(&origin.section("web", keys));
    // An agent sends all its requests over one connection.
    let connect =
        || ureq::Agent::from(ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build());
    let read = |agent: &ureq::Agent, file: &str, signature: &str| {
        let login = format!("AWS4-HMAC-SHA256 Credential=alice/eu, Signature={signature}");
        let request = agent.get(nodes.url(0, &format!("web/sets/{file}"))).header("authorization", login);
        Received::read(request.call().unwrap())
    };
    let agent = connect();
    let permit = |file| read(&agent, file, "right").assert(200, b"file");
    // The node cannot check a signature, so a wrong one shows whether the origin is asked.
    let is_permitted = || read(&agent, "a/1", "wrong").status == 200;
    permit("a/1");
    assert_eq!(read(&agent, "a/1", "wrong").header("cache-status"), "smartswitch; hit");
    assert_eq!(read(&connect(), "a/1", "wrong").status, 403);
    assert!(is_permitted());

    let refusal = || assert_eq!(read(&agent, "a/uncached", "wrong").status, 403);
    let purge = || _ = nodes.shell.run(&nodes.command(0, "forget web/sets/b/"));
    let reload = || {
        nodes.configure(0, &origin.section("web", &keys.replace("60", "59")));
        nodes[0].run("reload", 0);
    };
    permit("b/1");
    for (file, end) in [("a/2", &refusal as &dyn Fn()), ("a/3", &purge), ("a/4", &reload)] {
        permit(file);
        assert!(is_permitted());
        end();
        assert!(!is_permitted());
    }
}

#[test]
fn a_bucket_named_localhost_neither_opens_nor_fills_the_folders_of_other_buckets() {
    // The store takes an unknown host name for that of a bucket, and Mallory owns this one.
    let origin = Origin::start(|request| {
        match (request.header("host").starts_with("localhost"), request.header("authorization")) {
            (false, "Bearer alice") => request.file("a", b"secret"),
            (true, "Bearer mallory") => request.file("m", b"forged"),
            _ => Reply::new(403, ""),
        }
    });
    let keys = "kind = 's3'\nshared = true\nhonor_max_age = true\nremember_s = 60\n\
                immutable_paths = ['/lake/*']\npermission_folders = ['/lake/*/']";
    let nodes = Nodes::start(&origin.section("s3", keys));
    let url = |file: &str| nodes.url(0, &format!("s3/lake/a/{file}"));
    let alice = [("authorization", "Bearer alice")];
    let mallory = [("authorization", "Bearer mallory"), ("host", "localhost:80")];
    get(&url("1"), &alice).assert(200, b"secret");
    get(&url("2"), &mallory).assert(200, b"forged");
    get(&url("1"), &mallory).assert(200, b"forged");
    get(&url("2"), &alice).assert(200, b"secret");
}
