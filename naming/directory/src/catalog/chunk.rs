//! The parts of a state: tables with their numbers in snapshots, names and capacities.

use super::capacity;

/// The kind of a chunk. The numbers are part of the format.
///
/// The tables from `Authorities` to `Limits` are always empty. The format has them, and status and metrics list them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Chunk {
    Header = 1,
    Nodes = 2,
    Authorities = 3,
    Pools = 4,
    Routes = 5,
    Programs = 6,
    Limits = 7,
    Holders = 8,
    Slots = 9,
    Copies = 10,
    Sessions = 11,
    Records = 12,
    End = 255,
}

impl Chunk {
    /// The tables in the order of a snapshot.
    pub(super) const TABLES: [Chunk; 11] = [
        Chunk::Nodes,
        Chunk::Authorities,
        Chunk::Pools,
        Chunk::Routes,
        Chunk::Programs,
        Chunk::Limits,
        Chunk::Holders,
        Chunk::Slots,
        Chunk::Copies,
        Chunk::Sessions,
        Chunk::Records,
    ];

    pub(super) fn of_kind(kind: u8) -> Option<Self> {
        let others = [Self::Header, Self::End].into_iter();
        Self::TABLES.into_iter().chain(others).find(|chunk| *chunk as u8 == kind)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Header => "header",
            Self::Nodes => "nodes",
            Self::Authorities => "authorities",
            Self::Pools => "pools",
            Self::Routes => "routes",
            Self::Programs => "programs",
            Self::Limits => "limits",
            Self::Holders => "holders",
            Self::Slots => "slots",
            Self::Copies => "copies",
            Self::Sessions => "sessions",
            Self::Records => "records",
            Self::End => "end",
        }
    }

    /// The capacity of the table.
    pub(super) fn capacity(self) -> usize {
        match self {
            Self::Nodes => capacity::NODES,
            Self::Authorities | Self::Routes => 1 << 18,
            Self::Pools | Self::Programs => 1 << 12,
            Self::Limits => 1 << 16,
            // A holder has one slot, and another one for each retired epoch that is not purged yet.
            Self::Holders | Self::Slots => capacity::HOLDERS,
            Self::Copies => capacity::NAMES,
            Self::Sessions => capacity::SESSIONS,
            Self::Records => capacity::MUTABLE_RECORDS + capacity::REVOCATIONS,
            Self::Header | Self::End => 1,
        }
    }
}
