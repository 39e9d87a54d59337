//! Addresses for clients over TCP and Unix sockets: limits, passwords and TLS.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use memcached_bridge::protocol::MAX_TTL_SECONDS;
use memcached_proxy::MAX_STALL;
use memcached_proxy::limits::{MaxTtl, MissOnError};
use node_part::config::values::{integer, loopback, rate, size, tls};
use node_part::config::{Document, Located, Reader, Span};
use node_part::limits::PerClient;
use node_part::listen::Address;

use super::types::{Embedded, Frontend, PoolTcp};
use crate::passwords;

/// memcached's bound.
const MAX_VALUE_BYTES: u64 = 1 << 30;
const CONNECTIONS: RangeInclusive<u64> = 1..=1_000_000;
/// Permissions of a Unix socket: the node's user and group may connect.
const SOCKET_MODE: u32 = 0o660;
const STALL_SECONDS: RangeInclusive<u64> = 1..=86_400;
const MISS_ON_ERROR: [(&str, MissOnError); 3] =
    [("never", MissOnError::Never), ("multi_get", MissOnError::MultiGet), ("always", MissOnError::Always)];
/// Keys that the packet path cannot honour: a pool with one of them must not be on it.
const NOT_ON_PATH: [&str; 2] = ["password_file", "tls"];

/// Reads the address for clients and its limits; `None` without `listen` or `intercept`. `owner` is `pool.` or `route.`.
pub(super) fn frontend(
    table: &mut Reader<'_, '_>,
    owner: &'static str,
    intercept: Option<Span>,
) -> Option<Located<Frontend>> {
    let listen = table.parsed::<Address>("listen", "an address and a port, such as \"127.0.0.1:11211\"");
    // `Pool::by_server` fills the servers in.
    let listen =
        listen.or(intercept.map(|span| Located { value: Address::Intercepted(String::new()), span }));
    let socket_mode = socket_mode(table, listen.as_ref());
    let max_connections = integer(table, "max_connections", CONNECTIONS, 10_000) as usize;
    let connections = table.integer("max_connections_per_client", CONNECTIONS);
    let per_client = PerClient {
        connections: connections.map(|connections| connections.value as usize),
        rate: rate(table, "client_requests_per_s", "client_burst"),
    };
    let rate = rate(table, "requests_per_s", "burst");
    let max_value = size(table, "max_value", 1..=MAX_VALUE_BYTES).map(|size| size.value);
    let max_ttl = table.integer("max_ttl_s", 1..=MAX_TTL_SECONDS.into());
    let max_ttl = max_ttl.map(|ttl| MaxTtl { seconds: ttl.value as u32 });
    let stall_timeout = stall_timeout(table);
    let miss_on_error =
        table.word("miss_on_error", &MISS_ON_ERROR).map(|word| word.value).unwrap_or_default();
    let password_file = password_file(table);
    let tls = tls(table, owner);
    listen.map(|Located { value: listen, span }| Located {
        value: Frontend {
            listen,
            socket_mode,
            max_connections,
            per_client,
            rate,
            max_value,
            max_ttl,
            stall_timeout,
            miss_on_error,
            password_file,
            tls,
        },
        span,
    })
}

/// Reads the permissions of a Unix socket. Also refuses limits for each client there: all clients have the address of this machine.
fn socket_mode(table: &mut Reader<'_, '_>, listen: Option<&Located<Address>>) -> u32 {
    let mode = table.text("socket_mode");
    if let (Some(mode), Some(Address::Tcp(_) | Address::Intercepted(_)) | None) =
        (&mode, listen.map(|listen| &listen.value))
    {
        let remedy = "add `listen = \"unix:/run/smartswitch/web.sock\"`, or remove `socket_mode`";
        table.error(&mode.span, "`socket_mode` is for a Unix socket", remedy);
    }
    let Some(mode) = mode else { return SOCKET_MODE };
    let bits = u32::from_str_radix(&mode.value, 8).ok().filter(|bits| *bits <= 0o777);
    if bits.is_none() {
        let message = format!("`{}` is not a valid file mode", mode.value);
        table.error(&mode.span, message, "give an octal mode as for `chmod`, such as \"0660\"");
    }
    bits.unwrap_or(SOCKET_MODE)
}

/// Refuses what tells clients apart by their addresses, if they come by a Unix socket.
pub(super) fn unix_socket(frontend: &Frontend, clients: &[IpNet], place: &Span, document: &Document<'_>) {
    let is_unix = frontend.listen.tcp().is_none();
    for (key, is_given) in [
        ("clients", clients != loopback()),
        ("max_connections_per_client", frontend.per_client.connections.is_some()),
        ("client_requests_per_s", frontend.per_client.rate.is_some()),
    ] {
        if is_unix && is_given {
            let message = format!("`{key}` has no effect on a Unix socket: its clients have no addresses");
            document.error(place, message, "remove it; `socket_mode` says who may connect");
        }
    }
}

/// Refuses a pool that needs a password or TLS over TCP, and would be open on the packet path.
pub(super) fn is_nowhere_open(
    table: &Reader<'_, '_>,
    vip: Option<&Located<Ipv4Addr>>,
    tcp: Option<&PoolTcp>,
) {
    for key in NOT_ON_PATH.iter().filter(|key| table.has(key)) {
        if let Some(vip) = vip {
            let message = format!(
                "`vip` and `{key}` are mutually exclusive: UDP has no login and no TLS, so clients could \
                 bypass this setting"
            );
            table.error(
                &vip.span,
                message,
                "remove `vip` to serve the pool only over TCP, or remove this setting",
            );
        }
    }
    let listens = table.has("listen") || tcp.is_some_and(|tcp| tcp.frontend.is_some());
    let needs = |key: &&&str| match **key {
        "server_tls" | "server_password_file" => tcp.is_none() && !listens,
        _ => !listens,
    };
    let lacks = NOT_ON_PATH
        .iter()
        .chain(&["server_tls", "server_password_file"])
        .filter(|key| table.has(key))
        .find(needs);
    if let Some(key) = lacks {
        let message = format!("`{key}` in [[pool]] is for pools over TCP");
        table.error(&table.span, message, "add `listen = \"127.0.0.1:11211\"`");
    }
}

/// Keys that mean nothing in a pool without an address for clients.
const OF_A_DOOR: [&str; 11] = [
    "clients",
    "max_connections",
    "max_connections_per_client",
    "client_requests_per_s",
    "client_burst",
    "requests_per_s",
    "burst",
    "max_value",
    "max_ttl_s",
    "stall_timeout_s",
    "miss_on_error",
];

/// Refuses limits for clients in a pool that clients reach only by a route.
pub(super) fn says_nothing_without_frontend(table: &Reader<'_, '_>) {
    for key in OF_A_DOOR.iter().filter(|key| table.has(key)) {
        let message = format!("`{key}` in [[pool]] applies only to a pool with its own `listen`");
        let remedy =
            "write it in the [[route]] that leads to the pool, or add `listen = \"127.0.0.1:11211\"`";
        table.error(&table.span, message, remedy);
    }
}

pub(super) fn embedded(table: &mut Reader<'_, '_>, embedded: &mut Embedded) {
    let udp = table.boolean("udp");
    embedded.password_file = password_file(table);
    embedded.tls = tls(table, "embedded.");
    let connections = table.integer("max_connections_per_client", CONNECTIONS);
    embedded.max_connections_per_client = connections.map(|connections| connections.value as usize);
    embedded.stall_timeout = stall_timeout(table);
    if let Some(Located { value: true, span }) = &udp {
        if embedded.password_file.is_some() {
            let message =
                "`udp` and `password_file` are mutually exclusive: a datagram cannot authenticate its sender";
            table.error(span, message, "remove one of them");
        }
        if table.has("tls") {
            let message = "`udp` and [embedded.tls] are mutually exclusive: datagrams are not encrypted";
            table.error(span, message, "remove one of them");
        }
    }
    embedded.udp = udp.map_or(embedded.password_file.is_none() && embedded.tls.is_none(), |udp| udp.value);
}

fn password_file(table: &mut Reader<'_, '_>) -> Option<PathBuf> {
    let path = table.file("password_file")?.value;
    let probed = path.clone();
    table.probe("password_file", move || passwords::read(&probed, "its section"));
    Some(path)
}

pub(super) fn server_password_file(table: &mut Reader<'_, '_>) -> Option<PathBuf> {
    let path = table.file("server_password_file")?.value;
    let probed = path.clone();
    table.probe("server_password_file", move || passwords::read_login(&probed));
    Some(path)
}

fn stall_timeout(table: &mut Reader<'_, '_>) -> Duration {
    Duration::from_secs(integer(table, "stall_timeout_s", STALL_SECONDS, MAX_STALL.as_secs()))
}
