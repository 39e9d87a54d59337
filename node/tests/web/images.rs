//! Images: skopeo and containerd with a registry that has a token server.

use cluster_tests::loopback::free_address;
use cluster_tests::rack::Process;
use cluster_tests::scratch::Scratch;

use crate::assert_comes_once;
use crate::client::{Shell, get};
use crate::mirror::Mirror;
use crate::nodes::{LISTEN, Nodes, listener};
use crate::origin::{Origin, start_server};
use crate::support::{DEADLINE, assert_has, wait};

/// The random bytes in the layer that `image.py` makes.
const LAYER_BYTES: usize = 8_000_000;
const COPY: &str = "skopeo --insecure-policy copy --src-tls-verify=false --dest-tls-verify=false";
const ALICE: Option<&str> = Some("alice:secret");
/// The repository that only alice may pull from.
const PRIVATE: &str = "team/app";
/// The repository for which `tokens.py` gives anonymous pull tokens.
const PUBLIC: &str = "public/app";
/// The line of the manual's `hosts.toml`. Without `capabilities`, containerd would also push to the mirror.
const CAPABILITIES: &str = "capabilities = ['pull', 'resolve']";

/// Two nodes in front of a registry.
struct Registry {
    nodes: Nodes,
    origin: Origin,
    tokens: Process,
    server: Process,
    shell: Shell,
}

impl Registry {
    /// Starts everything, and pushes the private image through a node.
    fn start() -> Self {
        let shell = Shell::new();
        let [tokens, address] = [free_address().unwrap(), free_address().unwrap()];
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: registry}}}}\nhttp: {{addr: '{address}'}}\n\
             auth: {{token: {{realm: 'http://{tokens}/token', service: registry, issuer: tokens, rootcertbundle: tokens.crt}}}}\n"
        );
        shell.write("registry.yml", config);
        let tokens = start_server(
            &shell,
            tokens,
            &format!("python3 \"$PROGRAMS/tokens.py\" {} tokens.crt", tokens.port()),
        );
        let server = start_server(&shell, address, "docker-registry serve registry.yml");
        let origin = Origin::before(address);
        let nodes = Nodes::start(&origin.section("images", &format!("kind = 'registry'\n{LISTEN}")));
        let registry = Self { nodes, origin, tokens, server, shell };
        registry.push(PRIVATE);
        registry
    }

    /// Makes an image with a new layer, and pushes it through a node with the tag 1.
    fn push(&self, repository: &str) {
        self.shell.run(&format!("python3 \"$PROGRAMS/image.py\" {repository}"));
        self.shell.run(&format!(
            "{COPY} --dest-creds=alice:secret oci:{repository}:1 {}",
            self.image(0, repository)
        ));
    }

    fn image(&self, node: usize, repository: &str) -> String {
        format!("{}/{repository}:1", listener(&self.nodes[node], "images").replace("http:", "docker:"))
    }

    /// Returns the digest of the layer that was pushed to a repository.
    fn layer(&self, repository: &str) -> String {
        format!("sha256:{}", self.shell.run(&format!("ls -S {repository}/blobs/sha256 | head -1")))
    }

    fn blob_url(&self, node: usize, repository: &str, digest: &str) -> String {
        format!("{}/v2/{repository}/blobs/{digest}", listener(&self.nodes[node], "images"))
    }

    /// Pulls with a skopeo that has no state. Returns its errors if it fails.
    fn skopeo(&self, node: usize, repository: &str, login: Option<&str>) -> Result<(), String> {
        let login = login.map_or("--src-no-creds".to_owned(), |login| format!("--src-creds={login}"));
        attempt(&Shell::new(), &format!("{COPY} {login} {} dir:pulled", self.image(node, repository)))
    }

    /// Pulls with a new containerd. Returns its errors if it fails.
    fn containerd(&self, node: usize, repository: &str, login: Option<&str>) -> Result<(), String> {
        // containerd names the registry with `?ns=`, so the shared address is its mirror.
        let mirror = listener(&self.nodes[node], "files");
        self.shell.write("hosts/_default/hosts.toml", format!("[host.'{mirror}']\n{CAPABILITIES}"));
        self.containerd_with_hosts(repository, login)
    }

    /// The same with the mirrors that the folder `hosts` names.
    fn containerd_with_hosts(&self, repository: &str, login: Option<&str>) -> Result<(), String> {
        // The path of a Unix socket must be short.
        let (scratch, shell) = (Scratch::new("containerd").unwrap(), &self.shell);
        let (place, registry) = (scratch.path().display(), self.origin.address);
        let unused = "['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt', 'io.containerd.snapshotter.v1.aufs']";
        shell.write("containerd.toml", format!("version = 2\ndisabled_plugins = {unused}"));
        let start = format!(
            "exec containerd -c containerd.toml --root {place}/root --state {place}/state -a {place}/socket"
        );
        let mut daemon = Process::start("containerd", scratch.path(), &mut shell.command(&start)).unwrap();
        daemon.wait_ready("its socket", DEADLINE, |_| scratch.path().join("socket").exists()).unwrap();
        let login = login.map_or(String::new(), |login| format!("-u {login}"));
        attempt(
            shell,
            &format!(
                "ctr -a {place}/socket content fetch --hosts-dir hosts {login} {registry}/{repository}:1"
            ),
        )
    }
}

type Client = fn(&Registry, usize, &str, Option<&str>) -> Result<(), String>;

fn attempt(shell: &Shell, script: &str) -> Result<(), String> {
    let output = shell.command(script).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
fn skopeo_pulls_a_private_image_once() {
    let registry = Registry::start();
    let pull = |node| registry.skopeo(node, PRIVATE, ALICE).unwrap();
    assert_comes_once(LAYER_BYTES, || registry.origin.sent(), pull);
    for node in 0..2 {
        assert_has(&registry.skopeo(node, PRIVATE, Some("alice:wrong")).unwrap_err(), &["denied"]);
    }
    let layers = [0, 1].map(|node| registry.blob_url(node, PRIVATE, &registry.layer(PRIVATE)));
    layers.iter().for_each(|layer| assert_eq!(get(layer, &[]).status, 401));
    registry.origin.leave();
    layers.iter().for_each(|layer| assert_eq!(get(layer, &[]).status, 502));
}

#[test]
fn a_private_image_is_prefetched_with_the_saved_login() {
    let registry = Registry::start();
    let (nodes, shell) = (&registry.nodes, &registry.shell);
    // The tag 2 is an index that lists the same image.
    shell.run(&format!(
        "python3 \"$PROGRAMS/index.py\" {PRIVATE}; {COPY} --all --dest-creds=alice:secret oci:{PRIVATE}:2 {}",
        registry.image(0, PRIVATE).replace("app:1", "app:2")
    ));
    let bring = |arguments| nodes.command(1, &format!("get images/{PRIVATE}{arguments} --nodes all"));
    shell.assert_fails(&bring(":1"), "docker login");
    shell.run(&format!(
        "skopeo login --tls-verify=false --authfile .docker/config.json -u alice -p secret {}",
        registry.origin.address
    ));
    shell.assert_fails(&bring(":2 --platform linux/s390x"), "one of linux/riscv64");
    let before = registry.origin.sent();
    let said = shell.run(&bring(":2 --platform linux/riscv64 --pin 1h"));
    assert_eq!(said.matches("in 4 files, pinned").count(), 2, "{said}");
    shell.run(&bring(":1"));
    (0..2).for_each(|node| registry.skopeo(node, PRIVATE, ALICE).unwrap());
    assert!(registry.origin.sent() - before < LAYER_BYTES * 105 / 100);
    assert_eq!(nodes[1].metric("smartswitch_content_pinned_bytes") as usize / LAYER_BYTES, 1);

    shell.assert_fails(&nodes.command(0, &format!("forget images/{PRIVATE}:1")), "without a tag");
    shell.run(&nodes.command(0, &format!("forget images/{PRIVATE}")));
    assert_eq!(nodes[1].metric("smartswitch_content_pinned_bytes"), 0.0);
    let pull = |node| registry.skopeo(node, PRIVATE, ALICE).unwrap();
    assert_comes_once(LAYER_BYTES, || registry.origin.sent(), pull);
}

#[test]
fn a_public_image_is_prefetched_through_a_node_without_the_origin() {
    let registry = Registry::start();
    registry.push(PUBLIC);
    let nodes = Nodes::start_each([&registry.origin.section("images", "kind = 'registry'"), ""]);
    let said = nodes.shell.run(&nodes.command(1, &format!("get images/{PUBLIC}:1 --nodes all")));
    assert_eq!(said.matches("in 3 files").count(), 2, "{said}");
    let listed = nodes.shell.run(&nodes.command(1, &format!("ls images/v2/{PUBLIC}/blobs")));
    assert!(listed.contains("7.63 MiB  100 % cached  sha256:"), "{listed}");
}

#[test]
fn where_sums_an_image_by_the_name_that_get_takes() {
    let registry = Registry::start();
    let (nodes, shell) = (&registry.nodes, &registry.shell);
    let find = nodes.command(0, &format!("where images/{PRIVATE}:1"));
    shell.assert_fails(&find, "docker login");
    shell.run(&format!(
        "skopeo login --tls-verify=false --authfile .docker/config.json -u alice -p secret {}",
        registry.origin.address
    ));
    // The blobs are private, and no node has them yet.
    assert_has(&shell.run(&find), &["7.63 MiB in 3 files", "cannot look up"]);
    shell.run(&nodes.command(0, &format!("get images/{PRIVATE}:1 --nodes all")));
    let lines = ["on disk    node 1 (r1): 100 %", "on disk    node 2 (r2): 100 %"];
    let shown = wait("both copies", || {
        Some(shell.run(&find)).filter(|shown| lines.iter().all(|line| shown.contains(line)))
    });
    assert!(shown.starts_with(&format!("images/{PRIVATE}:1  7.63 MiB in 3 files")), "{shown}");
}

#[test]
fn root_containerd_pulls_a_private_image_once() {
    let registry = Registry::start();
    let pull = |node| {
        let errors = registry.containerd(node, PRIVATE, Some("alice:wrong")).unwrap_err();
        assert_has(&errors, &["authorization failed"]);
        registry.containerd(node, PRIVATE, ALICE).unwrap();
    };
    assert_comes_once(LAYER_BYTES, || registry.origin.sent(), pull);
}

#[test]
fn root_skopeo_and_containerd_pull_with_the_settings_of_a_mirror() {
    let registry = Registry::start();
    registry.push(PUBLIC);
    let address = registry.origin.address;
    let mirror = Mirror::start(&[&format!("registry=http://{address}")]);
    let hosts = mirror.setting(&format!("containerd, in /etc/containerd/certs.d/{address}/hosts.toml"));
    registry.shell.write(&format!("hosts/{address}/hosts.toml"), hosts);
    let pull = |round| match round {
        0 => _ = mirror.shell.run(&mirror.setting("skopeo").replace("IMAGE", &format!("{PUBLIC}:1"))),
        _ => registry.containerd_with_hosts(PUBLIC, None).unwrap(),
    };
    assert_comes_once(LAYER_BYTES, || registry.origin.sent(), pull);
}

/// Pulls both images once. Then the registry and its token server stop, and only the public image can be pulled.
fn pull_during_an_outage(pull: Client) {
    let mut registry = Registry::start();
    registry.push(PUBLIC);
    pull(&registry, 0, PRIVATE, ALICE).unwrap();
    let pushed = registry.server.output().len();
    pull(&registry, 0, PUBLIC, None).unwrap();
    // The node learns that the blobs are public from its own anonymous HEAD for the first one.
    wait("the node's HEAD of a blob", || {
        let log = registry.server.output();
        let is_head =
            |line: &str| line.contains(&format!("\"HEAD /v2/{PUBLIC}/blobs/")) && line.contains("\" 200 ");
        log[pushed..].lines().any(is_head).then_some(())
    });
    // The registry logs a response before it sends it. A further round trip lets the last one reach the node.
    assert_eq!(get(&registry.blob_url(0, PRIVATE, &registry.layer(PRIVATE)), &[]).status, 401);

    registry.origin.leave();
    registry.server.kill();
    registry.tokens.kill();
    pull(&registry, 0, PUBLIC, None).unwrap();
    for login in [None, ALICE] {
        pull(&registry, 0, PRIVATE, login).unwrap_err();
    }
    // The digest of the private layer opens it in neither repository.
    for repository in [PRIVATE, PUBLIC] {
        assert_eq!(get(&registry.blob_url(0, repository, &registry.layer(PRIVATE)), &[]).status, 502);
    }
}

#[test]
fn skopeo_pulls_only_a_public_image_during_an_outage() {
    pull_during_an_outage(Registry::skopeo);
}

#[test]
fn root_containerd_pulls_only_a_public_image_during_an_outage() {
    pull_during_an_outage(Registry::containerd);
}
