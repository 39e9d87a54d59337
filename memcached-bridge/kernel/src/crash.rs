//! Lets the links to the TC hooks outlive the sockets of a process that crashes.
//!
//! The reset of such a socket must be translated, or a client that waits for a reply ignores it. But Linux closes the files of a process
//! by their numbers, and a link may end before a socket. So the links are also sent to a Unix socket that nobody reads.
//! Linux releases the files in such a message only after it has closed all other files of the process.

use std::fs;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::net::UnixDatagram;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};

/// The most file descriptors that one message on a Unix socket can carry (`SCM_MAX_FD`).
const MAX_FILES: usize = 253;

/// Returns a socket that holds all links of the TC programs with these ids, until it is dropped.
pub(crate) fn hold_links(programs: &[u32]) -> io::Result<UnixDatagram> {
    // aya does not expose a link's file descriptor, so the links are looked up in /proc.
    let files =
        fs::read_dir("/proc/self/fd")?.flatten().filter_map(|file| file.file_name().to_str()?.parse().ok());
    let links: Vec<RawFd> = files.filter(|file| is_link_of(*file, programs)).collect();
    let (sender, holder) = UnixDatagram::pair()?;
    for links in links.chunks(MAX_FILES) {
        let message = [ControlMessage::ScmRights(links)];
        sendmsg::<()>(sender.as_raw_fd(), &[IoSlice::new(&[0])], &message, MsgFlags::MSG_DONTWAIT, None)?;
    }
    Ok(holder)
}

fn is_link_of(file: RawFd, programs: &[u32]) -> bool {
    let names_program = |line: &str| programs.iter().any(|id| line == format!("prog_id:\t{id}"));
    fs::read_link(format!("/proc/self/fd/{file}")).is_ok_and(|kind| kind.to_string_lossy().contains("bpf"))
        && fs::read_to_string(format!("/proc/self/fdinfo/{file}"))
            .is_ok_and(|facts| facts.contains("link_type:\ttcx") && facts.lines().any(names_program))
}
