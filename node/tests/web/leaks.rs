//! Origins for which 304 does not mean "may read", or 200 does not mean "the whole object".

use crate::client::get;
use crate::nodes::Nodes;
use crate::origin::{Origin, Reply};
use crate::{MIB, random};

const MD5: &str = "0f343b0931126a20f133d67c2b018a3b";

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
