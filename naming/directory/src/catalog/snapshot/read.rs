//! Restores a state from chunks.

use naming::{Name, NameRef, NodeId};
use prost::bytes::{Buf, Bytes};
use prost::encoding::decode_varint;

use super::SnapshotError;
use super::sequence::Sequence;
use crate::catalog::changes::History;
use crate::catalog::chunk::Chunk;
use crate::catalog::copies::{CopyTable, Holder, NamesBuilder, Slot};
use crate::catalog::nodes::Nodes;
use crate::catalog::sessions::{Session, Sessions};
use crate::catalog::table::{Key, Table, Value};
use crate::catalog::{Catalog, Checksum, Node, records};
use crate::proto::Record;

/// Restores a state, chunk by chunk. The state is available after the last check.
#[derive(Debug)]
pub struct Restore {
    history_bytes: usize,
    sequence: Sequence,
    items: u64,
    /// The table of the last chunk and the last key in it.
    last: (Chunk, Bytes),
    nodes: Table<Name, Node>,
    /// The checksum of the items in tables that the state does not keep.
    skipped: Checksum,
    holders: Table<NodeId, Holder>,
    slots: Table<u64, Slot>,
    copies: NamesBuilder,
    sessions: Table<u64, Session>,
    records: Table<Name, Record>,
}

impl Restore {
    /// Creates a reader. The restored state will remember `history_bytes` bytes of changes for watchers.
    pub fn new(history_bytes: usize) -> Self {
        Self {
            history_bytes,
            sequence: Sequence::default(),
            items: 0,
            last: (Chunk::Header, Bytes::new()),
            nodes: Table::new(Chunk::Nodes),
            skipped: Checksum::default(),
            holders: Table::new(Chunk::Holders),
            slots: Table::new(Chunk::Slots),
            copies: NamesBuilder::default(),
            sessions: Table::new(Chunk::Sessions),
            records: Table::new(Chunk::Records),
        }
    }

    /// Reads the next chunk. `bytes` must be exactly one frame.
    ///
    /// # Errors
    /// If the chunk is damaged, out of place, invalid or too new. The reader cannot continue then.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        match self.sequence.take(bytes)? {
            Some((table, payload)) => self.read_table(table, Bytes::copy_from_slice(payload)),
            None => Ok(()),
        }
    }

    /// The restored state.
    ///
    /// # Errors
    /// If chunks are missing, or if the state differs from the original.
    pub fn finish(self) -> Result<Catalog, SnapshotError> {
        let (header, end) = self.sequence.into_parts()?;
        if end.items != self.items {
            return Err(SnapshotError::Mismatch("wrong number of items"));
        }
        let copies = CopyTable::restored(self.copies, self.holders, self.slots, header.purged);
        let state = Catalog {
            version: header.version,
            position: header.position,
            time: header.time,
            nodes: Nodes::of(self.nodes, header.time),
            copies: copies.ok_or(SnapshotError::Mismatch("copies without holders"))?,
            sessions: Sessions::of(self.sessions, header.next_client),
            records: self.records,
            history: History::new(self.history_bytes, header.position),
            history_bytes: self.history_bytes,
            range: header.range,
        };
        let mut checksum = state.checksum();
        checksum += self.skipped;
        if end.checksum != checksum.to_bytes() {
            return Err(SnapshotError::Mismatch("wrong checksum"));
        }
        Ok(state)
    }

    fn read_table(&mut self, table: Chunk, mut payload: Bytes) -> Result<(), SnapshotError> {
        if table != self.last.0 {
            self.last = (table, Bytes::new());
        }
        let mut before = Bytes::new();
        while payload.has_remaining() {
            let item = read_key(&mut payload, &before).and_then(|key| Some((key, read_part(&mut payload)?)));
            let (key, value) = item.ok_or_else(|| self.bad_item(table))?;
            // The root has an empty key and can only be the first.
            if key[..] <= self.last.1[..] && !(key.is_empty() && self.len(table) == 0) {
                return Err(self.bad_item(table));
            }
            if self.len(table) >= table.capacity() {
                return Err(SnapshotError::TooMany { table: table.name(), capacity: table.capacity() });
            }
            self.read_item(table, &key, value).ok_or_else(|| self.bad_item(table))?;
            self.items += 1;
            self.last.1 = key.clone();
            before = key;
        }
        Ok(())
    }

    fn read_item(&mut self, table: Chunk, key: &[u8], value: Bytes) -> Option<()> {
        match table {
            Chunk::Nodes => {
                let node = Node::from_bytes(value)?;
                let name = self.own_name(key)?;
                (name == node.name()).then_some(())?;
                self.nodes.put(name, node);
            }
            Chunk::Authorities | Chunk::Pools | Chunk::Routes | Chunk::Programs | Chunk::Limits => {
                self.skipped += Checksum::of_item(table, self.own_name(key)?.as_bytes(), &value);
            }
            Chunk::Holders => self.holders.put(NodeId::from_bytes(key)?, Holder::from_bytes(value)?),
            Chunk::Slots => self.slots.put(<u64 as Key>::from_bytes(key)?, Slot::from_bytes(value)?),
            Chunk::Copies => self.copies.push(self.own_name(key)?, &value)?,
            Chunk::Sessions => self.sessions.put(<u64 as Key>::from_bytes(key)?, Session::from_bytes(value)?),
            Chunk::Records => {
                self.own_name(records::name().as_bytes())?;
                let record = Record::from_bytes(value)?;
                let name = record.table_key();
                if name.as_bytes() != key || self.sequence.header()?.version < records::SINCE_VERSION {
                    return None;
                }
                self.records.put(name, record);
            }
            Chunk::Header | Chunk::End => return None,
        }
        Some(())
    }

    /// Decodes a name that the shard contains.
    fn own_name(&self, bytes: &[u8]) -> Option<Name> {
        let name = NameRef::from_bytes(bytes).ok()?;
        let own = self.sequence.header().is_some_and(|header| header.range.contains(name));
        own.then(|| name.to_name())
    }

    fn len(&self, table: Chunk) -> usize {
        match table {
            Chunk::Nodes => self.nodes.len(),
            Chunk::Authorities | Chunk::Pools | Chunk::Routes | Chunk::Programs | Chunk::Limits => 0,
            Chunk::Holders => self.holders.len(),
            Chunk::Slots => self.slots.len(),
            Chunk::Copies => self.copies.len(),
            Chunk::Sessions => self.sessions.len(),
            Chunk::Records => self.records.len(),
            Chunk::Header | Chunk::End => 0,
        }
    }

    fn bad_item(&self, table: Chunk) -> SnapshotError {
        // `sequence` has already counted the chunk.
        SnapshotError::BadItem { chunk: self.sequence.chunks() - 1, table: table.name() }
    }
}

/// Reads a front-coded key.
fn read_key(payload: &mut Bytes, before: &Bytes) -> Option<Bytes> {
    let shared = usize::try_from(decode_varint(payload).ok()?).ok()?;
    let shared = before.get(..shared)?;
    let rest = read_part(payload)?;
    if shared.is_empty() { Some(rest) } else { Some([shared, &rest].concat().into()) }
}

/// Reads bytes with their length.
fn read_part(payload: &mut Bytes) -> Option<Bytes> {
    let len = usize::try_from(decode_varint(payload).ok()?).ok()?;
    (len <= payload.len()).then(|| payload.split_to(len))
}
