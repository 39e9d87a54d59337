//! The open files of the process. DPDK does not tell which ones it has opened, and opens them without `O_CLOEXEC`.

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::RawFd;

use nix::libc::{F_GETFD, F_SETFD, FD_CLOEXEC, fcntl};

/// Returns the descriptors of all open files.
pub(crate) fn open_files() -> impl Iterator<Item = RawFd> {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Sets `FD_CLOEXEC` on the files that are opened while it lives. Otherwise the new process of each upgrade would inherit them, and with
/// them all of DPDK's memory.
pub(crate) struct CloseOnExec {
    /// The files that children could inherit before. They stay so.
    inheritable: BTreeSet<RawFd>,
}

impl CloseOnExec {
    pub(crate) fn begin() -> Self {
        Self { inheritable: inheritable_files() }
    }
}

impl Drop for CloseOnExec {
    fn drop(&mut self) {
        for &fd in inheritable_files().difference(&self.inheritable) {
            // SAFETY: this call follows no pointer, and fails for a file that has been closed.
            unsafe { fcntl(fd, F_SETFD, FD_CLOEXEC) };
        }
    }
}

fn inheritable_files() -> BTreeSet<RawFd> {
    // SAFETY: this call follows no pointer. For a file that has been closed it returns -1, which has all bits set.
    open_files().filter(|fd| unsafe { fcntl(*fd, F_GETFD) } & FD_CLOEXEC == 0).collect()
}
