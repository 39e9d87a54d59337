//! `smartswitch demo`: three nodes and an origin on the loopback interface. A client reads one file through each node, and the origin
//! counts what it sends.
//!
//! The origin runs in this process. The nodes are child processes with ordinary configurations. The module `switch` has the second demo.

mod commands;
mod fleet;
mod origin;
mod switch;

use std::error::Error;
use std::time::Duration;

use clap::{Args, Subcommand};
use node_part::admin::Admin;
use node_part::terminal::{say, say_lines};
use node_part::tls;
use reqwest::{Client, Response};
use serde_json::Value;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;

use crate::telemetry::Telemetry;
use fleet::{Fleet, Node};
use origin::{MODEL, Origin};

/// The name of the origin at the nodes.
const ORIGIN: &str = "demo";
/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(60);
const MIB: f64 = 1_048_576.0;

const ABOUT: &str = "\
It needs no root and no internet, and takes free ports of the loopback interface. Its last line begins with `ready:`. \
Ctrl-C stops the nodes and removes their files.

Manual: docs/fleet.md";

const ABOUT_SWITCH: &str = "\
It needs root, iproute2 and a binary with DPDK, but no internet, no NIC and no huge pages. The machine's own network stays \
as it is. Its last line begins with `ready:`. Ctrl-C stops the nodes, and removes their files and the namespaces.

Manual: docs/packet-path.md";

/// Options of `demo`.
#[derive(Debug, Args)]
#[command(after_help = ABOUT)]
pub struct DemoOptions {
    #[command(subcommand)]
    other: Option<OtherDemo>,
    /// End after the reads, and do not wait for Ctrl-C.
    #[arg(long, global = true)]
    once: bool,
    /// Be a node of the demo with this number.
    #[arg(long, hide = true, requires = "node")]
    of: Option<u64>,
    /// The id of that node.
    #[arg(long, hide = true, requires = "of")]
    node: Option<usize>,
}

#[derive(Debug, Subcommand)]
enum OtherDemo {
    /// Build two racks in network namespaces, and show that their switches answer by name. Needs root.
    #[command(after_help = ABOUT_SWITCH)]
    Switch,
}

/// Runs the demo until it is told to stop.
///
/// # Errors
/// If a node does not start, fails a read, or ends. The message has the end of its log.
pub fn demo(
    options: &DemoOptions,
    telemetry: Telemetry,
    version: &'static str,
) -> Result<(), Box<dyn Error>> {
    if let Some((demo, id)) = options.of.zip(options.node) {
        return fleet::run_node(demo, id, telemetry, version);
    }
    tls::install_provider();
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        // The handlers come first, so that no signal ends the process while it has files.
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = signal(SignalKind::hangup())?;
        let mut quit = signal(SignalKind::quit())?;
        let showing = async {
            match options.other {
                None => show(options.once).await,
                Some(OtherDemo::Switch) => switch::show(options.once).await,
            }
        };
        // A signal drops the future, and with it the fleet.
        tokio::select! {
            shown = showing => return shown,
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            _ = quit.recv() => {}
        }
        say_lines("\nThe nodes are stopped, and their files are removed.");
        Ok(())
    })
}

async fn show(once: bool) -> Result<(), Box<dyn Error>> {
    let client = Client::builder().no_proxy().tls_certs_only([]).timeout(TIMEOUT).build()?;
    let origin = Origin::start().map_err(|error| format!("cannot start the origin on 127.0.0.1: {error}"))?;
    let mut fleet = Fleet::start(origin.address)?;
    say(format_args!(
        "Starting three nodes and an origin. Configurations and logs are in {}",
        fleet.folder().display()
    ));
    let nodes = fleet.wait_ready().await?;
    for node in &nodes {
        let has_peers = async || {
            let admin = node.admin.clone();
            let count = nodes.len();
            spawn_blocking(move || knows_all(&admin, count)).await.ok()?
        };
        fleet.wait(node.id, "find the other nodes", has_peers).await?;
    }
    read_through_each(&client, &origin, &nodes).await?;
    if once {
        return Ok(());
    }
    say_lines("\nTry these in another terminal:\n\n");
    commands::list(origin.address, &nodes).iter().for_each(|line| say(format_args!("  {line}")));
    say(format_args!(""));
    say(format_args!("ready: the page is at {}/ and Ctrl-C ends the demo", nodes[0].admin));
    Err(fleet.failure().await.into())
}

/// Returns `Some` if a node knows that all `count` nodes are up and have the origin. Before that it might not use its peers.
///
/// Only a caller on the node's own machine has the right to ask this. The call blocks while the node asks the origin, so it needs a thread.
fn knows_all(admin: &str, count: usize) -> Option<()> {
    let query = [("name", format!("/files/{ORIGIN}/{MODEL}"))];
    let found: Value = Admin::new(admin).get("/api/content/where", &query).ok()?;
    (found["origins"].as_array()?.len() == count).then_some(())
}

/// Reads the model through each node, and prints the origin's count after each read.
async fn read_through_each(client: &Client, origin: &Origin, nodes: &[Node]) -> Result<(), String> {
    let (content, mib) = (origin.content(MODEL), |bytes: usize| bytes as f64 / MIB);
    say_lines(format!(
        "\nA client in each rack reads {MODEL} ({:.1} MiB) through its node:\n\n",
        mib(content.len())
    ));
    say(format_args!("  node  rack         bytes came from  the origin has sent"));
    for Node { id, rack, files, .. } in nodes {
        let failed = |error| format!("cannot read {MODEL} through node {id}: {error}");
        let response = client.get(format!("{files}/{ORIGIN}/{MODEL}")).send().await;
        let response = response.and_then(Response::error_for_status).map_err(failed)?;
        let source = source(&response);
        if response.bytes().await.map_err(failed)? != content {
            return Err(format!("node {id} returned data that differs from the origin's"));
        }
        say(format_args!("  {id:<4}  {rack:<11}  {source:<15}  {:.1} MiB", mib(origin.bytes_sent(MODEL))));
    }
    let (read, sent) = (nodes.len() * content.len(), origin.bytes_sent(MODEL));
    let times = match sent == content.len() {
        true => "once".to_owned(),
        false => format!("{:.2} times", sent as f64 / content.len() as f64),
    };
    say_lines(format!("\nThe clients read {:.1} MiB. The origin sent the file {times}.", mib(read)));
    Ok(())
}

/// Returns where the first bytes of a response came from, such as `origin` or `node 1`.
fn source(response: &Response) -> String {
    let source = response.headers().get("x-cache").and_then(|value| value.to_str().ok()).unwrap_or("unknown");
    source
        .strip_prefix("node ")
        .map_or(source.to_owned(), |id| format!("node {}", id.trim_start_matches('0')))
}
