//! The control experiment, which makes receiving expensive for the client and the servers.
//!
//! If the accounts are sound, the added time appears in that of the other hosts, and not in that of the box. The control also lowers the
//! rate of gets, so it shows how much the box's time depends on the speed of the client.

use std::iter;

use cluster_tests::RackError;
use cluster_tests::rack::{Rack, run};

/// The number of firewall rules that each received packet is compared with.
const RULES: usize = 500;
/// A rule that matches no packet of the rack.
const RULE: &str = "add rule ip control input ip saddr 192.0.2.1 drop\n";
const CHAIN: &str =
    "add table ip control\nadd chain ip control input { type filter hook input priority 0; }\n";

/// Gives the client and the servers a long chain of firewall rules.
pub(super) fn slow_down_other_hosts(rack: &Rack) -> Result<(), RackError> {
    run_nft(rack, &format!("{CHAIN}{}", RULE.repeat(RULES)))
}

/// Removes the firewall rules of [`slow_down_other_hosts`].
pub(super) fn restore_other_hosts(rack: &Rack) -> Result<(), RackError> {
    run_nft(rack, "delete table ip control\n")
}

/// Runs an nftables script on the client and on each server.
fn run_nft(rack: &Rack, script: &str) -> Result<(), RackError> {
    let servers = rack.servers().iter().map(|server| &server.host);
    for host in iter::once(rack.client(0)).chain(servers) {
        run(host.command("nft")?.args(["-f", "-"]), script)?;
    }
    Ok(())
}
