//! Processor time of a process.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// Returns the CPU time of a process since its start, with that of threads that have ended.
///
/// It is what the kernel charges to the process: also the network stack's work on its behalf, and interrupts that happen to hit it.
pub fn of(process: u32) -> Option<Duration> {
    let process = Pid::from_raw(process.try_into().ok().filter(|process| *process > 0)?);
    clock_getcpuclockid(process).ok()?.now().ok().map(Duration::from)
}

/// Returns the CPU time of each thread that a process has now, by the thread's id.
pub fn of_threads(process: u32) -> BTreeMap<u32, Duration> {
    let of_thread = |task: fs::DirEntry| {
        let text = fs::read_to_string(task.path().join("schedstat")).ok()?;
        Some((
            task.file_name().to_str()?.parse().ok()?,
            Duration::from_nanos(text.split_whitespace().next()?.parse().ok()?),
        ))
    };
    fs::read_dir(format!("/proc/{process}/task"))
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(of_thread)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::of;
    use std::time::Duration;

    #[test]
    fn work_takes_time() {
        let here = || of(std::process::id()).unwrap();
        let before = here();
        crate::wait::until("5 ms of processor time", Duration::from_secs(10), || {
            (here() >= before + Duration::from_millis(5)).then_some(())
        })
        .unwrap();
        assert!(of(0).is_none(), "there is no process 0");
    }
}
