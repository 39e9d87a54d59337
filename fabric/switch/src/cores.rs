//! Keeps the node's other threads off the workers' cores. A thread that preempts a worker delays all packets of the rack.

use std::sync::OnceLock;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// The CPU affinity with which the process has started, if [`reserve`] has changed it.
static ORIGINAL: OnceLock<CpuSet> = OnceLock::new();

/// Removes the cores of the `workers` from the CPU affinity of the calling thread, unless it has no others.
///
/// New threads and child processes inherit the affinity, and thread pools take their size from it. So call this before they start.
pub fn reserve(workers: &[usize]) {
    let this_thread = Pid::from_raw(0);
    let reserved = sched_getaffinity(this_thread).and_then(|allowed| {
        ORIGINAL.get_or_init(|| allowed);
        sched_setaffinity(this_thread, &for_other_threads(allowed, workers))
    });
    if let Err(error) = reserved {
        tracing::warn!(%error, "setting the CPU affinity failed; other threads may run on the workers' cores");
    }
}

/// Gives the process `pid` the cores that this one had before it reserved some. The next process of a node may have other workers.
pub fn restore_for(pid: Pid) {
    if let Some(original) = ORIGINAL.get()
        && let Err(error) = sched_setaffinity(pid, original)
    {
        tracing::warn!(%error, "setting the CPU affinity failed; the new process stays off the old workers' cores");
    }
}

fn for_other_threads(allowed: CpuSet, workers: &[usize]) -> CpuSet {
    let mut others = allowed;
    for core in workers {
        // A core beyond the set's capacity is not in the set.
        _ = others.unset(*core);
    }
    if others == CpuSet::new() { allowed } else { others }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(cores: &[usize]) -> CpuSet {
        let mut set = CpuSet::new();
        cores.iter().for_each(|core| set.set(*core).unwrap());
        set
    }

    #[test]
    fn other_threads_share_the_workers_cores_only_if_there_are_no_others() {
        assert_eq!(for_other_threads(set(&[0, 1, 2, 3]), &[1, 3]), set(&[0, 2]));
        assert_eq!(for_other_threads(set(&[0, 1]), &[2]), set(&[0, 1]), "an isolated core");
        assert_eq!(for_other_threads(set(&[0, 1]), &[0, 1]), set(&[0, 1]));
    }
}
