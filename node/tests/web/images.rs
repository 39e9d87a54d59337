//! Images: skopeo and containerd with a registry that has a token server.

use cluster_tests::loopback::free_address;
use cluster_tests::rack::Process;
use cluster_tests::scratch::Scratch;

use crate::assert_comes_once;
use crate::client::{Shell, get};
use crate::nodes::{LISTEN, Nodes, listener};
use crate::origin::{Origin, start_server};
use crate::support::DEADLINE;

/// The random bytes in the layer that `image.py` makes.
const LAYER_BYTES: usize = 8_000_000;
const COPY: &str = "skopeo --insecure-policy copy --src-tls-verify=false --dest-tls-verify=false";

/// Two nodes in front of a private registry.
struct Registry {
    nodes: Nodes,
    origin: Origin,
    _servers: [Process; 2],
    shell: Shell,
}

impl Registry {
    /// Starts everything, and pushes the image `team/app:1` through a node.
    fn start() -> Self {
        let shell = Shell::new();
        let [tokens, address] = [free_address().unwrap(), free_address().unwrap()];
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: registry}}}}\nhttp: {{addr: '{address}'}}\n\
             auth: {{token: {{realm: 'http://{tokens}/token', service: registry, issuer: tokens, rootcertbundle: tokens.crt}}}}\n"
        );
        shell.write("registry.yml", config);
        let _servers = [
            start_server(
                &shell,
                tokens,
                &format!("python3 \"$PROGRAMS/tokens.py\" {} tokens.crt", tokens.port()),
            ),
            start_server(&shell, address, "docker-registry serve registry.yml"),
        ];
        let origin = Origin::before(address);
        let nodes = Nodes::start(&origin.section("images", &format!("kind = 'registry'\n{LISTEN}")));
        shell.run("python3 \"$PROGRAMS/image.py\" image");
        shell.run(&format!("{COPY} --dest-creds=alice:secret oci:image:1 {}", image(&nodes, 0)));
        Self { nodes, origin, _servers, shell }
    }
}

fn image(nodes: &Nodes, node: usize) -> String {
    listener(&nodes[node], "images").replace("http:", "docker:") + "/team/app:1"
}

#[test]
fn skopeo_pulls_a_private_image_once() {
    let Registry { nodes, origin, shell, .. } = &Registry::start();
    let pull = |node, user| format!("{COPY} --src-creds={user} {} dir:pulled-{node}", image(nodes, node));
    assert_comes_once(LAYER_BYTES, || origin.sent(), |node| _ = shell.run(&pull(node, "alice:secret")));
    let digest = shell.run("ls -S pulled-0 | head -1");
    let layers =
        [0, 1].map(|node| format!("{}/v2/team/app/blobs/sha256:{digest}", listener(&nodes[node], "images")));
    (0..2).for_each(|node| shell.assert_fails(&pull(node, "alice:wrong"), "denied"));
    layers.iter().for_each(|layer| assert_eq!(get(layer, &[]).status, 401));
    origin.leave();
    layers.iter().for_each(|layer| assert_eq!(get(layer, &[]).status, 502));
}

/// containerd names the registry with `?ns=`, so the shared address is its mirror.
#[test]
fn root_containerd_pulls_a_private_image_once() {
    let Registry { nodes, origin, shell, .. } = &Registry::start();
    let pull = |node| {
        // The path of a Unix socket must be short.
        let scratch = Scratch::new("containerd").unwrap();
        let (place, registry) = (scratch.path().display(), origin.address);
        let unused = "['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt', 'io.containerd.snapshotter.v1.aufs']";
        shell.write("containerd.toml", format!("version = 2\ndisabled_plugins = {unused}"));
        let start = format!(
            "exec containerd -c containerd.toml --root {place}/root --state {place}/state -a {place}/socket"
        );
        let mut daemon = Process::start("containerd", scratch.path(), &mut shell.command(&start)).unwrap();
        daemon.wait_ready("its socket", DEADLINE, |_| scratch.path().join("socket").exists()).unwrap();
        shell.write("hosts/_default/hosts.toml", format!("[host.'{}']", listener(&nodes[node], "files")));
        let fetch = |user| {
            format!("ctr -a {place}/socket content fetch --hosts-dir hosts -u {user} {registry}/team/app:1")
        };
        shell.assert_fails(&fetch("alice:wrong"), "authorization failed");
        shell.run(&fetch("alice:secret"));
    };
    assert_comes_once(LAYER_BYTES, || origin.sent(), pull);
}
