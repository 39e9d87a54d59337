//! Objects: boto3 and the aws command with a private bucket of S3Proxy, which checks signatures.

use cluster_tests::cache;
use cluster_tests::loopback::free_address;
use cluster_tests::rack::Process;

use crate::client::{Shell, get};
use crate::mirror::Mirror;
use crate::nodes::{LISTEN, Nodes, listener};
use crate::origin::{Origin, start_server};
use crate::support::wait;
use crate::{MIB, assert_comes_once, random};

/// Clients move an object of this size in three parts.
const OBJECT_BYTES: usize = 20 * MIB + 5;

/// Two nodes in front of a server with the users alice and bob.
pub(crate) struct Store {
    pub(crate) nodes: Nodes,
    pub(crate) origin: Origin,
    _server: Process,
    pub(crate) shell: Shell,
}

impl Store {
    /// Starts a store with alice's object `weights`, which is also a file of the shell.
    fn start() -> Self {
        let store = Self::empty();
        store.shell.write("weights", random(1, OBJECT_BYTES));
        store.run(0, "boto3 put weights");
        store
    }

    /// Starts a store without buckets.
    pub(crate) fn empty() -> Self {
        Self::start_with("", |origin| origin.section("objects", &format!("kind = 's3'\n{LISTEN}")))
    }

    /// Starts S3Proxy with `more` properties, and nodes with the `[[origin]]` that `section` returns.
    pub(crate) fn start_with(more: &str, section: impl Fn(&Origin) -> String) -> Self {
        let (shell, address) = (Shell::new(), free_address().unwrap());
        for user in ["alice", "bob"] {
            let properties = format!(
                "s3proxy.endpoint=http://{address}\ns3proxy.authorization=aws-v2-or-v4\n\
                 s3proxy.identity={user}\ns3proxy.credential=secret-of-{user}\ns3proxy.bucket-locator.1={user}\n\
                 jclouds.provider=transient\njclouds.identity={user}\njclouds.credential=none\n{more}\n"
            );
            shell.write(user, properties);
        }
        let java = format!(
            "java -XX:TieredStopAtLevel=1 -cp {:?} org.gaul.s3proxy.Main",
            cache().join("web/jars/*")
        );
        let _server = start_server(&shell, address, &format!("{java} --properties alice --properties bob"));
        let origin = Origin::before(address);
        Self { nodes: Nodes::start(&section(&origin)), origin, _server, shell }
    }

    /// Runs a script as alice, with the commands `aws` and `boto3` pointed at a node.
    #[track_caller]
    pub(crate) fn run(&self, node: usize, script: &str) -> String {
        self.run_at(&listener(&self.nodes[node], "objects"), script)
    }

    /// Runs a script as alice, with the URL `endpoint` as the store.
    #[track_caller]
    pub(crate) fn run_at(&self, endpoint: &str, script: &str) -> String {
        self.shell.run(&format!(
            "export AWS_ENDPOINT_URL={endpoint} AWS_DEFAULT_REGION=us-east-1 AWS_EC2_METADATA_DISABLED=true
             export AWS_ACCESS_KEY_ID=alice AWS_SECRET_ACCESS_KEY=secret-of-alice AWS_MAX_ATTEMPTS=1
             aws() {{ python3 -m awscli \"$@\"; }}
             boto3() {{ python3 \"$PROGRAMS/s3.py\" \"$@\"; }}
             {script}"
        ))
    }
}

#[test]
fn boto3_downloads_a_private_object_once() {
    let store = Store::start();
    let read = |node| _ = store.run(node, "boto3 get copy; cmp copy weights; rm copy");
    assert_comes_once(OBJECT_BYTES, || store.origin.sent(), read);
    // A new version has the same size.
    store.shell.write("weights", random(2, OBJECT_BYTES));
    store.run(1, "boto3 put weights");
    assert_comes_once(OBJECT_BYTES, || store.origin.sent(), read);
}

/// Amazon takes an unknown `Host` for a bucket, and so does S3Proxy with a virtual host. So the client keeps the store's endpoint.
#[test]
fn both_addressing_styles_share_an_object_through_the_node_as_http_proxy() {
    let endpoint = |origin: &Origin| format!("http://localhost:{}", origin.address.port());
    let section =
        |origin: &_| format!("[[origin]]\nname = 'objects'\nurl = '{}/'\nkind = 's3'", endpoint(origin));
    let store = Store::start_with("s3proxy.virtual-host=localhost", section);
    let run = |node, style, script| {
        store.shell.write(".aws/config", format!("[default]\ns3 =\n  addressing_style = {style}\n"));
        let proxy = listener(&store.nodes[node], "files");
        let script =
            format!("unset no_proxy NO_PROXY; export http_proxy={proxy} HTTP_PROXY={proxy}; {script}");
        store.run_at(&endpoint(&store.origin), &script)
    };
    assert!(run(0, "virtual", "boto3 presign 600").starts_with("http://alice.localhost:"));
    // The second round reads a new version, and swaps the styles.
    for (seed, styles) in [(1, ["path", "virtual"]), (2, ["virtual", "path"])] {
        store.shell.write("weights", random(seed, OBJECT_BYTES));
        run(0, styles[0], "boto3 put weights");
        let read = |node| _ = run(node, styles[node], "boto3 get copy; cmp copy weights; rm copy");
        assert_comes_once(OBJECT_BYTES, || store.origin.sent(), read);
    }
}

#[test]
fn boto3_downloads_with_the_setting_of_a_mirror() {
    let store = Store::start();
    let mirror = Mirror::start(&[&format!("s3=http://{}", store.origin.address)]);
    let script = format!(
        "unset no_proxy NO_PROXY; {}; cmp copy weights; rm copy",
        mirror.setting("aws").replace("COMMAND", "boto3 get copy")
    );
    assert_comes_once(OBJECT_BYTES, || store.origin.sent(), |_| _ = store.run(0, &script));
    assert!(mirror.node.metric("smartswitch_content_served_bytes_total") as usize >= 2 * OBJECT_BYTES);
}

#[test]
fn aws_copies_and_syncs_a_private_bucket_once() {
    let store = Store::start();
    store.shell.write("up/a b+ü/large", random(2, OBJECT_BYTES));
    // The upload of an empty file expects `100 Continue`, too.
    store.run(1, "echo 1 > up/small; touch up/empty; aws s3 sync --no-progress up s3://alice/set");
    let scripts = [
        "aws s3 cp 's3://alice/set/a b+ü/large' copy; cmp copy up/*/large",
        "mkdir down; touch down/stale; aws s3 sync --delete s3://alice/set down; diff -r up down",
    ];
    assert_comes_once(OBJECT_BYTES, || store.origin.sent(), |node| _ = store.run(node, scripts[node]));
    // Each list is fresh and complete: a sync deletes the removed file, and no other.
    store.run(0, "rm up/small; aws s3 sync --delete up s3://alice/set");
    store.run(1, "aws s3 sync --delete s3://alice/set down; diff -r up down");
}

#[test]
fn a_private_prefix_is_prefetched_with_the_operators_key() {
    let store = Store::start();
    store.shell.write("up/a b+ü%41&/large", random(2, OBJECT_BYTES));
    store.run(1, "echo 1 > up/small; touch up/empty; aws s3 sync --no-progress up s3://alice/set");
    let bring = |path| store.nodes.command(0, &format!("get objects/alice/{path} --nodes all"));
    store.shell.assert_fails(&bring("set/"), "AWS_ACCESS_KEY_ID");
    let before = store.origin.sent();
    assert_eq!(store.run(0, &bring("set --pin 1h")).matches("in 3 files, pinned").count(), 2);
    assert_eq!(store.run(0, &bring("weights")).matches("has it, 20.00 MiB").count(), 2);
    for node in 0..2 {
        store.run(node, "aws s3 sync s3://alice/set down; diff -r up down; boto3 get copy; rm -r down copy");
    }
    assert!(store.origin.sent() - before < 2 * OBJECT_BYTES * 101 / 100);
}

/// A page of the list has 1,000 objects.
#[test]
fn long_a_prefetch_reads_all_pages_of_a_bucket() {
    let store = Store::start();
    store.run(
        0,
        "mkdir up; for n in $(seq 1010); do echo $n > \"up/a+ $n\"; done; aws s3 sync --quiet up s3://alice",
    );
    let said = store.run(0, &store.nodes.command(0, "get objects/alice --nodes all"));
    assert_eq!(said.matches("in 1011 files").count(), 2, "{said}");
}

#[test]
fn only_a_valid_signature_opens_an_object() {
    let (store, weights) = (Store::start(), random(1, OBJECT_BYTES));
    let read = |node| get(&store.run(node, "boto3 presign 600"), &[]).assert(200, weights);
    assert_comes_once(OBJECT_BYTES, || store.origin.sent(), read);
    // The aws command presigns with version 2 of the signature.
    let before = store.origin.sent();
    get(&store.run(1, "aws s3 presign s3://alice/weights"), &[]).assert(200, weights);
    assert!(store.origin.sent() - before < OBJECT_BYTES / 100);

    let script = "boto3 presign 1
        AWS_SECRET_ACCESS_KEY=wrong boto3 presign 600
        AWS_ACCESS_KEY_ID=bob AWS_SECRET_ACCESS_KEY=secret-of-bob boto3 presign 600
        echo $AWS_ENDPOINT_URL/alice/weights";
    let urls = [0, 1].map(|node| store.run(node, script));
    for expiring in urls.iter().filter_map(|urls| urls.lines().next()) {
        wait("the end of a signature", || {
            (get(expiring, &[("range", "bytes=0-0")]).status == 403).then_some(())
        });
    }
    let assert_all = |status: u16| {
        for url in urls.iter().flat_map(|urls| urls.lines()) {
            assert_eq!(get(url, &[]).status, status, "{url}");
        }
    };
    assert_all(403);
    let as_bob = "curl -s -o reply -w '%{http_code}' --aws-sigv4 aws:amz:us-east-1:s3 -u bob:secret-of-bob \
                  -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' $AWS_ENDPOINT_URL/alice/weights";
    for node in 0..2 {
        assert_eq!(store.run(node, &as_bob.replace("bob", "alice")), "200");
        assert_eq!(store.run(node, as_bob), "403");
    }
    store.origin.leave();
    assert_all(502);
}
