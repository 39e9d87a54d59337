//! Origins for which 304 does not mean "may read", or 200 does not mean "the whole object".

use crate::client::get;
use crate::nodes::Nodes;
use crate::origin::{Origin, Reply};
use crate::{MD5, MIB, random};

/// The origin checks conditions before the key, as MinIO does.
#[test]
fn a_wrong_encryption_key_gets_nothing() {
    const KEYS: [&str; 3] =
        ["x-amz-server-side-encryption-customer-key", "x-goog-encryption-key", "x-ms-encryption-key"];
    let file = random(1, 2 * MIB);
    let origin = Origin::start(move |request| {
        let has_key = KEYS.iter().any(|name| request.header(name) == "right");
        if has_key || !request.header("if-none-match").is_empty() {
            request.file(MD5, file)
        } else {
            Reply::new(403, "no")
        }
    });
    let nodes = Nodes::start_each([&origin.section("web", ""), ""]);
    for (url, key) in [0, 1].into_iter().flat_map(|node| KEYS.map(|key| (nodes.url(node, "web/a"), key))) {
        get(&url, &[(key, "right")]).assert(200, file);
        get(&url, &[(key, "wrong")]).assert(403, b"no");
        get(&url, &[]).assert(403, b"no");
    }
}

/// S3 answers a range of AWS's Java SDK with status 200, and appends a checksum. Azure frames its structured bodies.
#[test]
fn a_framed_range_is_not_taken_for_the_object() {
    let file = random(1, 2 * MIB);
    let framed = [&file[MIB..], &[0; 16]].concat().leak() as &[u8];
    let origin = Origin::start(move |request| {
        let marker = match (request.header("x-amz-te"), request.header("x-ms-structured-body")) {
            _ if !request.header("if-none-match").is_empty() => return request.file(MD5, file),
            ("", "") => return request.file(MD5, file),
            (_, "") => "x-amz-transfer-encoding",
            _ => "x-ms-structured-body",
        };
        Reply::new(200, framed).with("etag", format!("\"{MD5}\"")).with(marker, "1")
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    for name in ["x-amz-te", "x-ms-structured-body"] {
        for url in [0, 1].map(|node| nodes.url(node, &format!("web/{name}"))) {
            get(&url, &[(name, "1"), ("range", "bytes=1048576-")]).assert(200, framed);
            get(&url, &[]).assert(200, file);
        }
    }
}

#[test]
fn each_user_has_a_cached_body_unless_the_operator_shares_it() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let shared = origin
        .section("shared", "shared = true\nharmless_headers = ['x-amz-ours']")
        .replace("/'", "/shared/'");
    let nodes = Nodes::start_each([&(origin.section("web", "") + &shared), ""]);
    let sources = |origin: &str, name| {
        let url = nodes.url(0, &format!("{origin}/a"));
        ["alice", "bob", "alice", "bob"].map(|user| get(&url, &[(name, user)]).header("x-cache").to_owned())
    };
    assert_eq!(sources("web", "cookie"), ["origin", "origin", "memory", "memory"]);
    assert_eq!(sources("shared", "cookie"), ["origin", "memory", "memory", "memory"]);
    assert_eq!(sources("web", "x-amz-ours"), [""; 4]);
    assert_eq!(sources("shared", "x-amz-ours"), ["memory"; 4]);
}
