//! Finds the full disks and the taken ports that a new process would meet, while the old one still serves.
//!
//! After the handover it is too late for a full disk: RocksDB writes when it opens a store, so the old binary cannot open it again either.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};

use nix::sys::socket::{SockaddrStorage, getpeername, getsockname};
use node_part::BoxError;
use node_part::config::Document;
use node_part::config::machine::on_drive;
use node_part::listen::ListenError;
use node_part::node::Node;
use toml::{Table, Value};

use super::channel::Offer;
use crate::space;

/// The free space that opening a store needs, besides that for its write-ahead logs.
const MARGIN_BYTES: u64 = 8 << 20;

/// Checks that each store that works in the old process can be opened again.
pub(super) fn check_disks(document: &Document<'_>, offer: &Offer) -> Result<(), BoxError> {
    for (part, folder) in stores(document) {
        let name = folder.display().to_string();
        let has_failed = offer.known_problems.iter().any(|problem| problem.contains(&name));
        // A process keeps its lease when the directory's store fails. A new process gets none without the store.
        let is_needed = !has_failed || part == "directory" && offer.condition.has_lease;
        if is_needed && offer.running_parts.iter().any(|running| running == part) {
            on_drive(&folder, |folder| space::check(folder, MARGIN_BYTES + log_bytes(folder)))??;
        }
    }
    Ok(())
}

/// Returns the folders that a start writes to, each with the name of its part.
fn stores(document: &Document<'_>) -> Vec<(&'static str, PathBuf)> {
    let mut stores = Vec::new();
    if document.has("directory") {
        stores.extend(Node::read(document).data().map(|data| ("directory", data.join("directory"))));
    }
    if let Some(content) = content_part::Config::read(document) {
        stores.extend(content.disks.into_iter().map(|disk| ("content", disk.path)));
    }
    let embedded = memcached_part::config::Config::read(document, None).embedded;
    if let Some((folder, _)) = embedded.and_then(|embedded| embedded.disk) {
        stores.push(("memcached", folder));
    }
    stores
}

/// Returns the size of RocksDB's write-ahead logs, which it copies into tables when it opens. They are one level below `store`.
fn log_bytes(store: &Path) -> u64 {
    let list = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let files = list(store).flat_map(|folder| list(&folder.path()));
    let logs = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "log"));
    logs.filter_map(|log| log.metadata().ok()).map(|log| log.len()).sum()
}

/// Checks that no other program listens at an address of the configuration. The `known` ports are left out.
pub(super) fn check_ports(document: &Document<'_>, known: &BTreeSet<u16>) -> Result<(), ListenError> {
    for (section, address) in listen_addresses(document) {
        if known.contains(&address.port()) {
            continue;
        }
        let check = |protocol, bound: io::Result<()>| match bound {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                let key = format!("`listen` in [{section}]");
                Err(ListenError::new("the new process", address, protocol, &key, error))
            }
            _ => Ok(()),
        };
        if section == "fabric" {
            check("udp", UdpSocket::bind(address).map(drop))?;
        }
        check("tcp", TcpListener::bind(address).map(drop))?;
    }
    Ok(())
}

/// Returns the IP addresses in the keys `listen`, each with the name of its section.
pub(super) fn listen_addresses(document: &Document<'_>) -> Vec<(String, SocketAddr)> {
    let listen = |table: &Table| table.get("listen")?.as_str()?.parse::<SocketAddr>().ok();
    let mut addresses = Vec::new();
    for (section, value) in document.values() {
        let tables = match value {
            Value::Array(tables) => tables,
            table => vec![table],
        };
        for address in tables.iter().filter_map(Value::as_table).filter_map(listen) {
            addresses.push((section.clone(), address));
        }
    }
    addresses
}

/// Returns the TCP and UDP ports at which this process listens.
pub(super) fn own_ports() -> io::Result<BTreeSet<u16>> {
    let port = |file: fs::DirEntry| {
        let descriptor: RawFd = file.file_name().to_str()?.parse().ok()?;
        if getpeername::<SockaddrStorage>(descriptor).is_ok() {
            return None;
        }
        let address: SockaddrStorage = getsockname(descriptor).ok()?;
        let ipv4 = address.as_sockaddr_in().map(|address| address.port());
        ipv4.or_else(|| address.as_sockaddr_in6().map(|address| address.port()))
    };
    Ok(fs::read_dir("/proc/self/fd")?.flatten().filter_map(port).collect())
}
