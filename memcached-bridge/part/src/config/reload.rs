//! Decides which changes a reload applies. Of a pool on the packet path, only the servers change without a restart.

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
    /// another address or distribution of the pool, a new port of the switch, or the removal of `listen`.
    fn reloaded_servers(&self, running: &Pool, new: &Self) -> Option<Vec<Server>> {
        let fixed = |pool: &Pool| (pool.vip, pool.port, pool.vlan, pool.distribution, pool.hash);
        let pool =
            new.pools.iter().find(|pool| pool.name == running.name && fixed(pool) == fixed(running))?;
        let mut servers = pool.servers.clone();
        if running.tcp.is_some() && servers.iter().any(|server| server.address.is_none()) {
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
