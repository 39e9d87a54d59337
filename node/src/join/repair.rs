//! `smartswitch join` on a machine that is configured already. It gets a certificate and the present peers, and may start again.

use fabric_quic::pki::date;
use fabric_quic::pki::files::Readers;
use naming::{Host, HostPort};
use naming_directory_part::left_marker;
use node_join::Token;
use node_join::message::Welcome;
use node_part::BoxError;
use node_part::terminal::say;

use super::certificate::install;
use super::changes::Changes;
use super::machine::{Machine, MachineOptions};
use super::setup::{IS_ISSUER, next};

/// Refuses an `--address` that the configuration does not have, because the configuration stays as it is.
pub(super) fn check_address(machine: &Machine, options: &MachineOptions) -> Result<(), BoxError> {
    let (Some(wanted), Some(configured)) = (&options.address, configured_host(machine)) else {
        return Ok(());
    };
    if wanted.host == configured {
        return Ok(());
    }
    let remedy = "change `listen` and `address` in [fabric], and leave --address out";
    Err(format!("{} has the address {configured}; {remedy}", machine.config.display()).into())
}

/// Returns the host at which other nodes reach this one, by its `[fabric]`.
pub(super) fn configured_host(machine: &Machine) -> Option<Host> {
    let text = machine.value("fabric", "address").or(machine.value("fabric", "listen"))?.as_str()?;
    text.parse::<HostPort>().map(|address| address.host()).ok().or_else(|| text.parse().ok())
}

/// Prepares the changes with which a node finds its fleet at the next start, also after it has left.
pub(super) fn stage_return(
    changes: &mut Changes,
    machine: &Machine,
    welcome: &Welcome,
) -> Result<(), BoxError> {
    let (issuer, address) = welcome.issuer;
    let mut peers = welcome.peers.clone();
    peers.remove(&welcome.node.to_string());
    // A node reads only the first few.
    while peers.len() >= naming_directory_part::MAX_REMEMBERED_PEERS {
        peers.pop_last();
    }
    peers.insert(issuer.to_string(), address);
    let path = machine.peers_file();
    changes.folder(path.parent().unwrap_or(&path))?;
    changes.replace_at_commit(&path, &serde_json::to_string(&peers)?, Readers::All)?;
    changes.remove_at_commit(left_marker(&machine.data));
    Ok(())
}

pub(super) fn repair(machine: &Machine, token: &Token, welcome: &Welcome) -> Result<(), BoxError> {
    let node = machine.node.id;
    if welcome.issuer.0.0 == node {
        return Err(IS_ISSUER.into());
    }
    let files = machine.files();
    let has_left = left_marker(&machine.data).exists();
    let mut changes = Changes::new(machine.service.clone());
    changes.file(&files.ca, &welcome.ca, Readers::All)?;
    stage_return(&mut changes, machine, welcome)?;
    let identity = changes.make(&[&files.certificate], || install(&files, node, &welcome.certificate))?;
    changes.commit()?;

    let until = date(identity.expires());
    say(format_args!("node {node} has joined before; its new certificate is valid until {until}"));
    if has_left {
        say(format_args!("it had left the fleet, and may start again"));
    }
    let server = &token.server;
    let configured = machine.value("join", "server").and_then(|server| server.as_str()?.parse().ok());
    if machine.value("join", "listen").is_some() {
        let ca_key = files.ca.with_file_name("ca.key");
        say(format_args!(
            "the issuer has moved: replace `listen` in [join] by `server = \"{server}\"`, and delete {}",
            ca_key.display()
        ));
    } else if configured.as_ref() != Some(server) {
        say(format_args!("set `server = \"{server}\"` in [join]"));
    }
    next("Start or restart the node, unless it runs and reaches the fleet:", &machine.start_command());
    Ok(())
}
