//! Kinds of values that several parts have in their sections.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use ipnet::IpNet;
use tokio_rustls::rustls::pki_types::ServerName;

use super::capacity::{Capacity, share_of};
use super::size::ByteSize;
use super::{Located, Reader, Span, machine};
use crate::limits::{MAX_PER_SECOND, Rate};
use crate::tls::{Acceptor, Connector, ServerTls, Tls};

const HOSTS: &str = "names without scheme and port, such as \"node1.example\"";
const NETWORKS: &str = "networks such as \"10.0.0.0/24\", or addresses such as \"10.0.0.1\"";

/// Reads `name`: 1 to 64 letters, digits and a few signs.
pub fn name(table: &mut Reader<'_, '_>) -> Option<Located<String>> {
    name_with(table, "`.`, `_`, `:` and `-`", 64)
}

/// Checks `fleet`, which marks a section for the shared configuration. The section's part has no use for the value.
pub fn fleet(table: &mut Reader<'_, '_>) {
    table.boolean("fleet");
}

/// Reads `name`: at most `most` letters, digits and those of `signs`, which are listed as in "`.` and `-`".
pub fn name_with(table: &mut Reader<'_, '_>, signs: &str, most: usize) -> Option<Located<String>> {
    let name = table.text("name")?;
    let is_sign =
        |byte: u8| byte.is_ascii_punctuation() && signs.contains(&format!("`{}`", char::from(byte)));
    let fits = (1..=most).contains(&name.value.len())
        && name.value.bytes().all(|byte| byte.is_ascii_alphanumeric() || is_sign(byte));
    if !fits {
        let remedy = format!("give a name of letters, digits, {signs}, at most {most}");
        table.error(&name.span, format!("`{}` is not a valid name", name.value), remedy);
        return None;
    }
    Some(name)
}

/// Reads a whole number in `range`, or returns `default`.
pub fn integer(
    table: &mut Reader<'_, '_>,
    key: &'static str,
    range: RangeInclusive<u64>,
    default: u64,
) -> u64 {
    table.integer(key, range).map_or(default, |number| number.value)
}

/// Reads a byte size in `range`.
pub fn size(
    table: &mut Reader<'_, '_>,
    key: &'static str,
    range: RangeInclusive<u64>,
) -> Option<Located<ByteSize>> {
    let size = table.size(key)?;
    if range.contains(&size.value.0) {
        return Some(size);
    }
    let least = ByteSize(*range.start());
    let remedy = match *range.end() {
        u64::MAX => format!("give at least {least}"),
        most => format!("give {least} to {}", ByteSize(most)),
    };
    table.error(&size.span, format!("`{key}` = {} is out of range", size.value), remedy);
    None
}

/// Reads `listen` into `address`, which holds the default. Returns where the key stands.
pub fn listen(table: &mut Reader<'_, '_>, address: &mut SocketAddr) -> Option<Span> {
    let listen =
        table.address("listen", address.port(), &format!("an address and a port, such as \"{address}\""))?;
    *address = listen.value;
    Some(listen.span)
}

/// A network, or one address.
struct Network(IpNet);

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() => {
                Err(format!("no client has the address {text}; all addresses are `{text}/0`"))
            }
            Ok(address) => Ok(Self(address.into())),
            Err(_) => {
                text.parse().map(Self).map_err(|_| format!("`{text}` is not a valid network or IP address"))
            }
        }
    }
}

/// Reads a network, or one address.
pub fn network(table: &mut Reader<'_, '_>, key: &'static str) -> Option<IpNet> {
    let expected = "a network such as \"10.0.0.0/24\", or an address such as \"10.0.0.1\"";
    table.parsed::<Network>(key, expected).map(|network| network.value.0)
}

/// Reads a list of networks, and warns if it lets in everybody or nobody.
pub fn networks(table: &mut Reader<'_, '_>, key: &'static str) -> Option<Located<Vec<IpNet>>> {
    let errors = table.errors();
    let networks = table.one_or_more::<Network>(key, NETWORKS)?;
    for network in networks.value.iter().filter(|network| network.value.0.prefix_len() == 0) {
        table.warn(
            &network.span,
            format!("`{key}` is open to all addresses"),
            "name the networks that may connect",
        );
    }
    if networks.value.is_empty() && table.errors() == errors {
        table.warn(
            &networks.span,
            format!("`{key} = []` allows no client to connect"),
            "name the networks that may connect, such as \"10.0.0.0/24\"",
        );
    }
    let value = networks.value.into_iter().map(|network| network.value.0).collect();
    Some(Located { value, span: networks.span })
}

/// Reads a list of names of hosts.
pub fn hosts(table: &mut Reader<'_, '_>, key: &'static str) -> Vec<String> {
    let names = table.parsed_list::<String>(key, HOSTS).map_or(Vec::new(), |names| names.value);
    for name in names.iter().filter(|name| ServerName::try_from(name.value.as_str()).is_err()) {
        let message = format!("`{}` in `{key}` is not a valid host name", name.value);
        table.error(&name.span, message, format!("give {HOSTS}"));
    }
    names.into_iter().map(|name| name.value).collect()
}

/// Networks of this machine: the default of most lists of clients.
pub fn loopback() -> Vec<IpNet> {
    vec![
        IpNet::new_assert(IpAddr::from([127, 0, 0, 0]), 8),
        IpNet::new_assert(IpAddr::from(Ipv6Addr::LOCALHOST), 128),
    ]
}

/// Reads a path, which must be absolute so that it does not depend on where the node is started.
pub fn absolute(table: &mut Reader<'_, '_>, key: &'static str) -> Option<PathBuf> {
    let path = table.text(key)?;
    checked_absolute(table, &path)
}

fn checked_absolute(table: &Reader<'_, '_>, path: &Located<String>) -> Option<PathBuf> {
    if !Path::new(&path.value).is_absolute() {
        let remedy = "give a path that begins with `/`";
        table.error(&path.span, format!("`{}` depends on where the node is started", path.value), remedy);
        return None;
    }
    Some(PathBuf::from(&path.value))
}

/// Reads `disk` and `capacity`: a folder, and the space that may be used there. `None` without them.
///
/// A size below `least` is an error. A share depends on the machine, so one below `least_share` bytes is raised, with a warning.
pub fn disk(
    table: &mut Reader<'_, '_>,
    least: u64,
    least_share: u64,
    example: &str,
) -> Option<(PathBuf, ByteSize)> {
    let disk = absolute(table, "disk");
    if let Some(folder) = disk.clone() {
        table.probe("disk", move || machine::writable(&folder));
    }
    with_capacity(table, Vec::from_iter(disk), least, least_share, example).pop()
}

/// Like [`disk`], but `disk` may be a list with a folder on each drive. `capacity` applies to each of them.
pub fn disks(table: &mut Reader<'_, '_>, least: u64, example: &str) -> Vec<(PathBuf, ByteSize)> {
    let list = table.one_or_more::<String>("disk", "a folder, or a list of folders");
    if let Some(empty) = list.as_ref().filter(|list| list.value.is_empty()) {
        table.error(&empty.span, "`disk` has no folder", "give one, or remove `disk` and `capacity`");
    }
    let mut folders = Vec::new();
    for text in list.iter().flat_map(|list| &list.value) {
        match checked_absolute(table, text) {
            Some(folder) if folders.contains(&folder) => {
                table.error(&text.span, "`disk` has this folder twice", "give one folder on each drive")
            }
            folder => folders.extend(folder),
        }
    }
    for folder in folders.clone() {
        match folders.len() {
            1 => table.probe("disk", move || machine::on_drive(&folder, machine::writable).unwrap_or(Ok(()))),
            // The node works without a failed drive.
            _ => table.advise("disk", move || machine::on_drive(&folder, machine::writable).flatten()),
        }
    }
    with_capacity(table, folders, least, least, example)
}

fn with_capacity(
    table: &mut Reader<'_, '_>,
    folders: Vec<PathBuf>,
    least: u64,
    least_share: u64,
    example: &str,
) -> Vec<(PathBuf, ByteSize)> {
    let capacity = table.capacity("capacity", least);
    match (folders.first(), capacity) {
        (Some(_), Some(Located { value: Capacity::Size(size), .. })) => {
            return folders.into_iter().map(|folder| (folder, size)).collect();
        }
        (Some(_), Some(Located { value: Capacity::Percent(percent), .. })) => {
            let sized = |folder: PathBuf| {
                let share = machine::on_drive(&folder, move |folder| share_of(folder, percent));
                let (share, least) = (ByteSize(share.unwrap_or(0)), ByteSize(least_share));
                if share < least {
                    let warning = format!(
                        "{percent}% of the filesystem is less than {least}, the minimum for the cache; \
                         raise `capacity`"
                    );
                    table.advise("capacity", || Err(warning));
                }
                (folder, least.max(share))
            };
            return folders.into_iter().map(sized).collect();
        }
        (Some(_), None) if !table.has("capacity") => {
            let span = table.span.clone();
            table.error(&span, "`disk` needs a limit", "add `capacity`, such as \"200GiB\"");
        }
        (None, Some(capacity)) if !table.has("disk") => {
            let remedy = format!("add `disk`, such as \"{example}\"");
            table.error(&capacity.span, "`capacity` has no disk", remedy);
        }
        _ => {}
    }
    Vec::new()
}

/// Reads the path of a file that the node needs.
pub fn file(table: &mut Reader<'_, '_>, key: &'static str, example: &str) -> Option<PathBuf> {
    let path = table.file(key);
    table.required(key, example, path).map(|path| path.value)
}

/// Reads a rate: `key` has the requests per second, `burst_key` how many may come at once.
pub fn rate(table: &mut Reader<'_, '_>, key: &'static str, burst_key: &'static str) -> Option<Rate> {
    let per_second = table.integer(key, 1..=MAX_PER_SECOND.into());
    let burst = table.integer(burst_key, 1..=MAX_PER_SECOND.into());
    if let (Some(burst), false) = (&burst, table.has(key)) {
        let message = format!("`{burst_key}` without `{key}` has no effect");
        table.error(&burst.span, message, format!("add `{key} = 10000`, or remove `{burst_key}`"));
    }
    let per_second = per_second?.value as u32;
    Some(Rate { per_second, burst: burst.map_or(per_second, |burst| burst.value as u32) })
}

/// Reads `[owner.tls]`: TLS to clients. `owner` ends with a dot.
pub fn tls(table: &mut Reader<'_, '_>, owner: &str) -> Option<Tls> {
    let mut table = table.table_in(owner, "tls")?;
    let client_ca = table.file("client_ca").map(|path| path.value);
    identity(table, owner, client_ca)
}

/// Reads `certificate` and `key` of `[owner.tls]`, which has no further keys.
pub fn identity(mut table: Reader<'_, '_>, owner: &str, client_ca: Option<PathBuf>) -> Option<Tls> {
    let certificate = file(&mut table, "certificate", "\"/etc/smartswitch/tls.crt\"");
    let key = file(&mut table, "key", "\"/etc/smartswitch/tls.key\"");
    table.finish_with(|table| {
        let tls = Tls { certificate: certificate?, key: key?, client_ca };
        let (files, section) = (tls.clone(), format!("[{owner}tls]"));
        table.probe("certificate", move || Acceptor::open(&files, &section));
        Some(tls)
    })
}

/// Reads `[owner.server_tls]`: TLS to servers. `owner` ends with a dot.
pub fn server_tls(table: &mut Reader<'_, '_>, owner: &str) -> Option<ServerTls> {
    let mut table = table.table_in(owner, "server_tls")?;
    let ca = file(&mut table, "ca", "\"/etc/smartswitch/ca.crt\"");
    let certificate = table.file("certificate");
    let key = table.file("key");
    if let (Some(alone), None) | (None, Some(alone)) = (&certificate, &key) {
        let message = format!("`certificate` and `key` in [{owner}server_tls] must be set together");
        table.error(&alone.span, message, "give both, or neither");
    }
    let identity = certificate.zip(key).map(|(certificate, key)| (certificate.value, key.value));
    let server_name = table.text("server_name").and_then(|name| {
        let parsed = ServerName::try_from(name.value.clone()).ok();
        if parsed.is_none() {
            let message = format!("`{}` is not a valid server name", name.value);
            table.error(&name.span, message, "give a DNS name such as \"mc.example\", or an IP address");
        }
        parsed
    });
    table.finish_with(|table| {
        let tls = ServerTls { ca: ca?, identity, server_name };
        let (files, section) = (tls.clone(), format!("[{owner}server_tls]"));
        table.probe("ca", move || Connector::open(&files, &section));
        Some(tls)
    })
}
