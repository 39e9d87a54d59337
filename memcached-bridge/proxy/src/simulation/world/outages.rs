//! Outages: a server is unreachable for a while, and returns with the items that it had.

use super::{SERVERS, Thread, World};
use crate::servers::server::LocalPool;

impl World {
    /// Ends all connections to a random server, and makes it the only one that refuses new ones. The server keeps its items.
    pub(in crate::simulation) fn begin_outage(&mut self) {
        let server = self.below(self.servers.len());
        self.mend();
        self.refusing[server] = true;
        for Thread { proxy, wires, links, .. } in &mut self.threads {
            for (id, _) in links.extract_if(.., |_, link| link.server == server) {
                proxy.backend_closed(id, self.now, wires);
            }
        }
    }

    /// Drops a random server's list of missed writes, as if it were full.
    pub(in crate::simulation) fn overflow_a_list(&mut self) {
        let (pool, server) = (self.below(self.places.len()), self.below(SERVERS));
        self.threads[0].proxy.servers.pools[pool].shared.missed().of(server as u16).overflow();
    }

    /// Mends everything, and goes on until all servers are up, have deleted the keys that they missed, and have answered all requests.
    pub(in crate::simulation) fn recover(&mut self) {
        self.heal();
        for _ in 0..200_000 {
            if self.threads.iter().all(Thread::has_recovered) {
                return;
            }
            self.moment += 1;
            match self.below(40) {
                0..9 => self.act(),
                9..24 => self.proxy_to_server(),
                24..39 => self.server_to_proxy(),
                _ => self.pass(),
            }
        }
        self.wrong = Some("the servers do not recover".to_owned());
    }
}

impl Thread {
    fn has_recovered(&self) -> bool {
        let is_ready = |pool: &LocalPool| {
            let (health, missed) = (pool.shared.health(), pool.shared.missed());
            (0..pool.servers.len()).all(|server| {
                health.is_up(server) && !health.needs_flush(server) && missed.of(server as u16).is_empty()
            })
        };
        self.proxy.in_flight() == 0 && self.proxy.servers.pools.iter().all(is_ready)
    }
}
