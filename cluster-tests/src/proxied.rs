//! memcached servers and a node that serves them over TCP, on the loopback interface.

use std::net::SocketAddrV4;
use std::path::Path;

use crate::RackError;
use crate::admin::AdminClient;
use crate::loopback::{Service, free_address};
use crate::scratch::Scratch;

/// Servers, and a node in front of them. All are killed when this is dropped, and when the thread that made it ends.
#[derive(Debug)]
pub struct Proxied {
    /// The node.
    pub node: Service,
    /// The servers, pool by pool.
    pub servers: Vec<Service>,
    admin: SocketAddrV4,
    /// Dropped after the processes that write to it.
    scratch: Scratch,
}

impl Proxied {
    /// Starts empty memcached servers, and a node that serves them as the pool `web`. The servers are called `mc1`, `mc2`, ...
    /// `keys` are added to the section `[[pool]]`. `name` must be unique in this process.
    ///
    /// # Errors
    /// As [`Service::start`].
    pub fn start(name: &str, servers: usize, keys: &str) -> Result<Self, RackError> {
        Self::start_with(name, servers, &[], keys)
    }

    /// The same with `arguments` to each memcached besides its own.
    ///
    /// # Errors
    /// As [`Service::start`].
    pub fn start_with(name: &str, servers: usize, arguments: &[&str], keys: &str) -> Result<Self, RackError> {
        let (scratch, listen) = (Scratch::new(name)?, free_address()?);
        let start = |number| Service::memcached_with(&format!("mc{number}"), scratch.path(), arguments);
        let servers = (1..=servers).map(start).collect::<Result<Vec<_>, _>>()?;
        let keys = format!("listen = \"{listen}\"\n{keys}");
        let sections = pool("web", &keys, "mc", servers.iter().map(Service::address));
        Self::with_node(scratch, servers, listen, &sections)
    }

    /// Starts empty memcached servers, and a node with one route to them. Each of `pools` gives a name, a number of servers, and
    /// lines for its section `[[pool]]`. `route` has the lines for `[[route]]`, without name and address.
    ///
    /// # Errors
    /// As [`Service::start`].
    pub fn routed(name: &str, pools: &[(&str, usize, &str)], route: &str) -> Result<Self, RackError> {
        let (scratch, listen) = (Scratch::new(name)?, free_address()?);
        let (mut servers, mut sections) = (Vec::new(), String::new());
        for (name, count, keys) in pools {
            let start = |number| Service::memcached(&format!("{name}{number}"), scratch.path());
            let of_pool = (1..=*count).map(start).collect::<Result<Vec<_>, _>>()?;
            sections += &pool(name, keys, name, of_pool.iter().map(Service::address));
            servers.extend(of_pool);
        }
        sections += &format!("[[route]]\nname = \"front\"\nlisten = \"{listen}\"\n{route}\n");
        Self::with_node(scratch, servers, listen, &sections)
    }

    fn with_node(
        scratch: Scratch,
        servers: Vec<Service>,
        listen: SocketAddrV4,
        sections: &str,
    ) -> Result<Self, RackError> {
        let admin = free_address()?;
        let config = format!("[admin]\nlisten = \"{admin}\"\n[proxy]\nthreads = 2\n{sections}");
        let node = Service::node("node", scratch.path(), listen, &config)?;
        Ok(Self { node, servers, admin, scratch })
    }

    /// Where the node serves the pool or the route.
    pub fn address(&self) -> SocketAddrV4 {
        self.node.address()
    }

    /// The node's admin server.
    pub fn admin(&self) -> AdminClient {
        AdminClient::here(self.admin)
    }

    /// Where the node and the servers write their logs.
    pub fn directory(&self) -> &Path {
        self.scratch.path()
    }
}

/// Returns the section of a pool with further `keys`. Its servers are called `<prefix>1`, `<prefix>2`, ...
pub fn pool(name: &str, keys: &str, prefix: &str, servers: impl Iterator<Item = SocketAddrV4>) -> String {
    let mut section = format!("[[pool]]\nname = \"{name}\"\n{keys}\n");
    for (number, address) in (1..).zip(servers) {
        section += &format!("[[pool.server]]\nname = \"{prefix}{number}\"\naddress = \"{address}\"\n");
    }
    section
}
