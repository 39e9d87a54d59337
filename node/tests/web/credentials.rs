//! A credential reaches only the origin that it is meant for, and the operator's reaches no client.

use crate::client::get;
use crate::nodes::{LISTEN, Nodes, listener};
use crate::origin::{Flag, Origin, Reply};

/// The `Authorization` for `alice:secret`.
const ALICE: &str = "Basic YWxpY2U6c2VjcmV0";

/// Starts a registry whose token server is below `/v2/`, as at quay.io. Alice's first token is valid until `expired` is set.
fn registry(expired: Flag) -> Origin {
    Origin::start(move |request| {
        let token = if expired.is_set() { "second" } else { "first" };
        match (request.target.starts_with("/v2/auth"), request.header("authorization")) {
            (true, ALICE) => Reply::new(200, format!(r#"{{"token":"{token}","expires_in":600}}"#)),
            (true, "") => Reply::new(200, r#"{"token":"anybody"}"#),
            (true, _) => Reply::new(401, ""),
            (false, "Bearer anybody") if request.target.contains("/public/") => Reply::new(200, "tags"),
            (false, given) if given == format!("Bearer {token}") => Reply::new(200, "tags"),
            (false, _) => {
                let realm = format!("http://{}/v2/auth", request.header("host"));
                let challenge = format!(r#"Bearer realm="{realm}",scope="repository:app:pull,push""#);
                Reply::new(401, "").with("www-authenticate", challenge)
            }
        }
    })
}

#[test]
fn the_node_gets_pull_tokens_itself_and_shows_none() {
    let expired = Flag::new();
    let origin = registry(expired);
    let sections = origin.section("web", "kind = 'registry'") + &origin.section("plain", "");
    let nodes = Nodes::start_each([&sections.replace("//", "//alice:secret@"), ""]);
    for _ in 0..2 {
        for node in 0..2 {
            get(&nodes.url(node, "web/v2/"), &[]).assert(200, b"{}");
            get(&nodes.url(node, "web/v2/app/tags/list"), &[]).assert(200, b"tags");
        }
        expired.set();
    }
    for path in
        ["web/v2/auth", "web/v2/auth?scope=repository:app:push", "plain/v2/auth?scope=repository%3Aapp:push"]
    {
        get(&nodes.url(0, path), &[]).assert(200, br#"{"token":"anybody"}"#);
    }
    let logins = origin.requests().into_iter().filter(|request| request.header("authorization") == ALICE);
    assert_eq!(
        Vec::from_iter(logins.map(|login| login.target)),
        ["/v2/auth?scope=repository%3Aapp%3Apull"; 2]
    );
}

#[test]
fn a_wrong_registry_password_shows_in_the_status_and_spares_public_images() {
    let origin = registry(Flag::new());
    let section = origin.section("web", "kind = 'registry'");
    let nodes = Nodes::start_each([&section.replace("//", "//alice:wrong@"), ""]);
    assert_eq!(get(&nodes.url(0, "web/v2/app/tags/list"), &[]).status, 401);
    let logins =
        origin.requests().into_iter().filter(|request| request.header("authorization").starts_with("Basic"));
    assert_eq!(logins.count(), 1);
    get(&nodes.url(0, "web/v2/public/tags/list"), &[]).assert(200, b"tags");
    nodes.shell.assert_fails(&(nodes.command(0, "status") + " >&2"), "refuses the node's password");
}

#[test]
fn a_registry_without_tokens_gets_the_password_with_each_pull() {
    let origin = Origin::start(|request| match request.header("authorization") {
        ALICE => Reply::new(200, "tags"),
        _ => Reply::new(401, "").with("www-authenticate", "Basic realm=\"images\""),
    });
    let nodes = Nodes::start(&origin.section("web", "kind = 'registry'").replace("//", "//alice:secret@"));
    get(&nodes.url(0, "web/v2/app/tags/list"), &[]).assert(200, b"tags");
}

#[test]
fn cookies_and_netrc_passwords_stay_away_from_other_origins() {
    let [private, other, public] = [(); 3].map(|()| {
        Origin::start(|request| match request.target.as_str() {
            "/login" => Reply::new(200, "").with("set-cookie", "session=1; Path=/; HttpOnly"),
            "/closed" => Reply::new(401, ""),
            _ => Reply::new(200, [request.header("cookie"), request.header("authorization")].concat()),
        })
    });
    let sections = [
        private.section("private", LISTEN),
        other.section("other", LISTEN),
        public.section("public", "credentials = 'none'"),
    ];
    let nodes = Nodes::start(&sections.concat());
    let curl = |options: &str, url: String| nodes.shell.run(&format!("curl -fsS {options} {url}"));
    curl("-c jar", listener(&nodes[0], "private") + "/login");
    assert_eq!(curl("-b jar", nodes.url(1, "private/a")), "session=1");
    assert_eq!(curl("-b jar", nodes.url(1, "other/a")), "");
    assert_eq!(curl("-b jar", listener(&nodes[0], "other") + "/a"), "");
    nodes.shell.write(".netrc", "machine 127.0.0.1 login alice password secret\n");
    for path in ["private/closed", "public/closed"] {
        assert_eq!(get(&nodes.url(0, path), &[]).status, 401);
    }
    let logins = ["private/a", "other/a", "public/a"].map(|path| curl("--netrc", nodes.url(0, path)));
    assert_eq!(logins, [ALICE, "", ""]);
}

/// `npm pack` drops the origin's name from a link to the public registry, and sends the token of the registry that had the link.
#[test]
fn a_tarball_without_the_name_of_its_origin_gets_no_foreign_token() {
    let origin = Origin::start(|request| Reply::new(200, request.header("authorization")));
    let nodes = Nodes::start_each([&origin.section("registry.npmjs.org", "kind = 'npm'"), ""]);
    for (node, token, expected) in
        [(0, "Bearer other", ""), (1, "Bearer other", ""), (1, "Bearer npm_a", "Bearer npm_a")]
    {
        get(&nodes.url(node, "a/-/a-1.0.0.tgz"), &[("authorization", token)])
            .assert(200, expected.as_bytes());
    }
}
