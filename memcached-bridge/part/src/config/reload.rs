//! Decides which changes a reload applies. Of a pool on the packet path, only the servers change without a restart.

use std::collections::BTreeSet;
use std::net::IpAddr;

use node_part::config::difference::first_key;

use super::types::{Config, Pool, Server};

impl Config {
    /// Returns whether a reload to `new` applies the change at `path`, such as `pool.web.server.mc1.weight`.
    pub fn reloads(&self, path: &str, new: &Self) -> bool {
        let Some(path) = path.strip_prefix("pool.") else { return path.starts_with("route.") };
        let name = first_key(path);
        let Some((pool, _)) = self.pools_on_path().find(|(pool, _)| pool.name == name) else {
            return !self.is_on_path(&name) && !new.is_on_path(&name);
        };
        let key = path.trim_start_matches('"').strip_prefix(&name).unwrap_or_default();
        key.trim_start_matches('"').starts_with(".server.") && self.reloaded_servers(pool, new).is_some()
    }

    /// Describes the effects of `new` that a node which has started with this configuration gets only with a restart.
    pub(crate) fn restart_notes(&self, new: &Self) -> Vec<String> {
        let mut notes = Vec::new();
        let has_fabric = new.pools.iter().any(|pool| pool.shared);
        for (Pool { name, shared, .. }, _) in self.pools_on_path() {
            if has_fabric && !shared {
                notes.push(format!("pool {name} needs a restart to see the writes of other nodes"));
            }
        }
        let attached = BTreeSet::from_iter(self.kernel_settings().listens);
        if self.uses_kernel_path() && !attached.iter().any(IpAddr::is_unspecified) {
            for address in BTreeSet::from_iter(new.kernel_settings().listens).difference(&attached) {
                notes.push(format!(
                    "the kernel path needs a restart if {address} is on an additional interface"
                ));
            }
        }
        notes
    }

    /// Returns the configuration that is in force after a reload to `new`.
    #[must_use]
    pub fn reloaded(&self, new: Self) -> Self {
        let on_path = self.pools_on_path().map(|(pool, _)| Pool {
            servers: self.reloaded_servers(pool, &new).unwrap_or_else(|| pool.servers.clone()),
            ..pool.clone()
        });
        let others = new.pools.iter().filter(|pool| pool.vip.is_none() && !self.is_on_path(&pool.name));
        let before = |name: &str| self.pools.iter().find(|pool| pool.name == name);
        // The node stays in the fabric until a restart, also if the file no longer has `[fabric]`.
        let was_shared = self.pools.iter().any(|pool| pool.shared);
        let others = others.map(|pool| {
            Pool { shared: pool.shared || was_shared, ..pool.clone() }.with_servers_of(before(&pool.name))
        });
        Self { pools: on_path.chain(others).collect(), routes: new.routes, ..self.clone() }
    }

    /// Returns the servers that `new` gives to a running pool on the packet path. `None` if they depend on a change that needs a restart:
    /// another address or distribution of the pool, a new port of the switch, the removal of `listen`, or that of `mac`.
    fn reloaded_servers(&self, running: &Pool, new: &Self) -> Option<Vec<Server>> {
        let fixed = |pool: &Pool| (pool.vip, pool.port, pool.vlan, pool.distribution, pool.hash);
        let pool =
            new.pools.iter().find(|pool| pool.name == running.name && fixed(pool) == fixed(running))?;
        let mut servers = pool.servers.clone();
        if running.tcp.is_some() && servers.iter().any(|server| server.address.is_none()) {
            return None;
        }
        if !self.is_beside_kernel && servers.iter().any(|server| server.mac.is_none()) {
            return None;
        }
        // The new file may list the ports in another order than the running switch has them.
        for port in servers.iter_mut().filter_map(|server| server.port.as_mut()) {
            let name = new.port_names.get(*port)?;
            *port = self.port_names.iter().position(|running| running == name)?;
        }
        Some(servers)
    }
}

#[cfg(test)]
mod tests {
    use node_part::config::Document;

    use super::*;

    fn notes(started: &str, new: &str) -> String {
        let [started, new] = [started, new].map(|text| {
            let document = Document::parse("test", text);
            Config::read(&document, fabric_switch::Config::read(&document).as_ref())
        });
        started.restart_notes(&new).join("; ")
    }

    #[test]
    fn a_pool_on_the_packet_path_joins_a_fabric_only_with_a_restart() {
        let alone = "[dataplane]\ncores = [1]\nport = [{ name = 'a', device = 'net_null0' }]\n\
                     [[pool]]\nname = 'web'\nvip = '10.0.0.100'\nclients = ['10.0.0.0/8']\n\
                     server = [{ name = '10.0.0.1:11211', mac = '02:00:00:00:01:01' }]\n";
        let joined = format!("{alone}[fabric]\n[directory]");
        assert_eq!(notes(alone, &joined), "pool web needs a restart to see the writes of other nodes");
        assert_eq!(notes(alone, alone), "");
        assert_eq!(notes(&joined, &joined), "");
    }

    #[test]
    fn ports_of_dpdk_keep_the_mac_that_a_file_for_an_interface_lacks() {
        let read = |dataplane: &str, mac: &str| {
            let text = format!(
                "[node]\naddress = '10.0.0.254/24'\n[dataplane]\ncores = [1]\n{dataplane}\n[[pool]]\nname = 'web'\n\
                 vip = '10.0.0.100'\nclients = ['10.0.0.0/8']\nserver = [{{ name = '10.0.0.1:11211'{mac} }}]\n"
            );
            let document = Document::parse("test", &text);
            Config::read(&document, fabric_switch::Config::read(&document).as_ref())
        };
        let on_ports = read("port = [{ name = 'a', device = 'net_null0' }]", ", mac = '02:00:00:00:01:01'");
        let beside = read("interface = 'eth0'", "");
        assert_eq!(beside.pools[0].servers[0].mac, None);
        assert_eq!(on_ports.reloaded(beside).pools, on_ports.pools);
    }

    #[test]
    fn the_kernel_path_stays_on_the_interfaces_of_the_start() {
        for (mode, started, has_note) in [
            ("auto", "10.0.0.1", true),
            ("auto", "10.0.1.1", false),
            ("auto", "0.0.0.0", false),
            ("never", "10.0.0.1", false),
        ] {
            let text = |address| {
                format!(
                    "[proxy]\nkernel_path = '{mode}'\n\
                     [[pool]]\nname = 'web'\ncoherence = 'node'\nlisten = '{address}:1'\nserver = [{{ name = '10.0.0.9:11211' }}]"
                )
            };
            assert_eq!(
                notes(&text(started), &text("10.0.1.1")).contains("10.0.1.1"),
                has_note,
                "{mode} {started}"
            );
        }
    }
}
