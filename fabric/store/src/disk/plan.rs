//! A job has two halves. The first queries the index, and returns a [`Plan`] with the reads that it needs. The second checks their
//! bytes. Between the two, the job's thread is free for other jobs.

use std::io::{self, ErrorKind};
use std::ops::Range;

use super::Disk;
use super::buffer::{BLOCK, ReadBuffer};

/// The plan of a job whose two halves may both fail.
pub(crate) type Planned<'d, T> = io::Result<Plan<'d, io::Result<T>>>;

/// The second half of a job. It gets all reads of its plan after they have completed, in any order.
pub(super) type Finish<'d, T> = Box<dyn FnOnce(Vec<BlockRead>) -> T + 'd>;

/// The reads of a job, and the function that makes its result of them.
pub(crate) struct Plan<'d, T> {
    pub(super) reads: Vec<BlockRead>,
    pub(super) finish: Finish<'d, T>,
}

/// A read of whole blocks from the file of regions.
pub(crate) struct BlockRead {
    /// The offset of the first block in the file.
    pub(super) offset: u64,
    pub(crate) buffer: ReadBuffer,
    /// An error until the read has filled the whole buffer.
    pub(crate) result: io::Result<()>,
    /// The number by which the reading thread finds the job of this read.
    pub(super) job: u64,
}

impl<'d, T: 'd> Plan<'d, T> {
    pub(super) fn new(reads: Vec<BlockRead>, finish: impl FnOnce(Vec<BlockRead>) -> T + 'd) -> Self {
        Self { reads, finish: Box::new(finish) }
    }

    /// Returns the plan of a job that needs no read.
    pub(crate) fn ready(result: T) -> Self {
        Self::new(Vec::new(), |_| result)
    }

    pub(super) fn map<U: 'd>(self, map: impl FnOnce(T) -> U + 'd) -> Plan<'d, U> {
        let Self { reads, finish } = self;
        Plan::new(reads, |reads| map(finish(reads)))
    }

    /// Does the reads on the calling thread, and returns the result.
    pub(super) fn run(mut self, disk: &Disk) -> T {
        self.reads.iter_mut().for_each(|read| read.run(disk));
        (self.finish)(self.reads)
    }
}

impl BlockRead {
    /// Returns a read of the blocks that have `extent` of the file. `allocate` gets their length.
    ///
    /// # Errors
    /// If `allocate` fails.
    pub(super) fn covering(
        extent: &Range<u64>,
        allocate: impl FnOnce(usize) -> io::Result<ReadBuffer>,
    ) -> io::Result<Self> {
        let blocks = whole_blocks(extent);
        let buffer = allocate((blocks.end - blocks.start) as usize)?;
        Ok(Self { offset: blocks.start, buffer, result: Err(ErrorKind::WouldBlock.into()), job: 0 })
    }

    /// Reads with `pread`, which blocks the calling thread.
    pub(super) fn run(&mut self, disk: &Disk) {
        self.result =
            disk.storage().and_then(|storage| storage.device.read_at(self.buffer.as_mut(), self.offset));
    }

    /// Returns the bytes of `extent` of the file. `None` if the read has failed, or does not cover them.
    pub(super) fn bytes(&self, extent: &Range<u64>) -> Option<&[u8]> {
        self.result.as_ref().ok()?;
        let start = extent.start.checked_sub(self.offset)?;
        self.buffer.as_ref().get(start as usize..(extent.end - self.offset) as usize)
    }
}

/// Widens a range of the file to whole blocks.
pub(super) fn whole_blocks(extent: &Range<u64>) -> Range<u64> {
    let block = BLOCK as u64;
    extent.start - extent.start % block..extent.end.next_multiple_of(block)
}
