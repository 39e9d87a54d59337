//! The maps in which the programs find a connection: a hash table, and a bit for each client port that occurs in it.

use std::collections::BTreeMap;

use aya::maps::{Array, HashMap, MapData, MapError};

/// The size of `struct connection` in numbers of 32 bits.
pub(crate) const ENTRY: usize = 382;

/// The place of `seat` in `struct connection`.
const SEAT: usize = 2;

/// `struct flow`.
pub(crate) type Flow = [u8; 12];

pub(crate) struct Table {
    connections: HashMap<MapData, Flow, [u32; ENTRY]>,
    ports: Array<MapData, u64>,
    /// The seat of each entry of `connections`, ordered by the client's port.
    seats: BTreeMap<(u16, Flow), usize>,
}

impl Table {
    pub(crate) fn new(connections: HashMap<MapData, Flow, [u32; ENTRY]>, ports: Array<MapData, u64>) -> Self {
        Self { connections, ports, seats: BTreeMap::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.seats.len()
    }

    pub(crate) fn seat(&self, flow: &Flow) -> Option<usize> {
        self.seats.get(&(client_port(flow), *flow)).copied()
    }

    pub(crate) fn get(&self, flow: &Flow) -> Result<[u32; ENTRY], MapError> {
        self.connections.get(flow, 0)
    }

    /// Adds or replaces an entry.
    pub(crate) fn insert(&mut self, flow: Flow, entry: [u32; ENTRY]) -> Result<(), MapError> {
        self.mark(client_port(&flow), true)?;
        self.connections.insert(&flow, &entry, 0)?;
        self.seats.insert((client_port(&flow), flow), entry[SEAT] as usize);
        Ok(())
    }

    pub(crate) fn remove(&mut self, flow: &Flow) -> Result<(), MapError> {
        let port = client_port(flow);
        self.seats.remove(&(port, *flow));
        self.connections.remove(flow)?;
        self.mark(port, self.seats.range((port, [0; _])..=(port, [u8::MAX; _])).next().is_some())
    }

    fn mark(&mut self, port: u16, is_used: bool) -> Result<(), MapError> {
        let (index, bit) = (u32::from(port / 64), port % 64);
        let others = self.ports.get(&index, 0)? & !(1 << bit);
        self.ports.set(index, &(others | u64::from(is_used) << bit), 0)
    }
}

fn client_port(flow: &Flow) -> u16 {
    u16::from_be_bytes([flow[8], flow[9]])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::flow;
    use crate::program::Programs;

    #[test]
    fn root_a_port_stays_marked_until_its_last_connection_has_gone() {
        let (_programs, _, mut table) = Programs::load().unwrap();
        let [one, same_port, next_port] = ["10.0.0.1:65", "10.0.0.2:65", "10.0.0.1:66"]
            .map(|client| flow(client.parse().unwrap(), "10.0.0.9:11211".parse().unwrap()));
        for flow in [one, one, same_port, next_port] {
            table.insert(flow, [0; ENTRY]).unwrap();
        }
        for (flow, marks) in [(one, 0b110), (same_port, 0b100), (next_port, 0)] {
            table.remove(&flow).unwrap();
            assert_eq!(table.ports.get(&1, 0).unwrap(), marks);
        }
    }
}
