//! `[hdfs]`.

mod address;
mod paths;

use std::net::SocketAddr;

use content_part::config::DiskPolicy;
use fabric_switch::intercept;
use hdfs_bridge::locations::ErasureCoded;
use ipnet::IpNet;
use node_part::config::values::{listen, loopback, networks, size};
use node_part::config::{Document, Located, Reader, Span};

pub use paths::Paths;

const NAMENODE: &str = "a host and a port, such as \"nn1.example:8020\"";
/// The usual ports of a NameNode for HTTP and HTTPS, in Hadoop 3 and 2.
const HTTP_PORTS: [u16; 4] = [9870, 9871, 50070, 50470];

/// `[hdfs]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Name of the cluster. Nodes with the same name share copies of blocks.
    pub cluster: String,
    /// The NameNodes.
    pub namenodes: Vec<NameNode>,
    /// Address for reads of blocks, as clients reach it.
    pub data: SocketAddr,
    /// Networks that may use the bridge.
    pub clients: Vec<IpNet>,
    /// Bytes a second for blocks that clients will probably read next. 0: none are fetched ahead.
    pub read_ahead: u64,
    /// The files that are cached.
    pub paths: Paths,
    /// The use of the disks by blocks.
    pub policy: DiskPolicy,
    /// The blocks of erasure-coded files that are cached.
    pub erasure_coded: ErasureCoded,
    /// Whether the node tells clients that the active NameNode behind it is an observer.
    pub as_observer: bool,
    /// Address for WebHDFS.
    pub web: Option<SocketAddr>,
    /// Whether the switch hands the connections of `clients` to the NameNodes to the bridge.
    pub intercept: bool,
}

/// A NameNode behind the bridge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameNode {
    /// Host and port.
    pub address: String,
    /// Address of this node for calls to it.
    pub listen: SocketAddr,
    /// Host and port of its HTTP server.
    pub web: String,
}

impl Config {
    /// Reads `[hdfs]`.
    pub fn read(document: &Document<'_>) -> Option<Self> {
        let table = document.table("hdfs")?;
        if !document.has("content") {
            let remedy = "add [content], with `memory` or `disk` for the blocks";
            document.error(&table.span, "[hdfs] needs [content] to cache blocks", remedy);
        }
        read(table, document)
    }

    /// Returns the host and the port of each NameNode.
    pub(crate) fn namenode_addresses(&self) -> Vec<String> {
        self.namenodes.iter().map(|namenode| namenode.address.clone()).collect()
    }
}

fn read(mut table: Reader<'_, '_>, document: &Document<'_>) -> Option<Config> {
    let cluster = table.text("cluster");
    let cluster = table.required("cluster", "\"prod\"", cluster);
    if let Some(cluster) = cluster.as_ref().filter(|cluster| !(1..=64).contains(&cluster.value.len())) {
        table.error(&cluster.span, "`cluster` is empty or too long", "give 1 to 64 characters");
    }
    let mut calls = SocketAddr::from(([127, 0, 0, 1], 8020));
    let calls_span = listen(&mut table, &mut calls).unwrap_or_else(|| table.span.clone());
    let web = table.parsed::<SocketAddr>("web", "an address and a port, such as \"10.0.1.254:9870\"");
    let namenodes = namenodes(&mut table, calls, web.as_ref());
    let data = table.parsed::<SocketAddr>("data", "an address and a port, such as \"10.0.1.254:9866\"");
    if let Some(data) = data.as_ref().filter(|data| data.value.ip().is_unspecified()) {
        let message = format!("clients cannot connect to {}: the NameNode's replies name `data`", data.value);
        table.error(&data.span, message, "give the address of this node that clients reach");
    }
    let data_span = data.as_ref().map_or_else(|| table.span.clone(), |data| data.span.clone());
    let data = data.map_or(SocketAddr::from(([127, 0, 0, 1], 9866)), |data| data.value);
    let clients = networks(&mut table, "clients").map_or_else(loopback, |clients| clients.value);
    let read_ahead = size(&mut table, "read_ahead", 0..=u64::MAX).map_or(64 << 20, |bytes| bytes.value.0);
    let (paths, policy) = (Paths::read(&mut table), DiskPolicy::read(&mut table));
    // A third NameNode may be a real observer. Its readers must not be drawn to the active one.
    let has_few = namenodes.as_ref().is_some_and(|namenodes| namenodes.len() <= 2);
    let as_observer = table.boolean("as_observer").map_or(has_few, |flag| flag.value);
    let choices = [
        ("recoverable", ErasureCoded::Recoverable),
        ("all", ErasureCoded::All),
        ("none", ErasureCoded::None),
    ];
    let erasure_coded = table.word("erasure_coded", &choices).map(|word| word.value).unwrap_or_default();
    table.refuse_removed("web_redirect", "remove it, and let clients follow redirects, as with `curl -L`");
    let intercept = intercept::config::read(&mut table);
    table.finish();
    if let Some(web) = &web {
        document.listens("[hdfs] for WebHDFS", web.value, &web.span);
        check_clients(document, "web", web.value, &web.span, &clients);
    }
    check_clients(document, "listen", calls, &calls_span, &clients);
    if !calls.ip().is_loopback() && data.ip().is_loopback() {
        let message = format!("clients on other machines reach `listen`, but not the blocks on {data}");
        document.warn(&data_span, message, "set `data` to the address of this node that clients reach");
    }
    if let Some(span) = &intercept {
        let servers = namenodes.iter().flatten().map(|namenode| namenode.address.as_str());
        intercept::config::check(document, span, "`intercept` in [hdfs]", servers, &clients);
        if data.ip().is_loopback() {
            let message = format!("intercepted clients cannot reach the blocks on {data}");
            document.error(&data_span, message, "set `data` to the address of this node that clients reach");
        }
    }
    let (cluster, web, intercept) = (cluster?.value, web.map(|web| web.value), intercept.is_some());
    let config = Config {
        cluster,
        namenodes: namenodes?,
        data,
        clients,
        read_ahead,
        paths,
        policy,
        erasure_coded,
        as_observer,
        web,
        intercept,
    };
    for namenode in &config.namenodes {
        document.listens(format!("[hdfs] for {}", namenode.address), namenode.listen, &calls_span);
    }
    document.listens("[hdfs] for blocks", config.data, &data_span);
    Some(config)
}

/// Warns if an address is for other machines, and none of them is allowed.
fn check_clients(document: &Document<'_>, key: &str, address: SocketAddr, span: &Span, clients: &[IpNet]) {
    if !address.ip().is_loopback() && clients.iter().all(|network| network.addr().is_loopback()) {
        let message = format!("`{key}` is {address}, but `clients` allows no other machine");
        document.warn(span, message, "add the networks of the clients, such as clients = [\"10.0.1.0/24\"]");
    }
}

/// Reads `namenodes` and `web_namenodes`. `calls` and `web` are the node's own addresses.
fn namenodes(
    table: &mut Reader<'_, '_>,
    calls: SocketAddr,
    web: Option<&Located<SocketAddr>>,
) -> Option<Vec<NameNode>> {
    let servers =
        table.parsed_list::<String>("web_namenodes", "a host and a port, such as \"nn1.example:9870\"");
    let namenodes = table.parsed_list::<String>("namenodes", NAMENODE);
    let Located { value: namenodes, span } = table.required("namenodes", "[\"nn1:8020\"]", namenodes)?;
    if namenodes.is_empty() {
        table.error(&span, "`namenodes` is empty", format!("give {NAMENODE}"));
    }
    if let Some(servers) = servers.as_ref().filter(|servers| servers.value.len() != namenodes.len()) {
        let remedy = "give one address for each of `namenodes`, in the same order";
        table.error(&servers.span, "`web_namenodes` does not match `namenodes`", remedy);
    }
    // Port 0 is any free one.
    let port = |index: usize| if calls.port() == 0 { 0 } else { calls.port().saturating_add(index as u16) };
    let listen = |index| SocketAddr::new(calls.ip(), port(index));
    let own: Vec<SocketAddr> = (0..namenodes.len()).map(listen).chain(web.map(|web| web.value)).collect();
    let namenode = |(index, given): (usize, &Located<String>)| {
        let rpc = address::check(table, &given.value, &given.span, &own)?;
        let port = rpc.port();
        if HTTP_PORTS.contains(&port) {
            let message = format!("{port} is usually a NameNode's HTTP port, not its RPC port");
            table.warn(&given.span, message, "give the port of `dfs.namenode.rpc-address`, usually 8020");
        }
        let server = servers.as_ref().and_then(|servers| servers.value.get(index));
        let http = server
            .map_or_else(|| rpc.host().with_port(HTTP_PORTS[0]).to_string(), |server| server.value.clone());
        if let Some(span) = server.map(|server| &server.span).or(web.map(|web| &web.span)) {
            address::check(table, &http, span, &own)?;
        }
        Some(NameNode { address: given.value.clone(), listen: listen(index), web: http })
    };
    Some(namenodes.iter().enumerate().filter_map(namenode).collect())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Returns the configuration, and the messages about `text`.
    fn read(text: &str) -> (Option<Config>, Vec<String>) {
        let document = Document::parse("node.toml", text);
        let config = Config::read(&document);
        // The section belongs to another part.
        document.table("content");
        let problems = document.finish().into_iter();
        (config, problems.map(|problem| format!("{}: {}", problem.line, problem.message)).collect())
    }

    #[test]
    fn each_namenode_has_a_port() {
        let text = "[content]\n[hdfs]\ncluster = \"c\"\nnamenodes = [\"nn1:8020\", \"nn2:9000\"]\n\
            listen = \"10.0.0.1:8020\"\ndata = \"10.0.0.1:9866\"\nclients = [\"10.0.0.0/24\"]\n";
        let (config, problems) = read(text);
        assert_eq!(problems, [""; 0]);
        let listen =
            config.unwrap().namenodes.into_iter().map(|namenode| (namenode.address, namenode.listen.port()));
        assert_eq!(
            listen.collect::<Vec<_>>(),
            [("nn1:8020".to_owned(), 8020), ("nn2:9000".to_owned(), 8021)]
        );
    }

    #[test]
    fn the_node_is_no_observer_by_default_where_real_ones_may_be() {
        for (keys, expected) in [
            ("namenodes = ['a:1', 'b:1']", true),
            ("namenodes = ['a:1', 'b:1', 'c:1']", false),
            ("namenodes = ['a:1', 'b:1', 'c:1']\nas_observer = true", true),
        ] {
            let (config, _) = read(&format!("[content]\n[hdfs]\ncluster = 'c'\n{keys}"));
            assert_eq!(config.unwrap().as_observer, expected, "{keys}");
        }
    }

    #[test]
    fn addresses_that_cannot_work_are_reported() {
        for (namenodes, others, expected) in [
            ("'hdfs://nn1:8020'", "", "is a URL"),
            ("'nn1,nn2:8020'", "", "is not a valid NameNode address"),
            ("'nn1:9870'", "", "HTTP port"),
            ("'127.0.0.1:8020'", "", "this node itself"),
            ("'localhost:8021', '[::2]:8020'", "", "this node itself"),
            ("'127.0.0.1:9000'", "web = '127.0.0.1:9870'", "this node itself"),
            ("'nn1:8020'", "web_namenodes = ['http://nn1:9870']", "is a URL"),
            ("'nn1:8020'", "web_namenodes = []", "does not match"),
            ("'nn1:8020'", "listen = '0.0.0.0:8020'\nclients = ['10.0.0.0/24']", "not the blocks"),
            ("'nn1:8020'", "listen = '10.0.0.1:8020'\ndata = '10.0.0.1:9866'", "no other machine"),
            ("'nn1:8020'", "exclude = ['tmp']", "does not begin with /"),
        ] {
            let (_, problems) =
                read(&format!("[content]\n[hdfs]\ncluster = 'c'\nnamenodes = [{namenodes}]\n{others}"));
            assert_matches!(&problems[..], [one] if one.contains(expected), "{expected}: {problems:?}");
        }
    }

    #[test]
    fn patterns_choose_files_and_folders() {
        let text = "[content]\n[hdfs]\ncluster = 'c'\nnamenodes = ['a:1']\n\
            include = ['/data/', '/user/*/lib']\nexclude = ['/**/_temporary', '/data/*.log']";
        let paths = read(text).0.unwrap().paths;
        for file in ["/data/a", "/data/a/b.log", "/user/alice/lib/a.jar"] {
            assert!(paths.has(Some(file)) && Paths::default().has(Some(file)), "{file}");
        }
        for file in ["/database/a", "/data/b.log", "/user/a/b/lib/c", "/data/a/_temporary/0/b"] {
            assert!(!paths.has(Some(file)), "{file}");
        }
        assert!(!paths.has(None) && Paths::default().has(None));
    }

    #[test]
    fn mistakes_are_reported() {
        let expected = [
            "1: [hdfs] needs [content] to cache blocks",
            "1: `cluster` is missing in [hdfs]",
            "2: `nn1` is not a valid NameNode address",
            "3: clients cannot connect to 0.0.0.0:9866: the NameNode's replies name `data`",
        ];
        assert_eq!(read("[hdfs]\nnamenodes = [\"nn1\"]\ndata = \"0.0.0.0:9866\"\n").1, expected);
        let same_port =
            "[content]\n[hdfs]\ncluster = \"c\"\nnamenodes = [\"a:1\", \"b:1\"]\ndata = \"127.0.0.1:8021\"\n";
        assert_eq!(
            read(same_port).1,
            ["5: [hdfs] for b:1 and [hdfs] for blocks both listen on 127.0.0.1:8021"]
        );
    }
}
