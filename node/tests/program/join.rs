//! `smartswitch init`, `join` and `token`, and the renewal of certificates. Each node has a loopback address of its own.

mod addresses;
mod clocks;
mod commands;
mod new_ca;
mod repair;
mod revocation;
mod upgrades;

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use fabric_quic::pki::{Authority, Facts, Validity, facts};
use node_join::Token;
use serde_json::Value;

use crate::support::{
    DEADLINE, Node, SMARTSWITCH, assert_has, connect, fresh_directory, said, smartswitch, wait,
};

/// A folder for a configuration and data, and an address.
struct Machine {
    home: PathBuf,
    address: Ipv4Addr,
}

impl Machine {
    fn new() -> Self {
        static MADE: AtomicU8 = AtomicU8::new(1);
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = Ipv4Addr::new(127, MADE.fetch_add(1, Relaxed), high, low);
        Self { home: fresh_directory(), address }
    }

    fn config(&self) -> PathBuf {
        self.home.join("etc/node.toml")
    }

    fn pki(&self, name: &str) -> PathBuf {
        self.home.join("data/pki").join(name)
    }

    fn command(&self, words: &[&str]) -> Command {
        self.command_at(&self.address.to_string(), words)
    }

    fn command_at(&self, address: &str, words: &[&str]) -> Command {
        let mut command = Command::new(SMARTSWITCH);
        command.args(words).args(["--address", address]);
        // A node would allocate its disk cache.
        if !fs::read_to_string(self.config()).unwrap_or_default().contains("[content]") {
            command.args(["--capacity", "0"]);
        }
        command.arg("--config").arg(self.config()).arg("--data").arg(self.home.join("data"));
        command
    }

    fn init(&self) -> String {
        token_in(&said(&mut self.command(&["init"]), 0))
    }

    fn join(&self, token: &str) -> String {
        said(&mut self.command(&["join", token]), 0)
    }

    /// Runs a command that must fail with `message`, and change no file.
    #[track_caller]
    fn refuses(&self, words: &[&str], message: &str) {
        let before = tree(&self.home);
        assert_has(&said(&mut self.command(words), 1), &[message, "Nothing was changed"]);
        assert_eq!(tree(&self.home), before);
    }

    fn start(&self) -> Node {
        Node::start_file(&self.config())
    }

    fn edit(&self, old: &str, new: &str) {
        let text = fs::read_to_string(self.config()).unwrap();
        assert_has(&text, &[old]);
        fs::write(self.config(), text.replace(old, new)).unwrap();
    }

    fn write_config(&self, text: &str) {
        fs::create_dir_all(self.home.join("etc")).unwrap();
        fs::write(self.config(), text).unwrap();
    }

    fn certificate(&self) -> Facts {
        facts(&self.pki("node.crt")).unwrap().swap_remove(0)
    }

    /// Replaces the certificate by one that `issuer` would sign with its clock 200 days ahead.
    fn sign_in_the_future(&self, issuer: &Machine) {
        let (old, now, ahead) = (self.certificate(), SystemTime::now(), Duration::from_secs(200 * 86_400));
        let validity = Validity { from: now + ahead, until: now + 2 * ahead };
        let new =
            Authority::open(&issuer.pki("")).unwrap().sign(old.node.unwrap(), &[], validity, &old.public_key);
        fs::write(self.pki("node.crt"), new.unwrap()).unwrap();
    }

    fn wait_for_valid_certificate(&self) {
        wait_until("a valid certificate", || self.certificate().is_valid_at(SystemTime::now()));
    }

    fn id(&self) -> String {
        self.certificate().node.unwrap().to_string()
    }

    fn join_address(&self) -> SocketAddr {
        (self.address, 6365).into()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.home);
    }
}

/// Returns machines with the ids from 1 on, and certificates as from `smartswitch pki`. The first one founds the directory.
fn with_own_pki<const COUNT: usize>() -> [Machine; COUNT] {
    let machines = [(); COUNT].map(|()| Machine::new());
    let ca = Authority::create(&machines[0].home.join("ca"), "test", Validity::days(2).unwrap()).unwrap();
    for (machine, id) in machines.iter().zip((1..).filter_map(naming::NodeId::new)) {
        let files = ca.issue(id, &[], Validity::days(1).unwrap()).unwrap();
        let (data, address) = (machine.home.join("data"), machine.address);
        let mut text = format!(
            "[node]\nid = '{id}'\ndata = {data:?}\n[admin]\nlisten = '{address}:0'\n[directory]\n[fabric]\nlisten = '{address}:6364'\n"
        );
        fs::create_dir_all(machine.pki("")).unwrap();
        for (key, file) in [("ca", files.ca), ("certificate", files.certificate), ("key", files.key)] {
            let copy = machine.pki("").join(file.file_name().unwrap());
            fs::copy(file, &copy).unwrap();
            text += &format!("{key} = {copy:?}\n");
        }
        std::os::unix::fs::symlink(format!("{id}.crt"), machine.pki("node.crt")).unwrap();
        if id != naming::NodeId::FIRST {
            text += &format!("[[fabric.peer]]\nid = '1'\naddress = '{}:6364'\n", machines[0].address);
        }
        machine.write_config(&text);
    }
    machines
}

/// Returns all files and folders below a folder, with their contents.
fn tree(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| tree(&path).into_iter().chain([(path.clone(), fs::read(path).unwrap_or_default())]))
        .collect()
}

fn token_in(output: &str) -> String {
    output.split_whitespace().find(|word| word.starts_with("ssw")).unwrap().to_owned()
}

fn json(node: &Node, command: &str) -> Value {
    serde_json::from_str(&node.run(&format!("{command} --json"), 0)).unwrap()
}

/// Waits until a node can list another one in the directory.
fn wait_registered(node: &Node, other: &Machine) {
    let id = other.id();
    wait("the registration", || node.http("/api/directory/ls?name=/node").1.contains(&id).then_some(()));
}

/// Waits until the status of a node has a text.
fn wait_status(node: &Node, text: &str) {
    wait_until(text, || node.status()["parts"].to_string().contains(text));
}

fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    cluster_tests::wait::until_true(what, 3 * DEADLINE, condition).unwrap();
}

#[test]
fn the_first_node_renews_its_certificate_from_a_clock_that_was_ahead() {
    let first = Machine::new();
    first.init();
    first.sign_in_the_future(&first);
    let issuer = first.start();
    first.wait_for_valid_certificate();
    wait_status(&issuer, "the certificate is valid until");
}

#[test]
fn a_node_joins_and_only_its_owner_can_read_the_keys() {
    let (first, second) = (Machine::new(), Machine::new());
    let token = first.init();
    let issuer = first.start();
    fs::write(first.home.join("token"), issuer.run("token create", 0)).unwrap();
    let output =
        said(second.command(&["join", "-"]).stdin(fs::File::open(first.home.join("token")).unwrap()), 0);
    assert_has(&output, &[&second.id(), &format!("smartswitch run --config {}", second.config().display())]);
    let member = second.start();
    wait_registered(&issuer, &second);
    wait("the first node's peers", || {
        fs::read_to_string(first.pki("peers.json")).ok()?.contains(&second.id()).then_some(())
    });
    assert_has(&member.run("token list", 1), &["run the command on the first node"]);
    assert_has(&member.http("/api/status").1, &[&format!("is renewed at {}", first.join_address())]);
    assert_eq!(json(&issuer, "token list")["nodes"][0]["id"], second.id());

    let mode = |path: PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    for machine in [&first, &second] {
        assert_eq!(
            [machine.pki(""), machine.pki("node.key"), machine.config()].map(mode),
            [0o700, 0o600, 0o600]
        );
        let problems = smartswitch(&["check", "--text-only", machine.config().to_str().unwrap()], 0);
        assert_has(&problems, &["no problems"]);
    }
    assert_eq!(mode(first.pki("ca.key")), 0o600);
    assert!(!second.pki("ca.key").exists());
    let secret = token.rsplit('.').next().unwrap();
    assert!(!fs::read_to_string(first.pki("ledger.json")).unwrap().contains(&secret[..20]));
}

#[test]
fn a_wrong_expired_or_revoked_token_changes_nothing() {
    let (first, second) = (Machine::new(), Machine::new());
    let token = first.init();
    second.refuses(&["join", &token], "check that the first node runs");
    let issuer = first.start();
    let (parsed, short): (Token, _) =
        (token.parse().unwrap(), token_in(&issuer.run("token create --ttl 1s", 0)));
    wait("the end of the token", || issuer.http("/api/join/tokens").1.contains("expired").then_some(()));
    assert_has(&issuer.run("token revoke 0000", 1), &["there is no token"]);
    issuer.run("token create --ttl 0s", 2);
    issuer.run(&format!("token revoke {}", parsed.id()), 0);
    assert_eq!(issuer.post_as_page("/api/join/tokens?ttl_s=60"), 403);
    // The revocation outlasts a crash.
    drop(issuer);
    let issuer = first.start();

    let ledger = fs::read(first.pki("ledger.json")).unwrap();
    for (token, message) in [
        ("secret".to_owned(), "not a join token"),
        (token[..token.len() - 4].to_owned(), "incomplete or mistyped"),
        (Token { secret: [0; 16], ..parsed.clone() }.to_string(), "the token is unknown"),
        (Token { pin: [0; 32], ..parsed.clone() }.to_string(), "does not have the expected CA"),
        (short, "has expired"),
        (token, "was revoked"),
    ] {
        second.refuses(&["join", &token], message);
    }
    assert_eq!(fs::read(first.pki("ledger.json")).unwrap(), ledger);
    assert_eq!(
        issuer.metric("smartswitch_join_requests_total"),
        3.0,
        "the server with the wrong CA got no request"
    );
    assert_has(&issuer.run("token list", 0), &[&format!("{}  revoked", parsed.id()), "expired"]);
}

#[test]
fn a_half_finished_command_can_be_repeated() {
    let (first, second) = (Machine::new(), Machine::new());
    let token = first.init();
    fs::remove_file(first.config()).unwrap();
    assert_eq!(first.init().parse::<Token>().unwrap().pin, token.parse::<Token>().unwrap().pin);
    let issuer = first.start();
    second.join(&token);
    let id = second.id();
    // The files in the order in which `join` writes them, without the key.
    let files = [second.pki("ca.crt"), second.pki("peers.json"), second.pki("node.crt"), second.config()];
    for written in 0..=files.len() {
        files[written..].iter().for_each(|file| fs::remove_file(file).unwrap());
        second.join(&token);
        assert_eq!(second.id(), id);
    }
    assert_eq!(json(&issuer, "token list")["nodes"].as_array().unwrap().len(), 1);
}

#[test]
fn existing_configurations_and_identities_are_kept() {
    let [first, second, stranger] = [(); 3].map(|()| Machine::new());
    first.write_config("[embedded]\ncolour = 1\n");
    first.refuses(&["init"], "unknown key `colour`");
    let own = format!("[node]\nrack = 'mine'\n[content]\nlisten = '{}:0'\n", first.address);
    first.write_config(&own);
    first.refuses(&["init", "--rack", "other"], "has another `rack`");
    first.refuses(&["init", "--capacity", "2GiB"], "has a [content] already");
    let token = first.init();
    assert_eq!(fs::read_to_string(first.config()).unwrap(), own);
    let issuer = first.start();

    second.write_config("[node]\nid = '7'\n");
    second.refuses(&["join", &token], "remove that key");
    second.write_config("[embedded]\ncolour = 1\n");
    second.refuses(&["join", &token], "unknown key `colour`");
    second.write_config("");
    fs::create_dir_all(second.home.join("data/directory")).unwrap();
    second.refuses(&["join", &token], "a node with another id has run here");

    stranger.init();
    stranger.refuses(&["init"], "has a [fabric] already");
    stranger.refuses(&["join", &token], "the keys for another fabric");
    drop(issuer);
    first.refuses(&["join", &token], "this is the first node");
}

#[test]
fn idle_and_malformed_connections_are_limited() {
    let (first, second) = (Machine::new(), Machine::new());
    let token = first.init();
    let _issuer = first.start();
    let idle = [(); 8].map(|()| connect(first.join_address()));
    let mut ninth = connect(first.join_address());
    ninth.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    assert_eq!(ninth.read(&mut [0]).unwrap(), 0);
    for mut connection in idle {
        connection.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        _ = connection.read_to_end(&mut Vec::new());
    }
    second.join(&token);
}

#[test]
fn a_certificate_that_has_expired_or_is_of_another_ca_is_not_renewed() {
    let [first, second, stranger] = [(); 3].map(|()| Machine::new());
    let token = first.init();
    stranger.init();
    let _issuer = first.start();
    second.join(&token);
    let (old, now, hour) = (second.certificate(), SystemTime::now(), Duration::from_secs(3600));
    for (ca, until, message) in [
        (&stranger, now + hour, "renewed (invalid peer certificate: UnknownIssuer"),
        (&first, now - hour, "certificate expired"),
    ] {
        let validity = Validity { from: now - 9 * hour, until };
        let certificate =
            Authority::open(&ca.pki("")).unwrap().sign(old.node.unwrap(), &[], validity, &old.public_key);
        fs::write(second.pki("node.crt"), certificate.unwrap()).unwrap();
        let member = second.start();
        wait_status(&member, message);
        assert!(!member.status().to_string().contains("pki node"));
    }
    assert_has(&second.join(&token), &["has joined before"]);
    assert_eq!(second.certificate().node, old.node);
}

#[test]
fn long_certificates_renew_themselves_until_their_node_is_revoked() {
    let [first, second, third] = [(); 3].map(|()| Machine::new());
    let (token, short) = (first.init(), "[join]\ncertificate_life_s = 15");
    first.edit("[join]", short);
    let issuer = first.start();
    let [heir, member] = [&second, &third].map(|machine| (machine.join(&token), machine.start()).1);
    let (old, key) = (third.certificate(), fs::read(third.pki("node.key")).unwrap());
    let outlive = |old: &Facts| {
        let later = old.not_after + Duration::from_secs(2);
        wait("the end of the certificate", || (SystemTime::now() > later).then_some(()));
    };
    outlive(&old);
    wait_registered(&member, &first);
    let new = third.certificate();
    assert!(
        new.is_valid_at(SystemTime::now())
            && first.certificate().not_after < new.not_after + Duration::from_secs(60)
    );
    assert_eq!((new.node, new.names, fs::read(third.pki("node.key")).unwrap()), (old.node, old.names, key));
    let end = old.not_after.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs_f64();
    wait("the new end in the metrics", || {
        let metrics = member.http("/metrics").1;
        let line = metrics.lines().find(|line| line.contains("node.crt"))?;
        (line.rsplit(' ').next()?.parse::<f64>().ok()? > end).then_some(())
    });

    // The first node is lost, and the second one gets its backup.
    second.edit(
        &format!("[join]\nserver = \"{}\"", first.join_address()),
        &format!("[join]\nlisten = \"{}\"", second.join_address()),
    );
    ["ca.key", "ledger.json"]
        .iter()
        .for_each(|name| _ = fs::copy(first.pki(name), second.pki(name)).unwrap());
    drop((issuer, heir));
    second.edit("[join]", short);
    let heir = second.start();
    third.edit(&first.join_address().to_string(), &second.join_address().to_string());
    member.run("reload", 0);
    wait("a renewal", || (!heir.http("/metrics").1.contains("outcome=\"renewed\"} 0")).then_some(()));

    heir.run(&format!("token revoke --node {}", third.id()), 0);
    wait_status(&member, "was revoked");
}

#[test]
fn a_copied_origin_gives_way_to_the_shared_one() {
    let (first, second) = (Machine::new(), Machine::new());
    let token = first.init();
    first.edit("[directory]", "[[origin]]\nname = 'site'\nurl = 'http://old.invalid/'\n[directory]");
    let issuer = first.start();
    assert_has(&second.join(&token), &["origins        site"]);
    let member = second.start();
    first.edit("old.invalid/'", "new.invalid/'\nfleet = true");
    issuer.run("config apply", 0);
    wait_status(&member, "shared version 1");
    assert_eq!(member.status()["config"]["overrides"], serde_json::json!([]));
}
