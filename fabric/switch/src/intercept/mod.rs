//! Interception: clients keep the addresses of their servers, and the node's own parts answer.
//!
//! ```text
//!  client ─► switch or Linux bridge ─► nftables marks ─► local route ─► transparent listener ─► backlog ─► part
//!            sets the node's MAC                                        at the server's address
//! ```
//!
//! A part describes a [`Service`], and accepts from the backlog that [`Interceptor::listen`] returns. Connections are diverted while
//! it holds that backlog and the real server answers. `fabric_dataplane::intercept` decides about each packet.
//!
//! | module | what it has |
//! |---|---|
//! | [`kind`] | how the program makes this part |
//! | [`config`] | the key `intercept` |
//! | `server` | one intercepted server: its addresses, listeners and probes |
//! | `steering` | gives the rules to the kernel and to the workers |
//! | `relay` | connections from a client's address, and their return path |
//! | `closing` | closes and resets the connections of clients |
//! | `linux`, `queries` | `nft`, `ip`, the machine's bridges, and the kernel's state |
//! | `firewall` | forbids interception if diverted packets would skip a filter |
//! | `sockets` | sockets with addresses of other machines |
//! | `status` | what is intercepted, and why not |

mod closing;
pub mod config;
mod firewall;
pub mod kind;
mod linux;
mod queries;
mod relay;
mod server;
mod sockets;
mod status;
mod steering;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fabric_dataplane::intercept::Health;
use fabric_dataplane::intercept::nftables::Bridge;
use ipnet::{IpNet, Ipv4Net};
use node_part::Draining;
use node_part::listen::Backlog;
use node_part::retries::Retries;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use firewall::FirewallGuard;
use server::Server;
use steering::{Diverted, Outcomes, Workers};

/// A server whose connections a part wants.
#[derive(Clone, Default)]
pub struct Service {
    /// The section that asks for it, such as `pool web`.
    pub owner: String,
    /// The real server, as `HOST:PORT`.
    pub server: String,
    /// The networks whose connections are intercepted.
    pub clients: Vec<IpNet>,
    /// Returns why the server is down, if the part probes it itself. Otherwise the server is up while it accepts connections.
    pub why_down: Option<Arc<dyn Fn() -> Option<String> + Send + Sync>>,
    /// Tells from its first bytes whether the part understands a connection. Other connections are relayed to the server.
    pub understands: Option<fn(&[u8]) -> bool>,
}

impl Service {
    /// Returns the clients that can be intercepted: those with IPv4.
    fn networks(&self) -> Vec<Ipv4Net> {
        let ipv4 = |network: &IpNet| if let IpNet::V4(network) = network { Some(*network) } else { None };
        self.clients.iter().filter_map(ipv4).collect()
    }
}

/// The interception of a node. Clones share it.
#[derive(Clone, Default)]
pub struct Interceptor(Arc<Shared>);

#[derive(Default)]
struct Shared {
    servers: Mutex<Vec<Arc<Server>>>,
    /// Told when the rules have to change.
    changed: Notify,
    /// The packet path, if the host is one of its ports.
    workers: OnceLock<Arc<Workers>>,
    /// The Linux bridges, as of the last renewal of the rules.
    bridges: Mutex<Vec<Bridge>>,
    outcomes: Mutex<Outcomes>,
    health: Mutex<Health>,
    firewall: Mutex<FirewallGuard>,
    retries: Retries,
    diverted: watch::Sender<Diverted>,
    /// Turns true when the node is told to stop. The rules then stay until the parts have drained.
    draining: OnceLock<Draining>,
    /// How long intercepted connections may go on after an upgrade.
    drain: OnceLock<Duration>,
    /// Turns true when the rules are gone for good. The listeners then close.
    has_ended: watch::Sender<bool>,
}

impl Interceptor {
    /// Intercepts a server until the returned backlog is dropped, and for some seconds more while the part drains.
    /// Must be called inside the runtime.
    ///
    /// This cannot fail: the status tells why a server is not intercepted. A second call for the same server replaces the settings
    /// and returns the same backlog, so a reload resets no connection.
    pub fn listen(&self, service: Service) -> Arc<Backlog> {
        let mut servers = self.0.servers.lock();
        self.0.changed.notify_one();
        if let Some(backlog) = servers.iter().find_map(|server| server.update(&service)) {
            return backlog;
        }
        let (server, backlog) = Server::new(service);
        servers.push(Arc::clone(&server));
        tokio::spawn(server.run(self.clone()));
        backlog
    }
}
