//! `smartswitch demo switch`: two racks in network namespaces, each with a node as its switch. The demo sends real packets, and reads
//! from the nodes' counters who has answered. It fails if that is not the one whom the step is to show.
//!
//! | module | contents |
//! |---|---|
//! | `host` | a network namespace |
//! | `racks` | the hosts, their links, and the configurations of the nodes |
//! | `counters` | reads the metrics of a node |
//! | `keys`, `file`, `stream` | the steps: memcached, NDN, and a filter |
//! | `commands` | the commands that the user may try afterwards |

mod commands;
mod counters;
mod file;
mod host;
mod keys;
mod racks;
mod stream;

use std::error::Error;
use std::path::Path;

use fabric_switch::programs;
use nix::unistd::geteuid;
use node_part::terminal::{say, say_lines};
use reqwest::Client;
use tokio::task::spawn_blocking;

use super::fleet::Fleet;
use super::origin::{MODEL, MODEL_BYTES, Origin};
use super::{TIMEOUT, knows_all};
use racks::{PICTURE, Racks};
use stream::Collector;

type Failure = Box<dyn Error>;

/// The device from which a node creates its host interface.
const TUN_DEVICE: &str = "/dev/net/tun";

pub(super) async fn show(once: bool) -> Result<(), Failure> {
    check_machine()?;
    let racks = Racks::build()?;
    // From here on, this thread's requests for counters come from the router.
    racks.router.enter()?;
    let client = Client::builder().no_proxy().tls_certs_only([]).timeout(TIMEOUT).build()?;
    let origin = Origin::serve(racks.origin_listener()?, &[(MODEL, MODEL_BYTES), (file::NAME, file::BYTES)])?;
    let collector = Collector::open(&racks)?;
    let mut fleet = Fleet::create()?;
    say(format_args!("Starting two racks. Configurations and logs are in {}", fleet.folder().display()));
    say_lines(PICTURE);
    racks.start_nodes(&mut fleet).await?;
    for rack in &racks.racks {
        let has_peer = async || {
            let host = rack.node.clone();
            let count = racks.racks.len();
            let ask = move || host.run(|| Ok(knows_all("127.0.0.1:9311", count)));
            spawn_blocking(ask).await.ok()?.ok()?
        };
        fleet.wait(rack.number.into(), "find the other node", has_peer).await?;
    }
    let steps = async {
        keys::show(&racks.racks[0], &client).await?;
        file::show(&racks, &origin, &client).await?;
        stream::show(&racks, &collector, &client).await
    };
    tokio::select! {
        shown = steps => shown?,
        failure = fleet.failure() => return Err(failure.into()),
    }
    if once {
        return Ok(());
    }
    commands::offer(&racks, fleet.folder())?;
    say_lines("\nready: the racks stay until Ctrl-C");
    tokio::select! {
        error = collector.print_forever() => Err(error.into()),
        failure = fleet.failure() => Err(failure.into()),
    }
}

/// Fails with a list of all that the demo lacks here.
fn check_machine() -> Result<(), String> {
    let mut missing = Vec::new();
    if !cfg!(feature = "dpdk") {
        missing.push(
            "DPDK, which this binary was built without: install libdpdk-dev and pkg-config, and build it with the feature `dpdk`",
        );
    }
    if !geteuid().is_root() {
        missing.push("root, to create network namespaces: run it with sudo");
    }
    if programs::ip("-Version").is_err() {
        missing.push("the program `ip`: install iproute2");
    }
    if !Path::new(TUN_DEVICE).exists() {
        missing.push("/dev/net/tun: run `modprobe tun`, or give the container that device");
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(format!("`demo switch` needs\n- {}\n`smartswitch demo` needs none of that.", missing.join("\n- ")))
}

/// Fails if a request was answered by somebody else than the step is to show.
fn expect_answerer(found: &str, expected: &str) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    Err(format!("the answer should have come from {expected}, but came from {found}"))
}
