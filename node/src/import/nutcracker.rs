//! twemproxy's YAML (`notes/recommendation.md` and `src/nc_conf.c` of twemproxy 0.5.0).
//!
//! | module | what it is |
//! |---|---|
//! | `file` | pools as they stand in the file |
//! | `server` | a line of `servers` |

mod file;
mod server;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};

use memcached_proxy::MAX_LANES;
use naming::host::DnsName;
use node_part::config::quote;
use toml::Value;

use self::file::{Pool, number, truth};
use self::server::Server;
use super::{Imported, first_error};

/// twemproxy's hash functions. A node knows them by the same names.
const HASHES: [&str; 12] = [
    "one_at_a_time",
    "md5",
    "crc16",
    "crc32",
    "crc32a",
    "fnv1_64",
    "fnv1a_64",
    "fnv1_32",
    "fnv1a_32",
    "hsieh",
    "murmur",
    "jenkins",
];
/// The line above each server of a pool in a node's configuration.
const SERVER: &str = "  [[pool.server]]";
/// twemproxy's defaults, where they are not a node's.
const SERVER_RETRY_TIMEOUT_MS: u64 = 30_000;
const SERVER_FAILURE_LIMIT: u64 = 2;
/// The most that a node's configuration takes.
const LONGEST_PROBE_INTERVAL_MS: u64 = 60_000;
const LONGEST_TIMEOUT_MS: u64 = 600_000;
const MOST_PROBE_FAILURES: u64 = 1000;
const LONGEST_POOL_NAME: usize = 64;

/// Why a configuration cannot be converted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ConvertError {
    #[error("{0}")]
    Yaml(String),
    #[error("it has no pools")]
    Empty,
    #[error("a node can serve none of its pools\n{0}")]
    Nothing(String),
}

/// Converts the text of a `nutcracker.yml`. Leaves out pools that a node cannot serve, and notes why.
pub(super) fn convert(yaml: &str) -> Result<Imported, ConvertError> {
    let pools = file::read(yaml).map_err(|error| ConvertError::Yaml(error.to_string()))?;
    if pools.is_empty() {
        return Err(ConvertError::Empty);
    }
    let (mut toml, mut notes) = ("# Converted from a configuration of twemproxy.\n".to_owned(), Vec::new());
    let (mut left_out, mut others) = (0, String::new());
    for (name, pool) in &pools {
        let mut imported = Imported::default();
        let written = Writer { name, imported: &mut imported }.pool(pool);
        // The pool is checked together with those before it, because two pools must not have the same address. Of each of those, one
        // server is enough.
        let with_others = format!("{others}{}", imported.toml);
        match written.and_then(|()| first_error(&with_others).map_or(Ok(()), Err)) {
            Ok(()) => {
                toml += &imported.toml;
                let second_server = imported.toml.match_indices(SERVER).nth(1);
                others += second_server.map_or(&*imported.toml, |(start, _)| &imported.toml[..start]);
                notes.extend(imported.notes);
            }
            Err(reason) => {
                let note = format!("pool `{name}` is left out: {reason}");
                toml.push_str(&format!("\n# {}\n", note.replace(char::is_control, " ")));
                notes.push(note);
                left_out += 1;
            }
        }
    }
    if left_out == pools.len() {
        return Err(ConvertError::Nothing(notes.join("\n")));
    }
    Ok(Imported { toml, notes })
}

/// Writes one pool.
struct Writer<'a> {
    name: &'a str,
    imported: &'a mut Imported,
}

impl Writer<'_> {
    fn pool(&mut self, pool: &Pool) -> Result<(), String> {
        if truth("redis", pool.redis.as_deref())? {
            return Err("it is a pool of Redis servers; a node speaks memcached".to_owned());
        }
        let mut servers =
            pool.servers.iter().map(|line| Server::read(line)).collect::<Result<Vec<_>, _>>()?;
        // `modula` numbers the servers in this order.
        servers.sort_by(Server::order);
        self.line("");
        self.line("[[pool]]");
        self.value("name", pool_name(self.name));
        for key in &pool.unknown {
            self.note(&format!("`{key}` is not a twemproxy key, and is ignored"));
        }
        self.listen(pool.listen.as_deref().ok_or("it has no `listen`")?)?;
        self.distribution(pool)?;
        self.limits(pool)?;
        self.ejection(pool)?;
        for server in servers {
            self.line(SERVER);
            self.value("  name", server.name);
            self.value("  address", server.address);
            self.value("  weight", integer(server.weight)?);
        }
        Ok(())
    }

    /// `host:port`, or `/path` with permissions.
    fn listen(&mut self, text: &str) -> Result<(), String> {
        if text.starts_with('/') {
            let (path, mode) = text.rsplit_once(' ').unwrap_or((text, ""));
            self.value("listen", format!("unix:{}", path.trim_end()));
            if !mode.is_empty() {
                self.value("socket_mode", mode);
            }
            return Ok(());
        }
        let listen = listen(text)?;
        self.value("listen", listen.to_string());
        if listen.ip().is_loopback() {
            self.value("clients", vec!["127.0.0.0/8", "::1/128"]);
        } else {
            self.note(
                "twemproxy serves everybody, so `clients` allows all addresses; restrict it to your networks",
            );
            self.value("clients", vec!["0.0.0.0/0", "::/0"]);
        }
        Ok(())
    }

    fn distribution(&mut self, pool: &Pool) -> Result<(), String> {
        match pool.distribution.as_deref() {
            None | Some("ketama") => self.value("distribution", "ketama"),
            Some("modula") => self.value("distribution", "modula"),
            Some("random") => {
                let reason = "`distribution: random` sends a key anywhere, so that a value that was set is found by chance; \
                              choose `ketama`";
                return Err(reason.to_owned());
            }
            Some(other) => return Err(format!("`distribution: {other}` is not known")),
        }
        let hash = pool.hash.as_deref().unwrap_or("fnv1a_64");
        if !HASHES.contains(&hash) {
            return Err(format!("`hash: {hash}` is not known"));
        }
        self.value("hash", hash);
        if let Some(tag) = &pool.hash_tag {
            self.value("hash_tag", tag.as_str());
        }
        Ok(())
    }

    fn limits(&mut self, pool: &Pool) -> Result<(), String> {
        let timeout = pool.timeout.as_deref().map_or(Ok(0), |timeout| number("timeout", timeout))?;
        if timeout == 0 {
            self.note(
                "twemproxy without a `timeout` waits for a server for ever; this pool waits one second",
            );
        } else {
            let timeout = self.at_most("timeout", timeout, LONGEST_TIMEOUT_MS)?;
            self.value("connect_timeout_ms", timeout);
            self.value("reply_timeout_ms", timeout);
        }
        if let Some(connections) = &pool.client_connections {
            self.note(&format!(
                "`client_connections: {connections}` has no effect in twemproxy; `max_connections` would limit them here"
            ));
        }
        if let Some(connections) = &pool.server_connections {
            let connections = number("server_connections", connections)?;
            let connections = self.at_most("server_connections", connections, MAX_LANES.into())?;
            self.value("connections", connections);
        }
        Ok(())
    }

    fn ejection(&mut self, pool: &Pool) -> Result<(), String> {
        let ejects = truth("auto_eject_hosts", pool.auto_eject_hosts.as_deref())?;
        self.value("auto_eject", ejects);
        if !ejects {
            // twemproxy ignores the other two keys then. Rare probes would keep a restarted server unused.
            return Ok(());
        }
        let retry = match &pool.server_retry_timeout {
            Some(retry) => number("server_retry_timeout", retry)?,
            None => SERVER_RETRY_TIMEOUT_MS,
        };
        if retry > LONGEST_PROBE_INTERVAL_MS {
            self.note("a server is tried again at least every minute");
        }
        self.value("probe_interval_ms", integer(retry.clamp(1, LONGEST_PROBE_INTERVAL_MS))?);
        let failures = match &pool.server_failure_limit {
            Some(failures) => number("server_failure_limit", failures)?,
            None => SERVER_FAILURE_LIMIT,
        };
        let failures = self.at_most("server_failure_limit", failures.max(1), MOST_PROBE_FAILURES)?;
        self.value("probe_failures", failures);
        Ok(())
    }

    /// Returns `number`, or `most` with a note.
    fn at_most(&mut self, key: &str, number: u64, most: u64) -> Result<i64, String> {
        if number > most {
            self.note(&format!("`{key}: {number}` exceeds the node's maximum of {most}"));
        }
        integer(number.min(most))
    }

    fn note(&mut self, note: &str) {
        self.line(&format!("# {}", note.replace(char::is_control, " ")));
        self.imported.notes.push(format!("pool `{}`: {note}", self.name));
    }

    fn value(&mut self, key: &str, value: impl Into<Value>) {
        self.line(&format!("{key} = {}", quote(&value.into())));
    }

    fn line(&mut self, line: &str) {
        // Writing to a string does not fail.
        let _ = writeln!(self.imported.toml, "{line}");
    }
}

/// Returns `name` with `-` in place of what a node's names cannot have.
fn pool_name(name: &str) -> String {
    let is_kept = |letter: char| letter.is_ascii_alphanumeric() || "._:-".contains(letter);
    let kept = name.chars().take(LONGEST_POOL_NAME);
    kept.map(|letter| if is_kept(letter) { letter } else { '-' }).collect()
}

/// Finds the address that twemproxy listens on. Names are resolved here, as twemproxy does when it starts.
fn listen(text: &str) -> Result<SocketAddr, String> {
    let shape = || format!("`listen: {text}` is not an address and port, such as 0.0.0.0:11211");
    let (host, port) = text.rsplit_once(':').ok_or_else(shape)?;
    let port: u16 = port.parse().map_err(|_| shape())?;
    let bare = host.strip_circumfix('[', ']').unwrap_or(host);
    if let Ok(ip) = bare.parse::<IpAddr>() {
        return Ok((ip, port).into());
    }
    match host {
        "" => return Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        "localhost" => return Ok((Ipv4Addr::LOCALHOST, port).into()),
        _ => {}
    }
    let name = host.parse::<DnsName>().ok();
    let first = name.and_then(|name| (name.as_str(), port).to_socket_addrs().ok()?.next());
    first.ok_or_else(|| {
        format!(
            "`listen: {text}`: this machine does not know `{host}`; write its address in place of the name"
        )
    })
}

fn integer(number: u64) -> Result<i64, String> {
    number.try_into().map_err(|_| format!("{number} is too large"))
}
