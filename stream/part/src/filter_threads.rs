//! Runs predicates and modules beside the runtime, within the CPUs and the memory of the node.

use std::sync::Arc;
use std::thread::available_parallelism;

use node_budget::limit;
use stream::allowance::{Allowance, Excess};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::BoxError;

/// Minimum memory of a run in bytes. It holds a batch of 4 MiB.
const MIN_SHARE_BYTES: usize = 16 << 20;

/// Returns the memory of all views and trials together.
pub(crate) fn memory_bytes() -> u64 {
    limit::capped(Allowance::FULL.0 as u64, 4)
}

/// Limits the views and trials that run at a time. Each permit stands for a CPU, and for an equal share of the memory.
pub(crate) struct FilterThreads {
    permits: Arc<Semaphore>,
    count: usize,
    memory: Allowance,
}

impl FilterThreads {
    pub(crate) fn new() -> Self {
        Self::with(available_parallelism().map_or(1, usize::from), Allowance(memory_bytes() as usize))
    }

    fn with(cpus: usize, memory: Allowance) -> Self {
        let count = cpus.min(memory.0 / MIN_SHARE_BYTES).max(1);
        Self { permits: Arc::new(Semaphore::new(count)), count, memory }
    }

    /// Runs `work` when a CPU is free for it.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BoxError> {
        self.run_holding(1, work).await
    }

    /// Runs `work` with one share of the memory. If `excess` finds that this was too little, it runs again, alone and with all memory.
    pub(crate) async fn run_with_allowance<T: Send + 'static>(
        &self,
        work: impl FnOnce(Allowance) -> T + Clone + Send + 'static,
        excess: fn(&T) -> Option<Excess>,
    ) -> Result<T, BoxError> {
        let memory = self.memory;
        if self.count > 1 {
            let (work, share) = (work.clone(), Allowance(memory.0 / self.count));
            let result = self.run(move || work(share)).await?;
            if excess(&result) != Some(Excess::Memory) {
                return Ok(result);
            }
        }
        self.run_holding(self.count, move || work(memory)).await
    }

    /// The work holds its permits to its end, even if the caller is dropped.
    async fn run_holding<T: Send + 'static>(
        &self,
        permits: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BoxError> {
        let permits = Arc::clone(&self.permits).acquire_many_owned(permits as u32).await?;
        let holding_permits = move || {
            let _permits = permits;
            work()
        };
        Ok(spawn_blocking(holding_permits).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_that_needs_more_than_a_share_runs_alone_with_all_memory() {
        let threads = FilterThreads::with(64, Allowance(64 << 20));
        for (needed_mib, outcome) in
            [(16, (None, 16, 3)), (17, (None, 64, 0)), (65, (Some(Excess::Memory), 64, 0))]
        {
            let permits = Arc::clone(&threads.permits);
            let work = move |Allowance(bytes)| {
                let mib = bytes >> 20;
                ((needed_mib > mib).then_some(Excess::Memory), mib, permits.available_permits())
            };
            assert_eq!(threads.run_with_allowance(work, |outcome| outcome.0).await.unwrap(), outcome);
        }
    }
}
