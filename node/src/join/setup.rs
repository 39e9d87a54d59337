//! `smartswitch init` and `smartswitch join`.
//!
//! An error removes what they have made. If they are killed, the next run uses the keys that it finds.

use std::io::Read as _;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use fabric_quic::pki::files::Readers;
use fabric_quic::pki::{Authority, Facts, Validity};
use naming::HostPort;
use naming_directory_part::{records, revocation};
use node_join::message::{Reply, Request, Welcome};
use node_join::{Token, origins};
use node_part::BoxError;
use node_part::terminal::say;
use rcgen::{CertificateParams, KeyPair, PublicKeyData as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use super::address::Address;
use super::certificate::install;
use super::changes::Changes;
use super::issuer::{Issuer, LEDGER};
use super::kind::Role;
use super::machine::{Machine, MachineOptions, default_address, private_network, shell_word};
use super::repair;
use super::sections::{self, Membership, name_of};
use super::tls::{self, Credentials};
use super::{CERTIFICATE_LIFE, FABRIC_PORT, JOIN_PORT};
use crate::service;
use crate::sharing::state;

pub(super) const IS_ISSUER: &str = "this is the first node of the fleet; run the command on another machine";
const CA_DAYS: u32 = 3650;
const FIRST_TOKEN_TTL: Duration = Duration::from_secs(24 * 3600);
/// The most bytes of standard input that are read as a token.
const MAX_INPUT_BYTES: u64 = 4096;

const EXAMPLES: &str = "\
Examples:
  smartswitch init --rack fra/rack1         on the first machine; prints a token
  smartswitch join TOKEN --rack fra/rack2   on each further machine
  smartswitch join - < token.txt            hides the token from `ps`

Manual: docs/joining.md";

/// Options of `init`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct InitOptions {
    #[command(flatten)]
    machine: MachineOptions,
}

/// Options of `join`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct JoinOptions {
    /// The token that `init` or `token create` has printed, or `-` to read it from standard input.
    #[arg(value_name = "TOKEN")]
    token: String,
    #[command(flatten)]
    machine: MachineOptions,
}

pub(super) fn init(options: &InitOptions) -> Result<(), BoxError> {
    let machine = Machine::find(&options.machine)?;
    let (pki, files, node) = (machine.pki(), machine.files(), machine.node.id);
    let (ca_key, ledger) = (pki.join("ca.key"), pki.join(LEDGER));
    if machine.existing.contains_key("fabric") {
        let remedy = "`smartswitch token create` on the first node prints a command for further machines";
        return Err(format!("{} has a [fabric] already; {remedy}", machine.config.display()).into());
    }
    if files.ca.exists() && !ca_key.exists() {
        return Err(other_fabric(&machine));
    }
    let address = options.machine.address.clone().map_or_else(|| default_address().map(Address::own), Ok)?;
    let (listen, key) = (SocketAddr::new(address.listen(), JOIN_PORT), private_key(&machine)?);
    let is_taken = || {
        std::net::TcpListener::bind(listen).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
    };
    if ca_key.exists() && is_taken() {
        let remedy = "use `smartswitch token create`, or give another --data";
        return Err(format!("a first node runs with the CA in {}; {remedy}", pki.display()).into());
    }

    let mut changes = Changes::new(machine.service.clone());
    changes.folder(&pki)?;
    changes.file(&files.key, &key.serialize_pem(), Readers::Owner)?;
    let token = changes.make(&[&ca_key, &files.ca, &files.certificate, &ledger], || {
        if !files.ca.exists() {
            Authority::create(&pki, "SmartSwitch CA", Validity::days(CA_DAYS)?)?;
        }
        let issuer = Issuer::open(&pki)?;
        install(
            &files,
            node,
            &issuer.sign_own(node, &[], &key.subject_public_key_info(), CERTIFICATE_LIFE)?,
        )?;
        issuer.create_token(address.host.with_port(JOIN_PORT), FIRST_TOKEN_TTL)
    })?;
    let (role, clients) = (Role::Issuer(listen), private_network(address.ip));
    let member = Membership { node, address, clients, role, peer: None, origins: Vec::new() };
    let written = configure(&machine, &member, || changes.commit())?;

    describe(&machine, &member, &written);
    say(format_args!("CA             {}: back this folder up, and keep it secret", pki.display()));
    say(format_args!(
        "ports          {FABRIC_PORT} (UDP and TCP) on all nodes, {JOIN_PORT} (TCP) on this one"
    ));
    next("Add your [[origin]] sections to the configuration, and start the node:", &machine.start_command());
    next("Then run this on each further machine, within 24 hours:", &format!("smartswitch join {token}"));
    Ok(())
}

pub(super) fn join(options: &JoinOptions) -> Result<(), BoxError> {
    let token = read_token(&options.token)?;
    let machine = Machine::find(&options.machine)?;
    check_can_join(&machine, &token)?;
    repair::check_address(&machine, &options.machine)?;
    let (files, key) = (machine.files(), private_key(&machine)?);
    let (welcome, source) = ask(&token, &machine, &key)?;
    if machine.existing.contains_key("fabric") {
        return repair::repair(&machine, &token, &welcome);
    }
    let (node, mut changes) = (welcome.node.0, Changes::new(machine.service.clone()));
    let address = options.machine.address.clone().unwrap_or(Address::own(source));
    let (issuer, issuer_address) = welcome.issuer;
    if address.ip == issuer_address.ip() || address.host == token.server.host() {
        return Err("the first node runs on this machine; give this node an --address of its own".into());
    }

    changes.folder(&machine.pki())?;
    changes.file(&files.key, &key.serialize_pem(), Readers::Owner)?;
    changes.file(&files.ca, &welcome.ca, Readers::All)?;
    repair::stage_return(&mut changes, &machine, &welcome)?;
    let is_new =
        |new: &toml::Table| sections::origins(&machine.existing).all(|own| name_of(own) != name_of(new));
    let origins: Vec<_> = welcome.origins.iter().filter_map(origins::shareable).filter(is_new).collect();
    let shared = machine.data.join(state::FILE_NAME);
    let copies = serde_json::to_string(&node_sharing::State::joined(&origins))?;
    changes.replace_at_commit(&shared, &copies, Readers::Owner)?;
    let issuer_address = match &token.server {
        HostPort::Name(name, _) => HostPort::Name(name.clone(), issuer_address.port()),
        HostPort::Socket(_) => issuer_address.into(),
    };
    let (role, peer) = (Role::Member(token.server), Some((issuer.0, issuer_address)));
    let member = Membership { node, clients: private_network(address.ip), address, role, peer, origins };
    let written = configure(&machine, &member, || {
        // The certificate comes last, because it may replace an earlier one.
        changes.make(&[&files.certificate], || install(&files, node, &welcome.certificate))?;
        changes.commit()
    })?;

    describe(&machine, &member, &written);
    if !member.origins.is_empty() {
        say(format_args!(
            "origins        {}",
            member.origins.iter().map(name_of).collect::<Vec<_>>().join(", ")
        ));
    }
    if !welcome.relayed.is_empty() {
        say(format_args!("origins        {}: through the first node", welcome.relayed.join(", ")));
    }
    next("Start the node:", &machine.start_command());
    Ok(())
}

fn read_token(argument: &str) -> Result<Token, BoxError> {
    let mut text = argument.to_owned();
    if argument == "-" {
        text.clear();
        std::io::stdin().take(MAX_INPUT_BYTES).read_to_string(&mut text)?;
    }
    // The whole line of `token create` will do.
    Ok(text.trim().trim_start_matches("smartswitch join").parse()?)
}

/// Refuses a machine that has another identity. One that has begun or finished a join to the same fabric may join again.
fn check_can_join(machine: &Machine, token: &Token) -> Result<(), BoxError> {
    let (files, config, store) = (machine.files(), machine.config.display(), machine.data.join("directory"));
    if files.ca.exists() && !tls::pins(&files.ca)?.contains(&token.pin) {
        return Err(other_fabric(machine));
    }
    let has_joined = machine.existing.contains_key("join") && files.key.exists();
    // A former issuer may join its successor.
    let is_own_token = !has_joined || repair::configured_host(machine) == Some(token.server.host());
    let refusal = if machine.pki().join("ca.key").exists() && is_own_token {
        IS_ISSUER.to_owned()
    } else if has_joined {
        return Ok(());
    } else if machine.existing.contains_key("fabric") {
        format!(
            "{config} has a [fabric] without a key from `join`; to join as a new node, remove that configuration and the data"
        )
    } else if machine.value("node", "id").is_some() {
        format!("{config} has an `id` in [node], but a joining node gets a new one; remove that key")
    } else if store.exists() && !files.key.exists() {
        format!(
            "a node with another id has run here; stop it, and run `rm -r {}`, or give --data",
            shell_word(&store)
        )
    } else {
        return Ok(());
    };
    Err(refusal.into())
}

fn other_fabric(machine: &Machine) -> BoxError {
    let remedy = "to leave that one, stop the node, and remove its configuration and its data. If the fleet has only replaced \
                  its CA, copy ca.crt from the first node into that folder, and run `smartswitch join`";
    format!("{} has the keys for another fabric; {remedy}", machine.pki().display()).into()
}

/// Returns the key that an earlier run has left, or a new one that is not on disk yet.
fn private_key(machine: &Machine) -> Result<KeyPair, BoxError> {
    let path = machine.files().key;
    if !path.exists() {
        return Ok(KeyPair::generate()?);
    }
    let key: PrivatePkcs8KeyDer<'_> = service::as_user(machine.service.as_ref(), || tls::read_pem(&path))??;
    Ok(KeyPair::try_from(&key).map_err(|error| format!("cannot use {}: {error}", path.display()))?)
}

/// Returns the machine's certificate for `key`, if it has one. It proves the node's id to the issuer.
fn earlier_certificate(machine: &Machine, key: &KeyPair) -> Option<CertificateDer<'static>> {
    let read = || tls::read_pem::<CertificateDer<'static>>(&machine.files().certificate).ok();
    let certificate = service::as_user(machine.service.as_ref(), read).ok()??;
    if Facts::of(&certificate)?.public_key != key.subject_public_key_info() {
        return None;
    }
    Some(certificate)
}

/// Asks the issuer. Also returns the address from which this machine has reached it.
fn ask(token: &Token, machine: &Machine, key: &KeyPair) -> Result<(Box<Welcome>, IpAddr), BoxError> {
    let certificate = match earlier_certificate(machine, key) {
        Some(certificate) => certificate,
        None => CertificateParams::default().self_signed(key)?.der().clone(),
    };
    let name = machine.node.name.clone();
    let own = Credentials { certificate, key: PrivatePkcs8KeyDer::from(key.serialize_der()).into() };
    let server = &token.server;
    let release = Some(env!("CARGO_PKG_VERSION").to_owned());
    let request = Request::Join { token: token.clone(), name, release };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match runtime.block_on(tls::ask(server, vec![token.pin], own, &request))? {
        (Reply::Welcome(welcome), source) => Ok((welcome, source)),
        (Reply::Refused(reason), _) => Err(format!("{server} refuses: {reason}").into()),
        (Reply::Renewed(_), _) => Err(format!("{server} sent the wrong reply").into()),
    }
}

/// Writes the new sections, and returns their file. Runs `finish` once they are checked, and removes them if it fails.
fn configure(
    machine: &Machine,
    member: &Membership,
    finish: impl FnOnce() -> Result<(), BoxError>,
) -> Result<PathBuf, BoxError> {
    let addition = machine.config.with_file_name("conf.d").join("fabric.toml");
    let path = if machine.config.exists() { addition } else { machine.config.clone() };
    if path.exists() {
        return Err(format!("{} exists already; give it another name", path.display()).into());
    }
    let mut changes = Changes::new(None);
    changes.folder(path.parent().unwrap_or(&path))?;
    changes.file(&path, &sections::text(machine, member), Readers::Owner)?;
    changes.made().iter().try_for_each(|path| service::let_read(path))?;
    machine.check()?;
    finish()?;
    changes.commit()?;
    forget_earlier_fleet(machine);
    Ok(path)
}

/// Removes the records and the pending revocations that an earlier node has left. The new node would give them to its fleet.
fn forget_earlier_fleet(machine: &Machine) {
    if !machine.data.join("directory").exists() {
        _ = service::as_user(machine.service.as_ref(), || {
            _ = std::fs::remove_file(records::mirror_path(&machine.data));
            _ = std::fs::remove_dir_all(machine.data.join(revocation::PENDING_FOLDER));
        });
    }
}

fn describe(machine: &Machine, member: &Membership, written: &Path) {
    say(format_args!(
        "node           {} at {}, in rack {}",
        member.node,
        member.address.host,
        machine.node.rack.as_str()
    ));
    if !member.address.is_own {
        let ip = member.address.ip;
        say(format_args!(
            "NAT            no interface here has {ip}, so it must forward the node's ports to this machine"
        ));
    }
    say(format_args!("configuration  {}", written.display()));
    if !machine.existing.contains_key("content") {
        let others = member.clients.map(|network| format!(" and {network}")).unwrap_or_default();
        say(format_args!("clients        this machine{others}, at port {}", sections::CONTENT_PORT));
        match machine.capacity {
            Some(size) => {
                say(format_args!("disk cache     {size} in {}", machine.data.join("content").display()))
            }
            None => say(format_args!("disk cache     none")),
        }
    }
}

pub(super) fn next(step: &str, command: &str) {
    for line in ["", step, &format!("  {command}")] {
        say(format_args!("{line}"));
    }
}
