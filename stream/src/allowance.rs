//! The memory that one run of a view may take.
//!
//! The limits of [`Allowance::FULL`] are the same on each node, and the records beyond them cannot be evaluated. A smaller allowance
//! depends on the node. A run that needs more ends in front of that batch with an [`Excess`], and so loses no record.

/// A batch exists decompressed, as its matching records, and in buffers that grow.
const COPIES_OF_BATCH: usize = 4;
/// An estimate of the memory of the interpreter's values, for each byte of a record. JSON such as `[1,1]` has a value for two bytes.
const COPIES_OF_RECORD: usize = 64;

/// Memory in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance(pub usize);

impl Allowance {
    /// Holds a batch of 256 MiB, or a record of 16 MiB. Brokers take compressed batches of 1 MiB unless they are told otherwise.
    pub const FULL: Self = Self(1 << 30);

    /// Returns the maximum size of a decompressed batch.
    pub(crate) fn max_batch_bytes(self) -> usize {
        self.0 / COPIES_OF_BATCH
    }

    /// Returns the maximum size of the parts of a record that the interpreter decodes.
    pub(crate) fn max_record_bytes(self) -> usize {
        self.0 / COPIES_OF_RECORD
    }
}

/// The reason why a run has ended in front of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Excess {
    /// The batch, or a record in it, does not fit the allowance.
    #[error("a batch or a record is too large for the memory limit of the node; raise that limit")]
    Memory,
    /// The run was interrupted.
    #[error("`where` takes too long for one batch; simplify it")]
    Time,
}
