//! Items that only the old pool of a route has at first.

use memcached_server::session::Session;
use memcached_server::store::Now;

use super::{KEYS, World, empty_server};

const NEW: usize = 0;
const OLD: usize = 1;

impl World {
    /// Empties all servers, and stores one version of all keys in the old pool. Returns that version.
    pub(in crate::simulation) fn stock_old_pool(&mut self) -> u64 {
        self.servers.fill_with(empty_server);
        let version = self.begin_write(&Vec::from_iter(0..KEYS));
        for key in 0..KEYS {
            let value = format!("{key}:{version}:");
            self.ask_server(OLD, key, &format!("set k{key} 0 0 {}\r\n{value}\r\n", value.len()));
            self.history.written(key, version, self.moment);
        }
        version
    }

    /// Checks that neither pool has `version` of a key that was written since. Nothing may be in flight.
    pub(in crate::simulation) fn check_overwritten_is_gone(&self, version: u64) -> Result<(), String> {
        for key in (0..KEYS).filter(|key| self.history.is_overwritten(*key, version)) {
            for pool in [NEW, OLD] {
                let reply = self.ask_server(pool, key, &format!("get k{key}\r\n"));
                if reply.contains(&format!("\n{key}:{version}:")) {
                    return Err(format!(
                        "pool {pool} has version {version} of key {key}, which was overwritten"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns how many items were copied from the old pool and deleted again.
    pub(in crate::simulation) fn undone(&self) -> u64 {
        let routes = self.threads.iter().flat_map(|thread| &thread.proxy.routes.table);
        routes.map(|route| route.counters.warm_overtaken).sum()
    }

    /// Returns the reply of the server that has `key` in `pool`, without any proxy.
    fn ask_server(&self, pool: usize, key: usize, request: &str) -> String {
        let member = self.threads[0].proxy.servers.pools[pool].ring.locate(format!("k{key}").as_bytes());
        let server = &self.servers[self.places[pool][usize::from(member.0)]];
        let now = Now { at: self.now, unix: self.now.0 / 1_000_000_000 };
        let mut reply = Vec::new();
        Session::new().receive(request.as_bytes(), server, now, &mut reply);
        String::from_utf8_lossy(&reply).into_owned()
    }
}
