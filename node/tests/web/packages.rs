//! Packages: pip with an index whose links would lead past the node.

use cluster_tests::loopback::free_address;
use cluster_tests::nginx::Nginx;
use serde_json::json;

use crate::client::{Shell, get};
use crate::nodes::Nodes;
use crate::origin::{Origin, Reply};
use crate::{MIB, assert_comes_once, random};

const WHEEL: &str = "large-1-py3-none-any.whl";
const DATA_BYTES: usize = 4 * MIB;

/// Builds a wheel, and starts nginx with compression and with the lines `more`. Returns nginx and two addresses of it.
fn start_index(shell: &Shell, more: &str) -> (Nginx, [Origin; 2]) {
    shell.write("large/data", random(1, DATA_BYTES));
    shell.write("large-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: large\nVersion: 1\n");
    shell.write("large-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n");
    shell.run(&format!(
        "touch large-1.dist-info/RECORD; python3 -m zipfile -c {WHEEL} large large-1.dist-info"
    ));
    let (address, server) =
        (free_address().unwrap(), format!("root {:?}; gzip on; gzip_proxied any; {more}", shell.home));
    (Nginx::start(&shell.home, address.into(), "", &server).unwrap(), [address; 2].map(Origin::before))
}

fn install(index: &str) -> String {
    format!(
        "PIP_CONFIG_FILE=/dev/null python3 -m pip install --disable-pip-version-check --no-cache-dir --no-input \
         --retries 0 --index-url {index} --target site large; cmp large/data site/large/data; rm -r site"
    )
}

#[test]
fn pip_installs_a_private_wheel_once() {
    let shell = Shell::new();
    shell.write("users", "alice:{PLAIN}secret\n");
    let (_nginx, [index, _]) = start_index(&shell, "auth_basic index; auth_basic_user_file ../users;");
    shell.write(
        "simple/large/index.html",
        format!("<a href=\"http://{}/{WHEEL}\">{WHEEL}</a>", index.address),
    );
    let nodes = Nodes::start(&index.section("index", "kind = 'packages'"));
    let script = |node, user| install(&nodes.url(node, "index/simple").replace("//", &format!("//{user}@")));
    assert_comes_once(DATA_BYTES, || index.sent(), |node| _ = shell.run(&script(node, "alice:secret")));
    shell.assert_fails(&script(1, "alice:wrong"), "No matching distribution");
}

/// The index is JSON, and the second node does not have the origin.
#[test]
fn pip_installs_a_wheel_of_a_linked_server_once() {
    let shell = Shell::new();
    let (_nginx, [index, files]) = start_index(&shell, "types { application/vnd.pypi.simple.v1+json html; }");
    let file = json!({"filename": WHEEL, "url": format!("http://{}/{WHEEL}", files.address), "hashes": {}});
    shell.write("simple/large/index.html", json!({"name": "large", "files": [file]}).to_string());
    let section = index.section("index", &format!("kind = 'packages'\nlinks = ['http://{}']", files.address));
    let nodes = Nodes::start_each([&section, ""]);
    let read = |node| _ = shell.run(&install(&nodes.url(node, "index/simple")));
    assert_comes_once(DATA_BYTES, || index.sent() + files.sent(), read);
}

#[test]
fn links_lead_to_listed_servers_only_and_without_passwords() {
    let [listed, other] =
        [(); 2].map(|()| Origin::start(|request| Reply::new(200, request.header("authorization"))));
    let page = format!("\"http://{}/a\" \"http://{}/a\"", listed.address, other.address);
    let index = Origin::start(move |_| Reply::new(200, page.clone()).with("content-type", "text/html"));
    let section =
        index.section("index", &format!("kind = 'packages'\nlinks = ['http://{}']", listed.address));
    let nodes = Nodes::start(&section.replacen("//", "//alice:secret@", 1));
    let page = String::from_utf8(get(&nodes.url(0, "index/simple/"), &[]).body).unwrap().replace('"', "");
    let (first, second) = page.split_once(' ').unwrap();
    assert!(
        first.starts_with(&nodes.url(0, "")) && second == format!("http://{}/a", other.address),
        "{page}"
    );
    get(first, &[]).assert(200, b"");
    get(first, &[("authorization", "Bearer for-the-index")]).assert(200, b"");
    get(&first.replace(&listed.address.port().to_string(), &other.address.port().to_string()), &[]);
    assert!(other.requests().is_empty());
}
