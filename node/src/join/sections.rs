//! The configuration that `init` and `join` write. It leaves out what the existing configuration has.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use ipnet::IpNet;
use naming::{HostPort, NodeId};
use node_part::config::quote;
use toml::{Table, Value};

use super::FABRIC_PORT;
use super::address::Address;
use super::kind::Role;
use super::machine::Machine;

pub(super) const CONTENT_PORT: u16 = 9340;
const ADMIN_PORT: u16 = 9311;

/// A node's place in its fabric.
pub(super) struct Membership {
    pub(super) node: NodeId,
    pub(super) address: Address,
    /// The network that may read files, besides this machine.
    pub(super) clients: Option<IpNet>,
    pub(super) role: Role,
    /// The issuer, on other nodes.
    pub(super) peer: Option<(NodeId, HostPort)>,
    pub(super) origins: Vec<Table>,
}

/// Returns the `[[origin]]` sections among the values of a configuration.
pub(super) fn origins(values: &Table) -> impl Iterator<Item = &Table> {
    values.get("origin").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_table)
}

pub(super) fn name_of(origin: &Table) -> &str {
    origin.get("name").and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn text(machine: &Machine, member: &Membership) -> String {
    let at = |port| string(SocketAddr::new(member.address.listen(), port));
    let mut text = "# This node's place in the fleet. `smartswitch help config` lists all keys.\n".to_owned();
    let node = [
        ("name", string(&machine.node.name)),
        ("id", string(member.node)),
        ("rack", string(machine.node.rack.as_str())),
        ("data", path(&machine.data)),
    ];
    text += &section("[node]", node.into_iter().filter(|(key, _)| machine.value("node", key).is_none()));
    // Several nodes can share a machine, each on a loopback address of its own.
    if member.address.ip.is_loopback() && machine.value("admin", "listen").is_none() {
        text += &section("[admin]", [("listen", at(ADMIN_PORT))]);
    }
    let mut fabric = vec![("listen", at(FABRIC_PORT))];
    let address = string(member.address.host.with_port(FABRIC_PORT));
    if address != at(FABRIC_PORT) {
        fabric.push(("address", address));
    }
    text += &section("[fabric]", fabric);
    if let Some((id, address)) = &member.peer {
        text += &section("[[fabric.peer]]", [("id", string(id)), ("address", string(address))]);
    }
    text += &section("[directory]", []);
    text += &match &member.role {
        Role::Issuer(listen) => section("[join]", [("listen", string(listen))]),
        Role::Member(server) => section("[join]", [("server", string(server))]),
    };
    if !machine.existing.contains_key("content") {
        text += &section("[content]", content(machine, member));
    }
    for origin in &member.origins {
        let mut keys: Vec<_> = origin.iter().map(|(key, value)| (key.as_str(), value.clone())).collect();
        keys.sort_by_key(|(key, _)| (*key != "name", *key != "url"));
        text += &section("[[origin]]", keys);
    }
    text
}

fn content(machine: &Machine, member: &Membership) -> Vec<(&'static str, Value)> {
    let listen: IpAddr = match member.clients {
        Some(IpNet::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
        Some(IpNet::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        None if member.address.ip.is_loopback() => member.address.ip,
        None => Ipv4Addr::LOCALHOST.into(),
    };
    let clients = node_part::config::values::loopback().into_iter().chain(member.clients);
    let mut keys = vec![
        ("listen", string(SocketAddr::new(listen, CONTENT_PORT))),
        ("clients", Value::Array(clients.map(string).collect())),
    ];
    if let Some(capacity) = machine.capacity {
        keys.extend([("disk", path(&machine.data.join("content"))), ("capacity", string(capacity))]);
    }
    keys
}

fn section<'k>(header: &str, keys: impl IntoIterator<Item = (&'k str, Value)>) -> String {
    let lines = keys.into_iter().map(|(key, value)| format!("{key} = {}\n", literal(&value)));
    format!("\n{header}\n{}", lines.collect::<String>())
}

/// Writes a value so that no text in it is read as an environment variable.
fn literal(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(literal).collect::<Vec<_>>().join(", ")),
        value => quote(value),
    }
}

fn string(value: impl ToString) -> Value {
    value.to_string().into()
}

fn path(path: &Path) -> Value {
    string(path.display())
}

#[cfg(test)]
mod tests {
    use node_join::origins::SHARED_KEYS;
    use node_part::config::Document;

    use super::*;

    #[test]
    fn texts_of_the_issuer_stay_texts() {
        for text in ["${HOME}", "$${HOME}", "a\"\n[admin]\n${HOME}", "'${HOME}'", "\\${HOME}"] {
            let written = section("[[origin]]", [("name", text.into()), ("follow", vec![text].into())]);
            let values = Document::parse("f", &written).values();
            let origin = origins(&values).next().unwrap();
            assert_eq!((name_of(origin), origin["follow"][0].as_str(), values.len()), (text, Some(text), 1));
        }
    }

    #[test]
    fn each_key_of_an_origin_is_shared_or_local() {
        let document = Document::parse("f", "[content]\n[[origin]]\n'?' = 0\n");
        crate::config::Config::read(&document);
        let problems = document.finish();
        let known = problems.iter().find_map(|problem| problem.remedy.strip_prefix("known here: ")).unwrap();
        let mut local: Vec<&str> = known.split(", ").filter(|key| !SHARED_KEYS.contains(key)).collect();
        local.sort_unstable();
        assert_eq!(
            local,
            ["fleet", "intercept", "listen", "path", "tls"],
            "add a new key to SHARED_KEYS, or here"
        );
    }
}
