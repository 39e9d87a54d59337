//! `[fabric]`, how a node talks with other nodes, and `[directory]`, its part in the name directory.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fabric_quic::{Files, Identity};
use naming::{HostPort, NodeId};
use naming_directory_transport::quic::Place;
use node_part::config::values::{absolute, file, integer};
use node_part::config::{Document, Located, Reader, Span, machine};
use node_part::node::Node;

use crate::peers_file;
use crate::shards::{self, Shards};

/// Members of a group at most: each entry goes to all of them.
const MAX_FOUNDERS: usize = 7;
/// The default port of `[fabric]`, for UDP and TCP.
pub const FABRIC_PORT: u16 = 6364;
/// The default and maximum lifetime of a certificate that the node signs for itself: a year.
const CERTIFICATE_LIFE_S: u64 = 365 * 86_400;
/// The minimum of that lifetime. It leaves time for a few attempts to renew.
const MIN_CERTIFICATE_LIFE_S: u64 = 10;

/// `[fabric]`
#[derive(Clone, Debug, PartialEq)]
pub struct Fabric {
    /// Where it listens, its certificate, and where other nodes are until the directory says so.
    pub place: Place,
    /// Where other nodes reach it.
    pub address: HostPort,
    /// File in which it remembers other nodes.
    pub peers_file: Option<PathBuf>,
    /// The peers in `place` that come from that file.
    pub remembered: BTreeSet<NodeId>,
    /// The addresses in that file for peers that the configuration names too. Such a peer may have moved.
    pub last_addresses: BTreeMap<NodeId, SocketAddr>,
    /// Whether the certificate comes from the issuer in `[join]`.
    pub has_issuer: bool,
}

/// The defaults for the files in `[fabric]`, on a node with `[join]`.
#[derive(Clone, Debug)]
pub struct JoinedFiles {
    /// `ca`, `certificate` and `key`.
    pub files: Files,
    /// `peers_file`.
    pub peers_file: PathBuf,
}

impl JoinedFiles {
    /// Returns the files of the node with this data folder.
    pub fn in_data(data: &Path) -> Self {
        let pki = data.join("pki");
        let files =
            Files { ca: pki.join("ca.crt"), certificate: pki.join("node.crt"), key: pki.join("node.key") };
        Self { files, peers_file: pki.join("peers.json") }
    }
}

/// `[directory]` and `[fabric]`
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// How the node talks with other nodes, if it does.
    pub fabric: Option<Fabric>,
    /// Nodes that found a new directory, in ascending order. `None`: this node alone, if it has no peers.
    pub founders: Option<Vec<NodeId>>,
    /// How the directory divides itself and spreads over nodes.
    pub shards: Shards,
}

impl Config {
    /// Reads `[directory]` and `[fabric]`; `None` without `[directory]`. `node` is this node.
    pub fn read(document: &Document<'_>, node: NodeId) -> Option<Self> {
        let errors = document.errors();
        let section = document.table("fabric").map(|table| table.span.clone());
        let fabric = document.table("fabric").and_then(|table| fabric(document, table, node));
        let Some(table) = document.table("directory") else {
            if let Some(section) = section {
                document.warn(&section, "[fabric] has no effect without [directory]", "add [directory]");
            }
            return None;
        };
        let (config, founders) = directory(table, fabric);
        if document.errors() == errors {
            check(&config, node, section, founders, document);
        }
        Some(config)
    }

    /// Returns the nodes with which this one founds a new directory if it has no data; `None` if it waits to be added to one.
    pub fn found(&self, node: NodeId) -> Option<Vec<NodeId>> {
        match &self.founders {
            Some(founders) => founders.contains(&node).then(|| founders.clone()),
            None => {
                self.fabric.as_ref().is_none_or(|fabric| fabric.place.peers.is_empty()).then(|| vec![node])
            }
        }
    }
}

fn fabric(document: &Document<'_>, mut table: Reader<'_, '_>, node: NodeId) -> Option<Fabric> {
    let listen = table.address::<SocketAddr>(
        "listen",
        FABRIC_PORT,
        "an address and a port, such as \"10.0.0.254:6364\"",
    );
    let listen = table.required("listen", "\"10.0.0.254:6364\"", listen);
    let port = listen.as_ref().map_or(FABRIC_PORT, |listen| listen.value.port());
    let address = table.address::<HostPort>(
        "address",
        port,
        "where others reach this node, such as \"10.0.0.254:6364\"",
    );
    let has_issuer = document.has("join");
    let data = if has_issuer { Node::read(document).data() } else { None };
    let defaults = data.as_deref().map(JoinedFiles::in_data);
    let credentials =
        credentials(document, &mut table, node, defaults.as_ref().map(|defaults| &defaults.files));
    let peers = table.tables("peer", "[[fabric.peer]]");
    let mut known = BTreeMap::new();
    peers.into_iter().for_each(|table| peer(table, node, &mut known));
    let peers_file = absolute(&mut table, "peers_file").or(defaults.map(|defaults| defaults.peers_file));
    let mut found = peers_file.as_deref().map_or_else(BTreeMap::new, |path| {
        let warn =
            |error: &String| table.warn(&table.span, error, "remove the file: the node writes it again");
        peers_file::read(path).inspect_err(warn).unwrap_or_default()
    });
    found.remove(&node);
    let (last_addresses, found): (BTreeMap<_, _>, BTreeMap<_, _>) =
        found.into_iter().partition(|(peer, _)| known.contains_key(peer));
    let remembered = found.keys().copied().collect();
    known.extend(found.into_iter().map(|(peer, address)| (peer, address.into())));
    if let (Some(listen), None, false) = (&listen, &address, table.has("address"))
        && listen.value.ip().is_unspecified()
    {
        let remedy = "add `address = \"HOST:PORT\"`: the address at which other nodes reach this node";
        table.error(&listen.span, format!("others cannot reach {}", listen.value), remedy);
    }
    table.finish_with(|table| {
        let (listen, (files, signs_for)) = (listen?.value, credentials?);
        let address = address.map_or(listen.into(), |address| address.value);
        let place = Place { listen, files, signs_for, peers: known };
        // The packet path brings addresses of its own.
        if !document.has("dataplane") {
            table.probe("listen", move || machine::own_address(listen));
        }
        Some(Fabric { place, address, peers_file, remembered, last_addresses, has_issuer })
    })
}

/// Reads the values of [`Place::files`] and [`Place::signs_for`].
fn credentials(
    document: &Document<'_>,
    table: &mut Reader<'_, '_>,
    node: NodeId,
    defaults: Option<&Files>,
) -> Option<(Files, Option<Duration>)> {
    let ca = match defaults {
        Some(defaults) => Some(file_or(table, "ca", &defaults.ca)),
        None => file(table, "ca", "\"/etc/smartswitch/pki/ca.crt\""),
    };
    let Some(mut signer) = table.table_in("fabric.", "signer") else {
        let files = match defaults {
            Some(defaults) => Files {
                ca: ca?,
                certificate: file_or(table, "certificate", &defaults.certificate),
                key: file_or(table, "key", &defaults.key),
            },
            None => key_pair(table, ca, "0000000000000001")?,
        };
        let probed = files.clone();
        let has_issuer = document.has("join");
        table.probe("certificate", move || {
            let checked = Identity::open(&probed).and_then(|identity| identity.must_be(node));
            checked.map_err(|error| if has_issuer { error.for_joined_node() } else { error.to_string() })
        });
        return Some((files, None));
    };
    for key in ["certificate", "key"] {
        if let Some(path) = table.text(key) {
            table.error(
                &path.span,
                format!("[fabric.signer] replaces `{key}` in [fabric]"),
                "remove one of them",
            );
        }
    }
    if document.has("join") {
        table.error(
            &signer.span,
            "both [fabric.signer] and [join] provide the certificate",
            "remove one of them",
        );
    }
    let files = key_pair(&mut signer, ca, "ca");
    let range = MIN_CERTIFICATE_LIFE_S..=CERTIFICATE_LIFE_S;
    let lifetime = Duration::from_secs(integer(&mut signer, "certificate_life_s", range, CERTIFICATE_LIFE_S));
    signer.finish_with(|signer| {
        let probed = files.clone()?;
        signer.probe("certificate", move || Identity::sign(&probed, node, lifetime));
        Some((files?, Some(lifetime)))
    })
}

fn file_or(table: &mut Reader<'_, '_>, key: &'static str, default: &Path) -> PathBuf {
    table.file(key).map_or_else(|| default.to_owned(), |path| path.value)
}

/// Reads `certificate` and `key`. `example` is the stem of the file names that a remedy suggests.
fn key_pair(table: &mut Reader<'_, '_>, ca: Option<PathBuf>, example: &str) -> Option<Files> {
    let certificate = file(table, "certificate", &format!("\"/etc/smartswitch/pki/{example}.crt\""));
    let key = file(table, "key", &format!("\"/etc/smartswitch/pki/{example}.key\""));
    Some(Files { ca: ca?, certificate: certificate?, key: key? })
}

fn peer(mut table: Reader<'_, '_>, own: NodeId, known: &mut BTreeMap<NodeId, HostPort>) {
    let id = table.parsed::<NodeId>("id", "a node's id, such as \"2\"");
    let id = table.required("id", "\"2\"", id);
    let address = table.address::<HostPort>(
        "address",
        FABRIC_PORT,
        "where the node is reached, such as \"10.0.2.254:6364\"",
    );
    let address = table.required("address", "\"10.0.2.254:6364\"", address);
    if let Some(id) = &id {
        let problem = match id.value {
            id if id == own => Some((format!("node {id} is this node"), "name other nodes only")),
            id if known.contains_key(&id) => {
                Some((format!("node {id} is listed twice"), "remove one of them"))
            }
            _ => None,
        };
        if let Some((message, remedy)) = problem {
            table.error(&id.span, message, remedy);
        }
    }
    table.finish();
    known.extend(id.zip(address).map(|(id, address)| (id.value, address.value)));
}

fn directory(mut table: Reader<'_, '_>, fabric: Option<Fabric>) -> (Config, Option<Span>) {
    let founders = table.parsed_list::<NodeId>("founders", "ids of nodes, such as \"1\"");
    let place = founders.as_ref().map(|founders| founders.span.clone());
    if let Some(founders) = &founders {
        check_founders(&table, founders);
    }
    let shards = shards::shards(&mut table);
    table.finish();
    let ids = |founders: Located<Vec<Located<NodeId>>>| {
        let mut ids: Vec<NodeId> = founders.value.into_iter().map(|founder| founder.value).collect();
        ids.sort_unstable();
        ids
    };
    (Config { fabric, founders: founders.map(ids), shards }, place)
}

fn check_founders(table: &Reader<'_, '_>, founders: &Located<Vec<Located<NodeId>>>) {
    let count = founders.value.len();
    if !(1..=MAX_FOUNDERS).contains(&count) {
        let message = format!("a directory cannot have {count} founders");
        table.error(
            &founders.span,
            message,
            format!("name 1 to {MAX_FOUNDERS}: three or five, in different racks"),
        );
    } else if count.is_multiple_of(2) {
        let message = format!("{count} founders tolerate no more failures than {}", count - 1);
        table.warn(&founders.span, message, "name three or five");
    }
    for (place, founder) in founders.value.iter().enumerate() {
        if founders.value[..place].iter().any(|other| other.value == founder.value) {
            table.error(
                &founder.span,
                format!("node {} is listed twice", founder.value),
                "remove one of them",
            );
        }
    }
}

/// Checks `[directory]` against `[node]` and `[fabric]`.
fn check(
    config: &Config,
    own: NodeId,
    section: Option<Span>,
    founders_place: Option<Span>,
    document: &Document<'_>,
) {
    let peers = config.fabric.as_ref().map(|fabric| &fabric.place.peers);
    // The only voter has no other member to ask.
    if config.shards.replicas > 1
        && config
            .fabric
            .as_ref()
            .is_some_and(|fabric| fabric.place.peers.is_empty() && fabric.peers_file.is_none())
    {
        let message =
            "without [[fabric.peer]] this node cannot find its existing directory after it loses its disk";
        document.warn(&section.unwrap_or_default(), message, "add the other nodes once there are some");
    }
    let unknown = |id: &&NodeId| **id != own && peers.is_none_or(|peers| !peers.contains_key(id));
    if let (Some(founders), Some(place)) = (&config.founders, founders_place)
        && let Some(id) = founders.iter().find(unknown)
    {
        let remedy = "add [fabric], and [[fabric.peer]] with its `id` and `address`";
        document.error(&place, format!("founder {id} has no address"), remedy);
    }
}
