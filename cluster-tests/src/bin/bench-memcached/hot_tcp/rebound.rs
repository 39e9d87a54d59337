//! Clients without a TCP stack. Their requests arrive as bare frames, as they would from a network card.
//!
//! With sockets as clients, the receiving end of a veth also copies each request, and frees the sender's buffer.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::CString;
use std::time::Duration;

use aya::maps::HashMap;
use aya::programs::{Xdp, XdpMode};
use aya::{Ebpf, EbpfLoader};
use cluster_tests::load::Closed;
use cluster_tests::rack::{Host, LINK};

use super::{HOT, PORT};

const PROGRAM: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/rebound.o"));
/// Time for each socket to send its last request. The socket must be blocked within 200 ms, or it repeats the request.
const HANDOVER: Duration = Duration::from_millis(30);

/// The program in `rebound.c`, until this is dropped.
pub(super) struct Rebound(Ebpf);

impl Rebound {
    /// Takes over the connections of a load on `host`. Its sockets are of no use after that, but must stay open.
    pub(super) fn attach(host: &Host, load: &mut Closed<'_>) -> Result<Self, Box<dyn Error>> {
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
        let link = CString::new(LINK)?;
        host.run(|| program.attach(&link, XdpMode::Driver))?;
        load.run(HANDOVER)?;
        // This rule blocks the sockets for good. They never see their last replies, and their retransmissions would stall connections.
        host.exec("ip", &["rule", "add", "ipproto", "tcp", "dport", &PORT.to_string(), "blackhole"])?;
        Ok(Self(loaded))
    }

    /// Returns for each connection the number of replies that had the length of a hit.
    pub(super) fn replies(&self) -> Result<BTreeMap<u16, u64>, Box<dyn Error>> {
        let replies = HashMap::try_from(self.0.map("replies").ok_or("no such map")?)?;
        Ok(replies.iter().collect::<Result<_, _>>()?)
    }
}
