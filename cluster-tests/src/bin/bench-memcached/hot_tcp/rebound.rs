//! Clients without a TCP stack. Their requests arrive as bare frames, as they would from a network card.
//!
//! With sockets as clients, the receiving end of a veth also copies each request, and frees the sender's buffer.

use std::error::Error;

use aya::maps::Array;
use aya::programs::{Xdp, XdpMode};
use aya::{Ebpf, EbpfLoader};
use cluster_tests::rack::{Host, LINK};

use super::{HOT, PORT};

const PROGRAM: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/rebound.o"));

/// The program in `rebound.c`, until this is dropped.
pub(super) struct Rebound(Ebpf);

impl Rebound {
    /// Takes over each connection of `host` at its next reply. Its socket is of no use after that.
    pub(super) fn attach(host: &Host) -> Result<Self, Box<dyn Error>> {
        let (key, len) = (HOT.key(0), HOT.value_bytes);
        let get = format!("get {key}\r\n");
        let reply_len = (format!("VALUE {key} 0 {len}\r\n\r\nEND\r\n").len() + len) as u16;
        let mut loaded = EbpfLoader::new()
            .override_global("get", get.as_bytes(), true)
            .override_global("port", &PORT, true)
            .override_global("reply_len", &reply_len, true)
            .load(PROGRAM)?;
        let program: &mut Xdp = loaded.program_mut("rebound").ok_or("no such program")?.try_into()?;
        program.load()?;
        host.run(|| program.attach(LINK, XdpMode::Driver))?;
        Ok(Self(loaded))
    }

    /// Returns the number of replies that had the length of a hit.
    pub(super) fn replies(&self) -> Result<u64, Box<dyn Error>> {
        Ok(Array::try_from(self.0.map("replies").ok_or("no such map")?)?.get(&0, 0)?)
    }
}
