//! Reads the host's firewall with `nft`. That includes the rules of `iptables-nft`, but not those of `iptables-legacy`.
//!
//! The input has the form of libnftables-json(5). Only rules with a verdict are kept.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::process::Stdio;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fmt, slice};

use fabric_dataplane::intercept::nftables;
use fabric_netlink::{Netlink, attribute};
use nix::libc::{self, NETLINK_NETFILTER};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::programs;

/// The size of `struct nfgenmsg`, which begins with the protocol family.
const HEADER_LEN: usize = 4;
// From `linux/netfilter/nf_tables.h`.
const GET_TABLES: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_GETTABLE) as u16;
const GET_GENERATION: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_GETGEN) as u16;
const NEW_GENERATION: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_NEWGEN) as u16;
const GENERATION_ID: u16 = 1;
const TABLE_NAME: u16 = 1;
const TABLE_FLAGS: u16 = 2;
const TABLE_DORMANT: u8 = 1;
/// The families whose tables can see IPv4 packets, with their numbers.
const FAMILIES: [(&str, i32); 3] =
    [("ip", libc::NFPROTO_IPV4), ("inet", libc::NFPROTO_INET), ("bridge", libc::NFPROTO_BRIDGE)];
/// In the long run, reading the firewall takes at most one part in this many of the time, even if a large ruleset changes all the time.
const READING_SHARE: u32 = 50;
/// The time that reading the firewall may take beyond its share. So some changes in a row are found at once, also in a large ruleset.
const READING_BURST: Duration = Duration::from_secs(10);

/// The outcome of [`read_early`].
static EARLY: OnceLock<Result<Arc<Ruleset>, String>> = OnceLock::new();

/// The chains of the firewall.
#[derive(Debug, Default)]
pub(crate) struct Ruleset {
    pub(crate) chains: BTreeMap<ChainName, Chain>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChainName {
    pub(crate) family: String,
    pub(crate) table: String,
    pub(crate) name: String,
}

#[derive(Debug, Default)]
pub(crate) struct Chain {
    /// The hook of a base chain, such as `forward`.
    pub(crate) hook: Option<String>,
    /// Whether the policy is `drop`.
    pub(crate) drops_by_default: bool,
    rules: Vec<Rule>,
}

/// A verdict for the packets that meet all conditions. Each element of a verdict map is a rule of its own.
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) conditions: Vec<Condition>,
    pub(crate) verdict: Verdict,
}

#[derive(Clone, Debug)]
pub(crate) enum Condition {
    /// A field, such as `meta iifname`, has one of the values. `values` is `None` unless the rule lists them all as words, or as numbers of marks.
    Field { field: String, values: Option<Vec<String>>, is_negated: bool },
    /// The name of an iptables match extension, such as `conntrack`. The JSON output of `nft` omits the extension's options.
    Extension(String),
    /// Any other condition, such as a rate limit.
    Other,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accept,
    /// Also stands for `reject`.
    Drop,
    /// A program or a named map decides, so the packet may be accepted or dropped.
    Unknown,
    Return,
    Jump(String),
    Goto(String),
}

impl ChainName {
    /// Returns the name of another chain in the same table.
    pub(crate) fn sibling(&self, name: &str) -> Self {
        Self { family: self.family.clone(), table: self.table.clone(), name: name.to_owned() }
    }
}

impl fmt::Display for ChainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.family, self.table, self.name)
    }
}

/// Limits the share of the time that a watcher spends on reading the firewall.
#[derive(Default)]
pub(crate) struct ReadingBudget {
    /// The time at which the readings so far are within their share again.
    repaid_at: Option<Instant>,
}

impl ReadingBudget {
    /// Calls `read`, unless the earlier readings have used up the budget.
    pub(crate) fn spend<T>(&mut self, read: impl FnOnce() -> T) -> Option<T> {
        let start = Instant::now();
        let debt =
            self.repaid_at.map_or(Duration::ZERO, |repaid_at| repaid_at.saturating_duration_since(start));
        if debt > READING_BURST * READING_SHARE {
            return None;
        }
        let result = read();
        self.repaid_at = Some(start + debt + start.elapsed() * READING_SHARE);
        Some(result)
    }
}

/// Reads the firewall now, for a process that is about to give up the right to do so.
pub(crate) fn read_early() {
    EARLY.get_or_init(|| read(None));
}

/// Returns a ruleset that has at least the tables of `family`, or all tables, but not the node's own. It is empty if the kernel has none,
/// or does not tell this process. The error says why the kernel or `nft` has failed to list it.
pub(crate) fn read(family: Option<&str>) -> Result<Arc<Ruleset>, String> {
    if let Some(early) = EARLY.get() {
        return early.clone();
    }
    let mut tables = active_tables().or_else(empty_without_nftables).map_err(|error| error.to_string())?;
    tables.retain(|(found, name)| name != nftables::TABLE && family.is_none_or(|family| family == *found));
    let mut ruleset = Ruleset::default();
    // Run `nft` once for each table, to leave out the node's own. That table has the flag `owner`, and nft 1.0.6 sometimes prints no JSON
    // for a listing that includes it.
    for table in &tables {
        match list_table(table) {
            Ok(listed) => ruleset.chains.extend(listed.chains),
            // Ignore the failure if somebody has deleted this table since the kernel named it.
            Err(_) if active_tables().is_ok_and(|active| !active.contains(table)) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    Ok(Arc::new(ruleset))
}

/// Returns a number that changes with each change of the ruleset. This costs little, however large the ruleset is.
pub(crate) fn generation() -> Option<u32> {
    let mut netlink = Netlink::open(NETLINK_NETFILTER).ok()?;
    let reply = netlink.request(GET_GENERATION, &[0; HEADER_LEN], NEW_GENERATION).ok()??;
    Some(u32::from_be_bytes(*attribute(reply.get(HEADER_LEN..)?, GENERATION_ID)?.first_chunk()?))
}

/// Returns the family and the name of each table that is not dormant. nft 1.0.6 garbles the flags of a table in JSON.
fn active_tables() -> io::Result<Vec<(&'static str, String)>> {
    let parse = |reply: &[u8]| {
        let (header, attributes) = reply.split_at_checked(HEADER_LEN)?;
        let (family, _) = FAMILIES.into_iter().find(|(_, number)| *number == i32::from(header[0]))?;
        if attribute(attributes, TABLE_FLAGS)?.last()? & TABLE_DORMANT != 0 {
            return None;
        }
        let name = attribute(attributes, TABLE_NAME)?.strip_suffix(b"\0")?;
        Some((family, String::from_utf8_lossy(name).into_owned()))
    };
    let mut tables = Vec::new();
    Netlink::open(NETLINK_NETFILTER)?
        .dump(GET_TABLES, &[0; HEADER_LEN], |reply| tables.extend(parse(reply)))?;
    Ok(tables)
}

/// Returns no tables if the error means that this process cannot use nftables at all. After any other error, there may be a firewall.
fn empty_without_nftables(error: io::Error) -> io::Result<Vec<(&'static str, String)>> {
    match error.raw_os_error() {
        // The process lacks CAP_NET_ADMIN, the kernel lacks nfnetlink, or nfnetlink lacks nftables.
        Some(libc::EPERM | libc::EPROTONOSUPPORT | libc::EINVAL) => Ok(Vec::new()),
        _ => Err(error),
    }
}

fn list_table((family, name): &(&str, String)) -> io::Result<Ruleset> {
    // Pass the command to `nft` as JSON. Its usual syntax has no escapes, so a table's name could be taken for further commands.
    let request = json!({ "nftables": [{ "list": { "table": { "family": family, "name": name } } }] });
    let mut command = programs::command("nft");
    command.args(["--json", "--terse", &request.to_string()]);
    let mut nft = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let ruleset = nft.stdout.take().map(Ruleset::parse);
    nft.wait()?;
    Ok(ruleset.ok_or(io::ErrorKind::BrokenPipe)??)
}

/// The output of `nft`. Each rule is reduced as it is read, because the JSON tree of a large ruleset would take much memory.
#[derive(Deserialize)]
struct Listing {
    nftables: Vec<Object>,
}

#[derive(Deserialize)]
#[serde(from = "Value")]
enum Object {
    Chain(ChainName, Chain),
    Rules(ChainName, Vec<Rule>),
    Other,
}

impl From<Value> for Object {
    fn from(object: Value) -> Self {
        let name = |object: &Value, key: &str| ChainName {
            family: text(&object["family"]),
            table: text(&object["table"]),
            name: text(&object[key]),
        };
        if let Some(chain) = object.get("chain") {
            let hook = chain.get("hook").map(text);
            return Self::Chain(
                name(chain, "name"),
                Chain { hook, drops_by_default: chain["policy"] == "drop", rules: Vec::new() },
            );
        }
        object
            .get("rule")
            .map_or(Self::Other, |rule| Self::Rules(name(rule, "chain"), parse_rule(&rule["expr"])))
    }
}

impl Ruleset {
    /// Parses the output of `nft --json list table` or `nft --json list ruleset`.
    pub(crate) fn parse(json: impl Read) -> serde_json::Result<Self> {
        let listing: Listing = serde_json::from_reader(BufReader::new(json))?;
        let mut chains = BTreeMap::new();
        for object in listing.nftables {
            match object {
                Object::Chain(name, chain) => _ = chains.insert(name, chain),
                Object::Rules(name, rules) => chains.entry(name).or_default().rules.extend(rules),
                Object::Other => {}
            }
        }
        Ok(Self { chains })
    }

    /// Runs a shell script in a new network namespace, and returns the ruleset that it leaves.
    #[cfg(test)]
    pub(crate) fn of_script(script: &str) -> Self {
        let script = format!("{script}\nnft --json --terse list ruleset");
        let output = programs::command("unshare").args(["--net", "sh", "-ec", &script]).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        Self::parse(&output.stdout[..]).unwrap()
    }

    /// Returns the rules of a chain in their order.
    pub(crate) fn rules(&self, chain: &ChainName) -> &[Rule] {
        self.chains.get(chain).map_or(&[], |chain| &chain.rules)
    }
}

fn parse_rule(statements: &Value) -> Vec<Rule> {
    let mut conditions = Vec::new();
    for statement in list(statements) {
        if let Some(verdict) = parse_verdict(statement) {
            return vec![Rule { conditions, verdict }];
        }
        if let Some(map) = statement.get("vmap") {
            return parse_verdict_map(map, conditions);
        }
        conditions.extend(parse_condition(statement));
    }
    Vec::new()
}

fn parse_verdict(statement: &Value) -> Option<Verdict> {
    let (kind, value) = statement.as_object()?.iter().next()?;
    match (kind.as_str(), value["name"].as_str()) {
        ("accept", _) => Some(Verdict::Accept),
        ("queue", _) | ("xt", Some("NFQUEUE")) => Some(Verdict::Unknown),
        ("drop" | "reject", _) | ("xt", Some("REJECT")) => Some(Verdict::Drop),
        ("return", _) => Some(Verdict::Return),
        ("jump", _) => Some(Verdict::Jump(text(&value["target"]))),
        ("goto", _) => Some(Verdict::Goto(text(&value["target"]))),
        _ => None,
    }
}

fn parse_verdict_map(map: &Value, mut conditions: Vec<Condition>) -> Vec<Rule> {
    let Some(elements) = map["data"].get("set") else {
        // The elements of a named map are not listed.
        conditions.push(Condition::Other);
        return vec![Rule { conditions, verdict: Verdict::Unknown }];
    };
    let rule = |element: &Value| {
        let mut conditions = conditions.clone();
        if element[0] != "*" {
            conditions.push(parse_comparison(&map["key"], &element[0], false));
        }
        Some(Rule { conditions, verdict: parse_verdict(&element[1])? })
    };
    list(elements).iter().filter_map(rule).collect()
}

/// Returns `None` for a statement that lets all packets go on, such as a counter.
fn parse_condition(statement: &Value) -> Option<Condition> {
    let (kind, value) = statement.as_object()?.iter().next()?;
    match (kind.as_str(), value["op"].as_str()) {
        ("match", Some("==" | "in")) => Some(parse_comparison(&value["left"], &value["right"], false)),
        ("match", Some("!=" | "!")) => Some(parse_comparison(&value["left"], &value["right"], true)),
        ("xt", _)
            if value["name"] == "comment" || value["type"] == "target" || value["type"] == "watcher" =>
        {
            None
        }
        ("xt", _) => Some(Condition::Extension(text(&value["name"]))),
        ("counter" | "log" | "mangle" | "notrack" | "flow" | "last", _) => None,
        _ => Some(Condition::Other),
    }
}

fn parse_comparison(left: &Value, right: &Value, is_negated: bool) -> Condition {
    let field = match left.as_object().and_then(|left| left.iter().next()) {
        Some((kind, value)) if kind == "meta" || kind == "ct" => format!("{kind} {}", text(&value["key"])),
        Some((kind, value)) if kind == "payload" => {
            format!("{} {}", text(&value["protocol"]), text(&value["field"]))
        }
        _ => return Condition::Other,
    };
    let word = |value: &Value| match value {
        // `@` begins the name of a set.
        Value::String(word) if !word.starts_with('@') => Some(word.clone()),
        Value::Number(mark) if field == "meta mark" => Some(mark.to_string()),
        _ => None,
    };
    let values = list(right.get("set").unwrap_or(right)).iter().map(word).collect();
    Condition::Field { field, values, is_negated }
}

/// Returns the elements of an array, or else the value itself.
fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(slice::from_ref(value), Vec::as_slice)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_request_is_no_empty_firewall() {
        for (error, is_empty) in [
            (io::Error::from_raw_os_error(libc::EPERM), true),
            (io::Error::from_raw_os_error(libc::EPROTONOSUPPORT), true),
            (io::Error::from_raw_os_error(libc::EINVAL), true),
            (io::Error::from_raw_os_error(libc::EMFILE), false),
            (io::Error::from_raw_os_error(libc::ENOBUFS), false),
            (io::Error::from_raw_os_error(libc::EAGAIN), false),
            (io::ErrorKind::InvalidData.into(), false),
        ] {
            let name = error.to_string();
            assert_eq!(empty_without_nftables(error).is_ok(), is_empty, "{name}");
        }
    }
}
