//! `[join]`, and how the binary makes the part and finds its commands.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use naming::HostPort;
use naming_directory_part::JoinedFiles;
use node_part::config::Document;
use node_part::config::values::integer;
use node_part::kind::{About, Commands, Execute, Kind, Opening, Outcome, Wiring};
use node_part::node::Node;

use super::issuer::Issuer;
use super::part::Join;
use super::{CERTIFICATE_LIFE, setup, tokens};

/// The range of `certificate_life_s`: ten seconds to ten years.
const LIVES_S: std::ops::RangeInclusive<u64> = 10..=3650 * 86_400;

pub(crate) fn new() -> Box<dyn Kind> {
    Box::new(Joining)
}

/// `[join]`
#[derive(Clone, Debug)]
pub(super) struct Config {
    pub(super) role: Role,
    /// The lifetime of the certificates that this node issues.
    pub(super) life: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The node has the CA's key, and listens at this address.
    Issuer(SocketAddr),
    /// The node gets its certificates from the issuer at this address.
    Member(HostPort),
}

impl Config {
    pub(super) fn read(document: &Document<'_>) -> Option<Self> {
        let mut table = document.table("join")?;
        let wanted = "an address and a port, such as \"10.0.1.254:6365\"";
        let listen = table.parsed::<SocketAddr>("listen", wanted);
        let server = table.parsed::<HostPort>("server", wanted);
        let life = Duration::from_secs(integer(
            &mut table,
            "certificate_life_s",
            LIVES_S,
            CERTIFICATE_LIFE.as_secs(),
        ));
        if table.has("listen") == table.has("server") {
            let remedy = "give `listen` on the node with the CA's key, and `server` on all others";
            table.error(&table.span, "[join] needs either `listen` or `server`", remedy);
        }
        if !document.has("fabric") || !document.has("directory") {
            let remedy = "add them, or have `smartswitch init` write the configuration";
            table.error(&table.span, "[join] needs [fabric] and [directory]", remedy);
        }
        if let Some(listen) = &listen {
            document.listens("[join]", listen.value, &listen.span);
            let configured = document.table("fabric").and_then(|mut fabric| fabric.text("ca"));
            let default = || Some(JoinedFiles::in_data(&Node::read(document).data()?).files.ca);
            if let Some(ca) = configured.map(|ca| PathBuf::from(ca.value)).or_else(default) {
                table.probe("listen", move || Issuer::open(&folder_of(&ca)));
            }
        }
        table.finish();
        let role = listen
            .map(|listen| Role::Issuer(listen.value))
            .or(server.map(|server| Role::Member(server.value)));
        Some(Self { role: role?, life })
    }
}

/// Returns the issuer's folder, which is that of `ca` in `[fabric]`.
pub(super) fn folder_of(ca: &Path) -> PathBuf {
    ca.with_file_name("")
}

struct Joining;

impl Kind for Joining {
    fn about(&self) -> About {
        About {
            name: "join",
            other_sections: &["join"],
            commands: Some(Commands::of::<Command>()),
            ..About::default()
        }
    }

    fn read(&self, document: &Document<'_>) -> Box<dyn Debug> {
        Box::new(Config::read(document))
    }

    fn open(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Opening {
        let Some(config) = Config::read(document) else { return Ok(None) };
        let fabric =
            naming_directory_part::Config::read(document, wiring.node.id).and_then(|config| config.fabric);
        let (fabric, directory) =
            fabric.zip(naming_directory_part::kind::directory(wiring)).ok_or("the node has no directory")?;
        Ok(Some(Arc::new(Join::open(config, document, fabric, directory)?)))
    }
}

#[derive(clap::Subcommand)]
enum Command {
    /// Make this machine the first node of a fleet.
    Init(setup::InitOptions),
    /// Make this machine a further node of a fleet, or repair a node.
    Join(setup::JoinOptions),
    /// Create, list and revoke the tokens for `join`, or revoke a node.
    Token(tokens::TokenOptions),
}

impl Execute for Command {
    fn execute(self) -> Outcome {
        let unchanged = |error| format!("{error}\nNothing was changed on this machine.").into();
        match self {
            Self::Init(options) => setup::init(&options).map_err(unchanged),
            Self::Join(options) => setup::join(&options).map_err(unchanged),
            Self::Token(options) => tokens::token(&options),
        }
    }
}
