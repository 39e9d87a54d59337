//! Two nodes of one directory, each with a disk. Tests call them 0 and 1; their ids are 1 and 2.

use std::fs::{self, File};
use std::ops::Index;

use nix::sys::signal::Signal;

use crate::client::{Shell, get};
use crate::support::pair::configurations;
use crate::support::{Node, SMARTSWITCH, wait};

/// The line that gives an origin an address of its own.
pub(crate) const LISTEN: &str = "listen = '127.0.0.1:0'";

/// The line that lets the files of an origin without a kind outlast an outage.
pub(crate) const STALE: &str = "stale_if_error = true";

pub(crate) struct Nodes {
    nodes: Vec<Node>,
    configurations: [String; 2],
    /// The home has the nodes' files. Node 0 serves its folder `folder-0` under that name.
    pub(crate) shell: Shell,
}

impl Nodes {
    /// Starts both nodes with `text`, which continues their `[content]`.
    pub(crate) fn start(text: &str) -> Self {
        Self::start_each([text, text])
    }

    /// Starts the nodes with a text each, and waits until they know each other's origins.
    pub(crate) fn start_each(texts: [&str; 2]) -> Self {
        Self::start_adjusted(texts, |_| {})
    }

    /// The same, after `adjust` has seen the sections that come before the texts.
    pub(crate) fn start_adjusted(texts: [&str; 2], adjust: impl FnOnce(&mut [String; 2])) -> Self {
        let shell = Shell::new();
        let mut nodes = Self { nodes: Vec::new(), configurations: configurations(&shell.home), shell };
        adjust(&mut nodes.configurations);
        for (node, text) in texts.into_iter().enumerate() {
            nodes.shell.run(&format!("mkdir folder-{node}"));
            nodes.configure(node, text);
            nodes.nodes.push(nodes.launch(node));
        }
        for node in 0..2 {
            let url = nodes.url(node, &format!("folder-{}/", 1 - node));
            wait("the origins of the other node", || (get(&url, &[]).status == 200).then_some(()));
        }
        nodes
    }

    /// Writes a node's configuration.
    pub(crate) fn configure(&self, node: usize, text: &str) {
        let (start, home) = (&self.configurations[node], self.shell.home.display());
        let start = start.replace("[node]\n", &format!("[node]\ndata = '{home}/data-{node}'\n"));
        let disk = format!("disk = '{home}/disk-{node}'\ncapacity = '1GiB'");
        let folder = format!("[[origin]]\nname = 'folder-{node}'\npath = '{home}/folder-{node}'");
        self.shell.write(&format!("{node}.toml"), format!("{start}{disk}\n{text}\n{folder}\n"));
    }

    fn launch(&self, node: usize) -> Node {
        let [config, log] = ["toml", "log"].map(|kind| self.shell.home.join(format!("{node}.{kind}")));
        let log = File::options().create(true).append(true).open(log).unwrap();
        Node::start_logging(&["--config", config.to_str().unwrap()], log.into())
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node].stop(Signal::SIGKILL);
    }

    pub(crate) fn restart(&mut self, node: usize) {
        self.stop(node);
        self.resume(node);
    }

    pub(crate) fn stop(&mut self, node: usize) {
        assert!(self.nodes[node].stop(Signal::SIGTERM).success());
    }

    /// Starts a node that was stopped.
    pub(crate) fn resume(&mut self, node: usize) {
        self.nodes[node] = self.launch(node);
    }

    /// The URL of `ORIGIN/PATH` at a node's shared address.
    pub(crate) fn url(&self, node: usize, path: &str) -> String {
        format!("{}/{path}", listener(&self[node], "files"))
    }

    /// The shell command `smartswitch ARGUMENTS` for a node.
    pub(crate) fn command(&self, node: usize, arguments: &str) -> String {
        format!("'{SMARTSWITCH}' {arguments} --admin {}", self[node].admin)
    }

    /// The bytes that both nodes have received from origins.
    pub(crate) fn received(&self) -> usize {
        self.nodes.iter().map(|node| node.metric("smartswitch_content_received_bytes_total") as usize).sum()
    }

    pub(crate) fn log(&self, node: usize) -> String {
        fs::read_to_string(self.shell.home.join(format!("{node}.log"))).unwrap_or_default()
    }
}

impl Index<usize> for Nodes {
    type Output = Node;

    fn index(&self, node: usize) -> &Node {
        &self.nodes[node]
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            (0..2).for_each(|node| eprintln!("log of node {node}:\n{}", self.log(node)));
        }
    }
}

/// The URL of a listener in the ready line, without a slash at its end. `name` is `files` or an origin.
pub(crate) fn listener(node: &Node, name: &str) -> String {
    let rest = node.ready.split_once(&format!(" {name} http")).unwrap().1;
    format!("http{}", rest.split('/').take(3).collect::<Vec<_>>().join("/"))
}
