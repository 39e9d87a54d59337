//! Nodes with content, their files and their readers.

use std::io::Read as _;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use cluster_tests::fleet::{CLIENT, Fleet, address};
use cluster_tests::nginx::Nginx;
use cluster_tests::random::Random;
use ureq::http::Response;
use ureq::{Agent, Body, BodyReader};

/// The node with the directory.
pub(crate) const DIRECTORY: u64 = 1;
/// The node with the origins `files`, a folder, and `web`, an HTTP server at [`WEB`].
pub(crate) const ORIGIN: u64 = 2;
/// Nodes that read.
pub(crate) const NEAR: u64 = 3;
pub(crate) const FAR: u64 = 4;
const WEB: u16 = 8000;
pub(crate) const MIB: usize = 1 << 20;

/// A directory, an origin, and nodes that read.
pub(crate) struct Site {
    fleet: Fleet,
    agent: Agent,
    /// Further keys in the `[[origin]]` of the folder.
    folder_keys: &'static str,
}

/// A whole reply.
#[derive(Debug)]
pub(crate) struct Reply {
    /// Where its first bytes came from: `memory`, `disk`, `node ID` or `origin`.
    pub(crate) from: String,
    pub(crate) body: Vec<u8>,
}

impl Deref for Site {
    type Target = Fleet;

    fn deref(&self) -> &Fleet {
        &self.fleet
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Fleet {
        &mut self.fleet
    }
}

impl Site {
    pub(crate) fn with(name: &str, readers: &[u64]) -> Self {
        Self::with_folder_keys(name, readers, "")
    }

    /// Like [`Self::with`], with further keys in the `[[origin]]` of the folder.
    pub(crate) fn with_folder_keys(name: &str, readers: &[u64], folder_keys: &'static str) -> Self {
        let mut site = Self { folder_keys, ..Self::prepare(name) };
        site.fleet.start(DIRECTORY);
        for node in [&[ORIGIN], readers].concat() {
            site.start_reader(node);
        }
        site
    }

    /// Returns a site in which no node runs yet.
    pub(crate) fn prepare(name: &str) -> Self {
        Self::prepare_with_founders(name, &[DIRECTORY])
    }

    pub(crate) fn prepare_with_founders(name: &str, founders: &[u64]) -> Self {
        let fleet = Fleet::prepare(name, founders);
        std::fs::create_dir(fleet.path("files")).unwrap();
        Self { fleet, agent: Agent::new_with_defaults(), folder_keys: "" }
    }

    /// Starts a node with content.
    pub(crate) fn start_reader(&mut self, node: u64) {
        self.fleet.configure(node, &[DIRECTORY], "");
        let (folder, web) = (self.path("files"), address_of_web());
        let keys = self.folder_keys;
        let origins = format!(
            "[[origin]]\nname = \"files\"\npath = {folder:?}\n{keys}\n[[origin]]\nname = \"web\"\nurl = \"http://{web}/\"\n"
        );
        self.fleet.add_content(node, if node == ORIGIN { &origins } else { "" });
        self.fleet.start(node);
    }

    /// Starts the HTTP server behind the origin `web`. It has the same files.
    pub(crate) fn start_web(&self, server: &str) -> Nginx {
        let server = format!("root {}; {server}", self.path("files").display());
        Nginx::start(&self.path(""), address_of_web(), "", &server).unwrap()
    }

    /// Writes a file with random bytes into the origins.
    pub(crate) fn file(&self, name: &str, len: usize) -> Arc<Vec<u8>> {
        let bytes = Random::new(len as u64).bytes(len);
        // Readers must not find half of it.
        std::fs::write(self.path("new"), &bytes).unwrap();
        std::fs::rename(self.path("new"), self.path("files").join(name)).unwrap();
        Arc::new(bytes)
    }

    /// Reads a file from a node, once the node knows its origin.
    pub(crate) fn read(&self, node: u64, path: &str) -> Reply {
        let mut response = self.answer(node, path);
        Reply { from: from(&response), body: whole(response.body_mut()).unwrap() }
    }

    /// Begins to read a file from a node. The node sends as much as the reader takes.
    pub(crate) fn open(&self, node: u64, path: &str) -> BodyReader<'static> {
        self.answer(node, path).into_body().into_with_config().limit(u64::MAX).reader()
    }

    /// Reads a file while it may fail. `None`: the node refused, or cut the reply short.
    pub(crate) fn try_read(&self, node: u64, path: &str) -> Option<Vec<u8>> {
        whole(self.agent.get(self.url(node, path)).call().ok()?.body_mut()).ok()
    }

    fn answer(&self, node: u64, path: &str) -> Response<Body> {
        self.wait("an answer", |site| site.agent.get(site.url(node, path)).call().ok())
    }

    /// Waits until the directory knows that `node` has all of a file on its disk.
    pub(crate) fn wait_copy(&self, node: u64, path: &str) {
        self.fleet.wait_copy(ORIGIN, node, path);
    }

    /// Waits for something. A failure shows the logs of all nodes.
    pub(crate) fn wait<T>(&self, what: &str, mut ask: impl FnMut(&Self) -> Option<T>) -> T {
        self.fleet.wait(what, |_| ask(self))
    }

    /// Returns a counter of a node's content, such as `origin_bytes`.
    pub(crate) fn count(&self, node: u64, counter: &str) -> u64 {
        let status = self.fleet.admin(node).status().unwrap();
        status["content"][counter].as_u64().unwrap_or_else(|| panic!("no {counter} in {status}"))
    }
}

pub(crate) fn address_of_web() -> std::net::SocketAddr {
    (address(CLIENT), WEB).into()
}

fn from(response: &Response<Body>) -> String {
    response.headers().get("x-cache").map_or("", |from| from.to_str().unwrap()).to_owned()
}

fn whole(body: &mut Body) -> Result<Vec<u8>, ureq::Error> {
    body.with_config().limit(u64::MAX).read_to_vec()
}

/// Reads so many bytes.
pub(crate) fn take(reader: &mut BodyReader<'static>, len: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    reader.take(len as u64).read_to_end(&mut bytes).unwrap();
    bytes
}

/// Compares what was read with the file. Prints the place of the first difference, not the contents.
#[track_caller]
pub(crate) fn assert_same(read: &[u8], file: &[u8]) {
    assert_eq!(read.len(), file.len(), "the length is wrong");
    let first_difference = || read.iter().zip(file).position(|(one, other)| one != other);
    assert!(read == file, "the first wrong byte is at {:?}", first_difference());
}
