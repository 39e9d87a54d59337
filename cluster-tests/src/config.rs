//! The configuration file of the `smartswitch` program, as the rack writes it.
//!
//! The shapes mirror the file, so a test changes what it is about and leaves the rest at the rack's values. Keys without
//! a field have the node's default, unless `more` sets them.

use std::fmt::Display;
use std::path::Path;

use serde::Serialize;

/// The whole file.
#[derive(Clone, Debug, Serialize)]
pub struct NodeConfig {
    /// `[node]`
    pub node: Node,
    /// `[admin]`
    pub admin: Admin,
    /// `[dataplane]`
    pub dataplane: Dataplane,
    /// `[[pool]]`
    pub pool: Vec<Pool>,
    /// Further sections, and further keys of those above. A `[[pool]]` here takes the place of `pool`.
    #[serde(skip)]
    pub more: toml::Table,
}

impl NodeConfig {
    /// The file's text.
    pub fn to_toml(&self) -> String {
        const PLAIN: &str = "plain tables, strings and numbers always have a TOML form";
        let mut file = toml::Table::try_from(self).expect(PLAIN);
        for (name, section) in self.more.clone() {
            match (file.get_mut(&name), section) {
                (Some(toml::Value::Table(known)), toml::Value::Table(more)) => known.extend(more),
                (_, section) => _ = file.insert(name, section),
            }
        }
        toml::to_string(&file).expect(PLAIN)
    }
}

/// Who the node is.
#[derive(Clone, Debug, Serialize)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its own address and prefix length, such as `10.77.0.254/24`.
    pub address: String,
}

/// Where the admin server listens.
#[derive(Clone, Debug, Serialize)]
pub struct Admin {
    /// Address and port.
    pub listen: String,
    /// Networks that may ask.
    pub allow: Vec<String>,
}

/// The packet path.
#[derive(Clone, Debug, Serialize)]
pub struct Dataplane {
    /// The processor cores of the workers.
    pub cores: Vec<u16>,
    /// Largest IP packet, in bytes.
    pub mtu: u16,
    /// `backoff` or `poll`.
    pub idle: &'static str,
    /// `auto`, `require` or `never`.
    pub kernel_path: &'static str,
    /// The TAP toward the host's kernel.
    pub host_interface: Option<String>,
    /// The Linux bridge that switches, in place of ports and a host interface.
    pub bridge: Option<String>,
    /// The host's interface at which the node works, in place of ports and a host interface.
    pub interface: Option<String>,
    /// Whether the node adds its VIPs to the bridge or the interface.
    pub manage_vips: Option<bool>,
    /// The ports, in the order of their ids.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub port: Vec<Port>,
}

/// One port of the switch.
#[derive(Clone, Debug, Serialize)]
pub struct Port {
    /// Its name.
    pub name: String,
    /// The DPDK device.
    pub device: String,
}

/// A memcached pool.
#[derive(Clone, Debug, Serialize)]
pub struct Pool {
    /// Its name.
    pub name: String,
    /// The address that clients use.
    pub vip: String,
    /// Where the pool is served over TCP as well.
    pub listen: Option<String>,
    /// `ketama`, `modula` or another of the node's distributions.
    pub distribution: String,
    /// The hash function's name.
    pub hash: String,
    /// Networks that may use the pool.
    pub clients: Vec<String>,
    /// `node`, `fabric` or `strict`. Without it, the pool caches nothing.
    pub coherence: Option<&'static str>,
    /// Lease of a cached value, in milliseconds.
    pub lease_ms: u64,
    /// Requests within a lease that make a key hot. The default is not written, because a pool without `coherence` warns of the key.
    #[serde(skip_serializing_if = "is_default_hot_threshold")]
    pub hot_threshold: u32,
    /// Whether servers are ejected at all.
    pub auto_eject: bool,
    /// Whether a server that was down is emptied before it is used again.
    pub flush_on_return: bool,
    /// The servers.
    pub server: Vec<PoolServer>,
}

/// The node's default for `hot_threshold`.
pub(crate) const DEFAULT_HOT_THRESHOLD: u32 = 8;

fn is_default_hot_threshold(threshold: &u32) -> bool {
    *threshold == DEFAULT_HOT_THRESHOLD
}

/// A server of a pool.
#[derive(Clone, Debug, Serialize)]
pub struct PoolServer {
    /// Its name, which is hashed.
    pub name: String,
    /// Its own address and port, for TCP.
    pub address: String,
    /// Its MAC address. A node beside the kernel needs none.
    pub mac: Option<String>,
    /// The switch port it is behind.
    pub port: Option<String>,
}

/// Returns `[fabric]` for a node whose certificate `smartswitch pki node` has written to `pki`. `id` is read as hexadecimal digits.
pub fn fabric_section(id: impl Display, listen: impl Display, pki: &Path) -> String {
    let ca = pki.join("ca.crt");
    let certificate = pki.join(format!("{id:0>16}.crt"));
    let key = pki.join(format!("{id:0>16}.key"));
    format!("[fabric]\nlisten = \"{listen}\"\nca = {ca:?}\ncertificate = {certificate:?}\nkey = {key:?}\n")
}

/// Returns one `[[fabric.peer]]`. `id` is read as hexadecimal digits.
pub fn peer_section(id: impl Display, address: impl Display) -> String {
    format!("[[fabric.peer]]\nid = \"{id}\"\naddress = \"{address}\"\n")
}
