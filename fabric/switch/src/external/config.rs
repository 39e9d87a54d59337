//! `[[function]]`

use fabric_dataplane::visit::rule::{ICMP, PROTOCOLS};
use fabric_dataplane::visit::{MAX_FUNCTIONS, Policy, Rule};
use node_part::config::values::{name_with, network};
use node_part::config::{Document, Reader};

use crate::socket;

/// An external function as configured.
#[derive(Clone, Debug)]
pub struct FunctionConfig {
    /// The name, which is the same on all nodes.
    pub name: String,
    /// The socket on which the function listens. Without one, other nodes of the rack run it.
    pub socket: Option<String>,
    /// The packets that visit it.
    pub policy: Policy,
}

/// Reads all functions. `sockets` are those of the ports.
pub(crate) fn read(document: &Document<'_>, mut sockets: Vec<String>) -> Vec<FunctionConfig> {
    let mut functions: Vec<FunctionConfig> = Vec::new();
    for mut table in document.tables("function", "[[function]]") {
        let name = name_with(&mut table, "`_` and `-`", 64);
        let name = table.required("name", "\"firewall\"", name);
        let socket = socket::read(&mut table, "socket", &mut sockets).map(|socket| socket.value);
        let passes_if_gone =
            table.word("if_gone", &[("drop", false), ("pass", true)]).is_some_and(|word| word.value);
        let rules: Vec<Rule> = table.tables("match", "[[function.match]]").into_iter().map(rule).collect();
        let is_alone = !document.has("fabric");
        if !document.has("dataplane") {
            table.error(&table.span, "[[function]] needs the packet path", "add [dataplane]");
        } else if is_alone && !table.has("socket") {
            table.error(
                &table.span,
                "no node runs the function",
                "add `socket`, or [fabric] if another node runs it",
            );
        } else if rules.is_empty() && (is_alone || socket.is_none()) {
            table.warn(&table.span, "no packets are sent to the function", "add [[function.match]]");
        }
        if functions.len() == MAX_FUNCTIONS {
            table.error(
                &table.span,
                format!("a node has at most {MAX_FUNCTIONS} functions"),
                "combine some of them in one program",
            );
        }
        if let Some(name) = name {
            if functions.iter().any(|other| other.name == name.value) {
                table.error(
                    &name.span,
                    format!("two functions are called `{}`", name.value),
                    "give each its own name",
                );
            }
            functions.push(FunctionConfig {
                name: name.value,
                socket,
                policy: Policy { rules, passes_if_gone },
            });
        }
        table.finish();
    }
    functions
}

fn rule(mut table: Reader<'_, '_>) -> Rule {
    let protocol = table.word("protocol", &PROTOCOLS).map(|word| word.value);
    let port = table.integer("port", 1..=65_535);
    let network = network(&mut table, "network");
    if let (Some(ICMP), Some(port)) = (protocol, &port) {
        table.error(&port.span, "ICMP has no ports", "remove `port`");
    }
    table.finish();
    Rule {
        protocol,
        port: port.map(|port| port.value as u16),
        network: network.map(|network| network.trunc()),
    }
}
