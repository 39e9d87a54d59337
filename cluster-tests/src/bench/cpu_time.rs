//! CPU time of a process, and of the machine.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, io};

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// The unit of the times in `/proc/stat`.
const TICK_MS: u64 = 10;

/// Returns the CPU time of a process since its start, with that of threads that have ended.
///
/// It is what the kernel charges to the process: also the network stack's work on its behalf, and interrupts that happen to hit it.
pub fn of(process: u32) -> Option<Duration> {
    let process = Pid::from_raw(process.try_into().ok().filter(|process| *process > 0)?);
    clock_getcpuclockid(process).ok()?.now().ok().map(Duration::from)
}

/// Returns the sum of the CPU times of several processes or kernel threads.
///
/// # Errors
/// If one of them has ended.
pub fn of_all(processes: &[u32]) -> io::Result<Duration> {
    let of_one = |id: &u32| of(*id).ok_or_else(|| io::Error::other(format!("process {id} has ended")));
    processes.iter().map(of_one).sum()
}

/// Returns the process ids of the kernel threads whose names begin with `prefix`, such as `ksoftirqd/`. A container sees none.
///
/// # Errors
/// If `/proc` cannot be read.
pub fn kernel_threads(prefix: &str) -> io::Result<Vec<u32>> {
    let ids = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let has_prefix =
        |id: &u32| fs::read_to_string(format!("/proc/{id}/comm")).is_ok_and(|name| name.starts_with(prefix));
    Ok(ids.filter(has_prefix).collect())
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

/// Returns the time for which all CPUs of the machine have been busy.
///
/// # Errors
/// If `/proc/stat` cannot be read.
pub fn of_machine() -> io::Result<Duration> {
    let stat = fs::read_to_string("/proc/stat")?;
    let ticks: Vec<u64> = stat.split_whitespace().skip(1).map_while(|field| field.parse().ok()).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq, ..] = ticks[..] else {
        return Err(io::Error::other("/proc/stat does not begin with the times of all CPUs"));
    };
    Ok(Duration::from_millis((user + nice + system + irq + softirq) * TICK_MS))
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
