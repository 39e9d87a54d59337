//! Captures the frames that arrive at a host, with tcpdump. A plain packet socket would lose their VLAN tags.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::frame::UdpView;
use crate::rack::{Host, LINK, Process};
use crate::{RackError, wait};
/// The head of a file and of a frame in it (libpcap's savefile format).
const FILE_HEAD: usize = 24;
const FRAME_HEAD: usize = 16;

/// A running capture. Its file is in the rack's folder, and so stays after a failure.
#[derive(Debug)]
pub struct Capture {
    _tcpdump: Process,
    file: PathBuf,
}

impl Capture {
    /// Starts to capture the frames that match `filter` (pcap-filter(7); empty for all), and waits until tcpdump listens.
    ///
    /// # Errors
    /// [`RackError::Missing`] without tcpdump, [`RackError::Died`] for a wrong filter.
    pub fn open(host: &Host, filter: &str) -> Result<Self, RackError> {
        static CAPTURES: AtomicUsize = AtomicUsize::new(0);
        let name = format!("{}-tcpdump-{}", host.name, CAPTURES.fetch_add(1, Ordering::Relaxed));
        let file = host.directory.join(format!("{name}.pcap"));
        let mut command = host.command("tcpdump")?;
        command.args(["-i", LINK, "-Q", "in", "-U", "--immediate-mode", "-B", "8192", "-n", "-Z", "root"]);
        let mut tcpdump = Process::start(&name, &host.directory, command.arg("-w").arg(&file).arg(filter))?;
        tcpdump
            .wait_ready("its start", wait::DEADLINE, |tcpdump| tcpdump.log_tail().contains("listening on"))?;
        Ok(Self { _tcpdump: tcpdump, file })
    }

    /// Returns the frames that were captured so far.
    pub fn frames(&self) -> Vec<Vec<u8>> {
        let file = std::fs::read(&self.file).expect("tcpdump makes its file before it listens");
        let mut rest = file.get(FILE_HEAD..).unwrap_or_default();
        let next = || {
            let head = rest.split_off(..FRAME_HEAD)?;
            // tcpdump writes in the byte order of this machine.
            let len = u32::from_ne_bytes([head[8], head[9], head[10], head[11]]);
            rest.split_off(..len as usize).map(<[u8]>::to_vec)
        };
        std::iter::from_fn(next).collect()
    }

    /// Waits until `choose` finds something in the frames so far.
    ///
    /// # Errors
    /// [`RackError::Timeout`] naming `what` and the file.
    pub fn wait_for<T>(
        &self,
        what: &str,
        within: Duration,
        mut choose: impl FnMut(&[Vec<u8>]) -> Option<T>,
    ) -> Result<T, RackError> {
        wait::until(format!("{what} in {}", self.file.display()), within, || choose(&self.frames()))
    }

    /// Waits for a UDP datagram that `wanted` accepts, and returns its frame.
    ///
    /// # Errors
    /// As [`wait_for`](Capture::wait_for).
    pub fn wait_udp(
        &self,
        what: &str,
        within: Duration,
        mut wanted: impl FnMut(&UdpView<'_>) -> bool,
    ) -> Result<Vec<u8>, RackError> {
        self.wait_for(what, within, |frames| {
            frames.iter().find(|frame| UdpView::parse(frame).is_some_and(|view| wanted(&view))).cloned()
        })
    }
}
