//! Nodes that make their own identity from a mounted CA, as pods do. OpenSSL makes the CAs.

use std::fs;
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime};

use cluster_tests::loopback::free_address;
use fabric_quic::pki::{Authority, Validity};
use nix::sys::signal::Signal;

use crate::health::wait_for;
use crate::support::{Node, assert_has, fresh_directory, refusal, said, smartswitch, wait};

const EXPIRES: &str = r#"smartswitch_certificate_expires_seconds{section="fabric",file=""}"#;
/// The command for an ECDSA key in SEC1, with a block of parameters before it.
const P256: &str = "ecparam -genkey -name prime256v1";

/// A folder with the files of a Kubernetes Secret, and the address of the only voter.
struct Cluster {
    home: PathBuf,
    service: SocketAddrV4,
}

impl Cluster {
    fn new() -> Self {
        let cluster = Self { home: fresh_directory(), service: free_address().unwrap() };
        fs::create_dir_all(&cluster.home).unwrap();
        cluster.make_root(P256, "/CN=first");
        cluster
    }

    fn shell(&self, script: &str) {
        said(Command::new("sh").args(["-ec", script]).current_dir(&self.home), 0);
    }

    fn make_root(&self, key: &str, subject: &str) {
        self.shell(&format!(
            "openssl {key} >tls.key; openssl req -x509 -key tls.key -subj {subject} -days 90 >tls.crt; cp tls.crt ca.crt"
        ));
    }

    /// Replaces the signing CA with one that it has signed, and that expires earlier.
    fn make_intermediate(&self, name: &str) {
        self.shell(&format!(
            "openssl {P256} >new.key; openssl req -x509 -key new.key -subj /CN={name} -CA tls.crt -CAkey tls.key -days 60 >new.crt
             cat tls.crt >>new.crt; mv new.crt tls.crt; mv new.key tls.key"
        ));
    }

    /// Writes the configuration of the node `directory`, or that of a cache with a new address. `signer` has further keys.
    fn configure(&self, name: &str, signer: &str) -> PathBuf {
        let (home, service) = (self.home.display(), self.service);
        let (id, listen, role) = if name == "directory" {
            ("1", service, "replicas = 1".to_owned())
        } else {
            (
                "auto",
                free_address().unwrap(),
                format!("accept_shards = false\n[[fabric.peer]]\nid = '1'\naddress = '{service}'"),
            )
        };
        let (ip, port) = (listen.ip(), listen.port());
        let text = format!(
            "[node]\nid = '{id}'\nname = '{name}'\ndata = '{home}/{name}'\n[admin]\nlisten = '127.0.0.1:0'\n\
             [fabric]\nlisten = '[{ip}]:{port}'\naddress = '{ip}'\nca = '{home}/ca.crt'\n\
             [fabric.signer]\ncertificate = '{home}/tls.crt'\nkey = '{home}/tls.key'\n{signer}\n[directory]\n{role}\n"
        );
        let file = self.home.join(format!("{name}.toml"));
        fs::write(&file, text).unwrap();
        file
    }

    fn start(&self, name: &str) -> Node {
        Node::start_file(&self.configure(name, ""))
    }

    fn check(&self, code: i32, words: &str) {
        assert_has(&smartswitch(&["check", self.configure("cache", "").to_str().unwrap()], code), &[words]);
    }

    fn id(&self, name: &str) -> String {
        fs::read_to_string(self.home.join(name).join("node-id")).unwrap().trim().to_owned()
    }
}

#[test]
fn the_usual_keys_and_intermediate_cas_can_sign() {
    let cluster = Cluster::new();
    for key in [
        "genrsa -traditional 2048",
        P256,
        "ecparam -genkey -noout -name secp384r1",
        "genpkey -algorithm ed25519",
    ] {
        cluster.make_root(key, "/C=DE/O=Example/CN=root");
        cluster.check(0, "no problems");
        cluster.shell("openssl pkcs8 -topk8 -nocrypt -in tls.key >new.key; mv new.key tls.key");
        cluster.check(0, "no problems");
    }
    for name in ["upper", "lower"] {
        cluster.make_intermediate(name);
        cluster.check(0, "no problems");
    }
    cluster.shell("openssl x509 -in tls.crt >ca.crt");
    cluster.check(0, "no problems");
    assert!(!cluster.home.join("cache").exists(), "`check` has stored an id");
}

#[test]
fn an_unusable_ca_is_refused_with_the_reason() {
    let cluster = Cluster::new();
    let past = |seconds| SystemTime::now() - Duration::from_secs(seconds);
    Authority::create(&cluster.home.join("old"), "old", Validity { from: past(20), until: past(10) })
        .unwrap();
    for (script, words) in [
        ("cp old/ca.crt .", "does not validate"),
        ("cp old/ca.key tls.key", "it is not the key of"),
        ("cp old/ca.crt tls.crt", "replace its certificate"),
        ("openssl pkcs8 -topk8 -in old/ca.key -passout pass:secret >tls.key", "without a passphrase"),
        ("openssl ecparam -genkey -name secp521r1 >tls.key", "P-256 or P-384"),
    ] {
        cluster.shell(script);
        cluster.check(1, words);
    }
    cluster.make_root(P256, "/DC=com/DC=example/CN=root");
    cluster.check(1, "repeats an attribute");
}

#[test]
fn a_random_id_is_kept_and_a_damaged_one_is_not_replaced() {
    let cluster = Cluster::new();
    let lines = ["cache", "cache", "other"].map(|name| (name, cluster.start(name).ready.clone()));
    for (name, ready) in lines {
        assert_has(&ready, &[&cluster.id(name)]);
    }
    assert_ne!(cluster.id("cache"), cluster.id("other"));
    cluster.shell("echo damaged >cache/node-id");
    cluster.check(1, "does not contain a node id");
    assert_has(&refusal(&cluster.configure("cache", "")), &["does not contain a node id"]);
}

#[test]
fn long_replaced_pods_are_healthy_and_a_revoked_one_stays_out() {
    let cluster = Cluster::new();
    let (mut cache, mut directory) = (cluster.start("cache"), cluster.start("directory"));
    wait_for(&directory, "status --all", 0, "healthy (2)");
    cache.stop(Signal::SIGKILL);
    let (cache, mut revoked) = (cluster.start("cache"), cluster.start("revoked"));
    wait_for(&cache, "status --all", 0, "healthy (3)");
    directory.run(&format!("token revoke --node {}", cluster.id("revoked")), 0);
    revoked.stop(Signal::SIGKILL);

    directory.stop(Signal::SIGKILL);
    cluster.shell("rm -r directory");
    let directory = cluster.start("directory");
    wait_for(&directory, "status --all", 0, "healthy (2)");
    wait_for(&cluster.start("revoked"), "status", 1, "this node was revoked");
}

#[test]
fn long_running_nodes_follow_a_replaced_ca() {
    let cluster = Cluster::new();
    let (directory, _cache) = (cluster.start("directory"), cluster.start("cache"));
    wait_for(&directory, "status --all", 0, "healthy (2)");
    cluster.shell("echo >tls.key");
    wait_for(&directory, "status", 1, "cannot renew its certificate");
    assert_eq!(directory.http("/healthz").0, 200);
    cluster.make_root("genrsa -traditional 2048", "/CN=second");
    cluster.make_intermediate("signer");
    wait_for(&cluster.start("new"), "status --all", 0, "healthy (3)");
}

#[test]
fn long_a_certificate_is_renewed_before_it_expires() {
    let node = Node::start_file(&Cluster::new().configure("directory", "certificate_life_s = 30"));
    let first = node.metric(EXPIRES);
    let renewed = wait("a new certificate", || Some(node.metric(EXPIRES)).filter(|end| *end >= first + 10.0));
    assert!(renewed < first + 30.0);
}

#[test]
fn a_registered_node_without_a_replica_reloads_its_peers() {
    let cluster = Cluster::new();
    let _directory = cluster.start("directory");
    let cache = cluster.start("cache");
    cluster.shell(r#"printf '[[fabric.peer]]\nid = "2"\naddress = "127.0.0.1:1"\n' >>cache.toml"#);
    wait("the registration", || (!cache.run("reload --dry-run", 0).contains("restart")).then_some(()));
    assert_has(&cache.run("reload", 0), &["changes that took effect: 2"]);
}
