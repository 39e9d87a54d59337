//! Models: `huggingface_hub` with the real hub, and with a mock that has a CDN, Xet and a gated model.

use serde_json::json;

use crate::client::{get, sha256};
use crate::nodes::Nodes;
use crate::origin::{Flag, Origin, Reply};
use crate::{MIB, assert_comes_once, random};

const COMMIT: &str = "0123456789012345678901234567890123456789";

fn download(nodes: &Nodes, node: usize, arguments: &str) -> String {
    format!(
        "HF_HUB_DISABLE_TELEMETRY=1 HF_ENDPOINT={} python3 \"$PROGRAMS/hub.py\" {arguments}",
        nodes.url(node, "hub")
    )
}

#[test]
fn a_model_of_the_real_hub_comes_once() {
    let nodes =
        Nodes::start("[[origin]]\nname = 'hub'\nurl = 'https://huggingface.co/'\nkind = 'huggingface'");
    let file = "file Xenova/all-MiniLM-L6-v2 onnx/model_quantized.onnx";
    let first = nodes.shell.run(&download(&nodes, 0, file));
    let length: usize = first.split_once(' ').unwrap().1.parse().unwrap();
    let before = nodes.received();
    assert_eq!(nodes.shell.run(&download(&nodes, 1, file)), first);
    let cost = nodes.received() - before;
    println!("{length} bytes cost the origin {before} at the first node, {cost} at the second");
    assert!(before >= length && cost < length / 100);
}

#[test]
fn a_whole_model_of_the_real_hub_is_prefetched() {
    let nodes =
        Nodes::start("[[origin]]\nname = 'hub'\nurl = 'https://huggingface.co/'\nkind = 'huggingface'");
    let model = "timm/resnet18.a1_in1k";
    nodes.shell.run(&nodes.command(0, &format!("get hub/{model} --nodes all")));
    let before = nodes.received();
    let read = nodes.shell.run(&download(&nodes, 1, &format!("file {model} model.safetensors")));
    let length: usize = read.split_once(' ').unwrap().1.parse().unwrap();
    assert!(before >= length && nodes.received() - before < length / 100);
}

/// Starts a hub and its CDN. Each model has the file `weights`, and needs the token `hf_good` until `revoked` is set.
fn mock_hub(weights: &'static [u8], revoked: Flag) -> [Origin; 2] {
    let cdn = Origin::start(move |request| match request.header("authorization") {
        "" if request.target.ends_with(&request.method) => request.file("of-the-cdn", weights),
        _ => Reply::new(403, "a signature is for one method, and comes without a token"),
    });
    let (store, digest, size, xet) = (cdn.address, sha256(weights), weights.len(), "e".repeat(64));
    let hub = Origin::start(move |request| {
        let json = |value: serde_json::Value| {
            Reply::new(200, value.to_string()).with("content-type", "application/json")
        };
        let xet_token = format!("http://{}/xet-read-token", request.header("host"));
        if request.header("authorization") != "Bearer hf_good" || revoked.is_set() {
            Reply::new(401, "{}").with("x-error-code", "GatedRepo")
        } else if request.target.contains("/paged/tree/") && !request.target.contains("cursor=") {
            let next =
                format!("<http://{}{}&cursor=1>; rel=\"next\"", request.header("host"), request.target);
            json(json!([{"type": "directory", "path": "folder", "oid": COMMIT, "size": 0}]))
                .with("link", next)
        } else if request.target.contains("/tree/") {
            let lfs = json!({"oid": digest, "size": size, "pointerSize": 134});
            json(
                json!([{"type": "file", "path": "weights", "oid": COMMIT, "size": size, "lfs": lfs, "xetHash": xet}]),
            )
        } else if request.target.contains("/resolve/") {
            Reply::new(302, "Found")
                .with("location", format!("http://{store}/{xet}?Signature={}", request.method))
                .with("link", format!("<{xet_token}>; rel=\"xet-auth\""))
                .with("x-linked-etag", format!("\"{digest}\""))
                .with("x-linked-size", size)
                .with("x-repo-commit", COMMIT)
                .with("x-xet-hash", &xet)
                .with("x-xet-refresh-route", xet_token)
        } else if request.target.contains("xet-read-token") {
            Reply::new(404, "the client tries to read past the node")
        } else {
            json(json!({"id": "team/model", "sha": COMMIT, "siblings": [{"rfilename": "weights"}]}))
        }
    });
    [hub, cdn]
}

/// Reads a gated model at both nodes. `reads` has the way and the model for each node.
fn read_gated_model(reads: [&str; 2]) {
    let (weights, revoked) = (random(1, 8 * MIB + 1), Flag::new());
    let [hub, cdn] = mock_hub(weights, revoked);
    let nodes =
        Nodes::start(&hub.section("hub", &format!("kind = 'huggingface'\nfollow = ['{}']", cdn.address)));
    let script = |node, read| {
        format!("unset HF_HUB_DISABLE_XET; HF_TOKEN=hf_good {} weights", download(&nodes, node, read))
    };
    let expected = format!("{} {}", sha256(weights), weights.len());
    let read = |node| assert_eq!(nodes.shell.run(&script(node, reads[node])), expected);
    assert_comes_once(weights.len(), || hub.sent() + cdn.sent(), read);
    revoked.set();
    nodes.shell.assert_fails(&script(1, "file team/model"), "GatedRepoError");
    for (node, revision) in [(0, "main"), (0, COMMIT), (1, "main"), (1, COMMIT)] {
        let url = nodes.url(node, &format!("hub/team/model/resolve/{revision}/weights"));
        get(&url, &[("authorization", "Bearer hf_good")]).assert(401, b"{}");
    }
}

#[test]
fn a_gated_file_comes_once_from_the_cdn() {
    read_gated_model(["file team/model"; 2]);
}

#[test]
fn a_snapshot_comes_once_though_its_list_offers_xet() {
    read_gated_model(["snapshot team/model"; 2]);
}

#[test]
fn equal_weights_of_two_models_come_once() {
    read_gated_model(["file team/model", "file team/fork"]);
}

#[test]
fn a_gated_model_is_prefetched_with_the_token_and_forgotten() {
    let weights = random(1, 8 * MIB + 1);
    let [hub, cdn] = mock_hub(weights, Flag::new());
    let nodes =
        Nodes::start(&hub.section("hub", &format!("kind = 'huggingface'\nfollow = ['{}']", cdn.address)));
    let bring = nodes.command(0, "get hub/team/paged@refs/pr/1 --nodes all --pin 1h");
    nodes.shell.assert_fails(&bring, "HF_TOKEN");
    nodes.shell.run(&format!("HF_TOKEN=hf_good {bring}"));
    assert_eq!(hub.requests()[0].target, "/api/models/team/paged/revision/refs%2Fpr%2F1");
    let read = |node| {
        _ = nodes
            .shell
            .run(&format!("HF_TOKEN=hf_good {}", download(&nodes, node, "file team/paged weights")))
    };
    (0..2).for_each(read);
    assert!(cdn.sent() < weights.len() * 101 / 100);
    nodes.shell.run(&nodes.command(0, "forget hub/team/paged"));
    assert_comes_once(weights.len(), || cdn.sent(), read);
}
