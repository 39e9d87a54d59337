//! The relayed connections that cross the packet path, and which node has opened each. Also the clients that workers have diverted.

use std::iter;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicU64};

use super::{CLAIM_S, FOREIGN_S, MAX_RELAYS, OWN_S, RELAY_PORTS};
use crate::time::Nanos;

/// One bucket for each relay port. So the bucket and the address in an entry tell the port.
const BUCKETS: usize = RELAY_PORTS.end as usize;
const WAYS: usize = MAX_RELAYS / BUCKETS;
/// An entry has the client's address in its upper half, then this bit, then the second in which it expires.
const OWN: u64 = 1 << 31;
/// Words in the set of diverted clients. It has a bit for each address of a /16, and the clients of a larger network share bits.
const CLIENT_WORDS: usize = (1 << 16) / 64;

/// The node that has opened a relayed connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    This,
    Other,
}

/// The owners of relayed connections, by source address and port. The host and all workers share it without a lock.
pub struct Relays {
    buckets: Box<[[AtomicU64; WAYS]]>,
    second: AtomicU32,
    diverted_clients: Box<[AtomicU64]>,
}

impl Default for Relays {
    fn default() -> Self {
        Self {
            buckets: iter::repeat_with(Default::default).take(BUCKETS).collect(),
            second: 0.into(),
            diverted_clients: iter::repeat_with(Default::default).take(CLIENT_WORDS).collect(),
        }
    }
}

impl Relays {
    /// Records that this node is about to connect from `source`, whose port is one of the [`RELAY_PORTS`].
    pub fn claim(&self, source: SocketAddrV4) {
        self.insert(source, Owner::This, CLAIM_S);
    }

    /// Returns whether a worker has diverted a connection of `client`, which is in the node's network. The replies of its relayed
    /// connections then arrive at the host interface.
    pub fn has_diverted(&self, client: Ipv4Addr) -> bool {
        let (word, bit) = self.bit_of(client);
        word.load(Acquire) & bit != 0
    }

    pub(super) fn note_diverted(&self, client: Ipv4Addr) {
        // Reading first spares each later packet a write to shared memory.
        if !self.has_diverted(client) {
            let (word, bit) = self.bit_of(client);
            word.fetch_or(bit, Release);
        }
    }

    fn bit_of(&self, client: Ipv4Addr) -> (&AtomicU64, u64) {
        let number = client.to_bits() as usize;
        (&self.diverted_clients[number / 64 % CLIENT_WORDS], 1 << (number % 64))
    }

    pub(super) fn set_time(&self, now: Nanos) {
        let second = now.since(Nanos(0)).as_secs() as u32;
        if second > self.second.load(Relaxed) {
            self.second.store(second, Relaxed);
        }
    }

    /// Records that a relayed packet from `source` has passed.
    pub(super) fn note(&self, source: SocketAddrV4) {
        match self.owner(source) {
            Some(Owner::This) => self.insert(source, Owner::This, OWN_S),
            _ => self.insert(source, Owner::Other, FOREIGN_S),
        }
    }

    pub(super) fn owner(&self, source: SocketAddrV4) -> Option<Owner> {
        let (_, entry) = self.entries(source).find(|(_, entry)| is_of(*entry, source))?;
        self.is_live(entry).then_some(if entry & OWN == 0 { Owner::Other } else { Owner::This })
    }

    /// Does nothing if the bucket is full.
    fn insert(&self, source: SocketAddrV4, owner: Owner, seconds: u32) {
        let until = u64::from(self.second.load(Relaxed) + seconds);
        let new = u64::from(source.ip().to_bits()) << 32 | if owner == Owner::This { OWN } else { 0 } | until;
        match self.entries(source).find(|(_, entry)| is_of(*entry, source)) {
            Some((_, old)) if old == new => {}
            Some((slot, _)) => slot.store(new, Release),
            None => {
                let mut free = self.entries(source).filter(|(_, entry)| !self.is_live(*entry));
                _ = free.any(|(slot, old)| slot.compare_exchange(old, new, AcqRel, Relaxed).is_ok());
            }
        }
    }

    fn entries(&self, source: SocketAddrV4) -> impl Iterator<Item = (&AtomicU64, u64)> {
        let offset = source.ip().to_bits().wrapping_mul(0x9e37_79b9) >> 16;
        let bucket = &self.buckets[(offset as usize + usize::from(source.port())) % BUCKETS];
        bucket.iter().map(|slot| (slot, slot.load(Acquire)))
    }

    fn is_live(&self, entry: u64) -> bool {
        entry & (OWN - 1) > self.second.load(Relaxed).into()
    }
}

fn is_of(entry: u64, source: SocketAddrV4) -> bool {
    entry >> 32 == source.ip().to_bits().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(client: u32, port: u16) -> SocketAddrV4 {
        SocketAddrV4::new((0x0a00_0000 + client).into(), port)
    }

    fn set_second(relays: &Relays, second: u32) {
        relays.set_time(Nanos(u64::from(second) * 1_000_000_000));
    }

    #[test]
    fn packets_keep_an_entry_alive() {
        let (relays, [claimed, own, foreign]) =
            (Relays::default(), [1024, 1025, 32_767].map(|port| source(1, port)));
        let owners_at = |second| {
            set_second(&relays, second);
            [claimed, own, foreign].map(|source| relays.owner(source))
        };
        let (this, other) = (Some(Owner::This), Some(Owner::Other));
        relays.note(claimed);
        relays.claim(claimed);
        relays.claim(own);
        relays.note(own);
        relays.note(foreign);
        assert_eq!(owners_at(CLAIM_S - 1), [this, this, other]);
        assert_eq!(owners_at(FOREIGN_S - 1), [None, this, other]);
        relays.note(foreign);
        assert_eq!(owners_at(FOREIGN_S), [None, this, other]);
        assert_eq!(owners_at(OWN_S), [None; 3]);
    }

    #[test]
    fn a_full_table_keeps_its_entries_until_they_expire() {
        let relays = Relays::default();
        let all = |client| RELAY_PORTS.map(move |port| source(client, port));
        let known = |client| all(client).filter(|source| relays.owner(*source).is_some()).count();
        all(0).for_each(|source| relays.claim(source));
        (1..12).flat_map(all).for_each(|source| relays.note(source));
        assert!(all(0).all(|source| relays.owner(source) == Some(Owner::This)));
        assert_eq!((known(7), known(11), known(12)), (RELAY_PORTS.len(), 0, 0));
        set_second(&relays, CLAIM_S + FOREIGN_S);
        all(11).for_each(|source| relays.note(source));
        assert_eq!(known(11), RELAY_PORTS.len());
    }
}
