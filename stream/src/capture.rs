//! Reads recorded datagrams, on which a user tries a filter: captures in pcap or pcapng, and lines of text.
//!
//! The caller supplies the bytes through [`BufRead`]. Memory does not grow with the input.

mod frame;
mod lines;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, ErrorKind, Read};
use std::ops::ControlFlow;

pub use frame::{Bypass, Packet};
pub use lines::{Line, MAX_PAYLOAD_BYTES};
use pcap_file::pcap::{PcapReadError, PcapReader};
use pcap_file::pcapng::blocks::{ENHANCED_PACKET_BLOCK, PACKET_BLOCK, SIMPLE_PACKET_BLOCK};
use pcap_file::pcapng::{Block, PcapNgReadError, PcapNgReader, PcapNgState, RawBlock};

use self::frame::Frame;

/// Number of bytes at the start of the input that decide its format.
const HEAD_BYTES: u64 = 4;
/// Maximum size of a packet or a block in a capture. The snapshot length of tcpdump is a quarter of it.
const MAX_BLOCK_BYTES: usize = 1 << 20;
/// Maximum number of interfaces in a section of pcapng. The reader stores each one.
const MAX_INTERFACES: usize = 4096;

/// The first bytes of pcap in both byte orders, with microseconds and with nanoseconds.
const PCAP_MAGICS: [&[u8]; 4] =
    [b"\xa1\xb2\xc3\xd4", b"\xd4\xc3\xb2\xa1", b"\xa1\xb2\x3c\x4d", b"\x4d\x3c\xb2\xa1"];
const PCAPNG_MAGIC: &[u8] = b"\x0a\x0d\x0d\x0a";

/// Why a recording cannot be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The source of the bytes failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The packets have a link-layer header that is not read.
    #[error("its link type is {0}; capture on an Ethernet interface, or with `tcpdump -i any`")]
    LinkType(String),
    /// The capture ends within a packet or a header. All earlier packets were read.
    #[error("the capture is cut off")]
    CutOff,
    /// The capture contradicts its format.
    #[error("the capture is damaged: {0}; make a new one with `tcpdump -w`")]
    Damaged(String),
}

/// A line of text, or a packet of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// A line, which stands for one datagram.
    Line(Line<'a>),
    /// A captured packet.
    Packet(Packet<'a>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Lines,
    Pcap,
    PcapNg,
}

/// An input whose format is known.
#[derive(Debug)]
pub struct Recording<R> {
    format: Format,
    input: io::Chain<io::Cursor<Vec<u8>>, R>,
}

impl<R: BufRead> Recording<R> {
    /// Recognizes a capture by its magic number. Any other input is lines of text.
    ///
    /// # Errors
    /// If the input cannot be read.
    pub fn open(mut input: R) -> Result<Self, ReadError> {
        let mut head = Vec::new();
        input.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
        let format = recognize(&head);
        Ok(Self { format, input: io::Cursor::new(head).chain(input) })
    }

    /// Returns `true` for a capture, and `false` for lines of text.
    pub fn is_capture(&self) -> bool {
        self.format != Format::Lines
    }

    /// Calls `visit` for each entry, until the input ends or `visit` breaks.
    ///
    /// # Errors
    /// If the rest of the input cannot be read. `visit` has then seen the entries before that place.
    pub fn read(mut self, mut visit: impl FnMut(Entry<'_>) -> ControlFlow<()>) -> Result<(), ReadError> {
        let mut buffer = Vec::new();
        let visit_frame = |frame: Frame<'_>| Ok(visit(Entry::Packet(frame.classify(&mut buffer)?)));
        let result = match self.format {
            Format::Lines => return Ok(lines::read(self.input, |line| visit(Entry::Line(line)))?),
            Format::Pcap => read_pcap(&mut self.input, visit_frame),
            Format::PcapNg => read_pcapng(&mut self.input, visit_frame),
        };
        match result {
            // The library reports a block that is larger than its buffer as the end of the input.
            Err(ReadError::Io(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                if self.input.fill_buf()?.is_empty() {
                    return Err(ReadError::CutOff);
                }
                Err(ReadError::Damaged(format!("a packet claims more than {MAX_BLOCK_BYTES} bytes")))
            }
            result => result,
        }
    }
}

fn recognize(head: &[u8]) -> Format {
    if PCAP_MAGICS.contains(&head) {
        Format::Pcap
    } else if head == PCAPNG_MAGIC {
        Format::PcapNg
    } else {
        Format::Lines
    }
}

fn read_pcap(
    input: impl Read,
    mut visit: impl FnMut(Frame<'_>) -> Result<ControlFlow<()>, ReadError>,
) -> Result<(), ReadError> {
    let mut reader = PcapReader::with_capacity(input, MAX_BLOCK_BYTES).map_err(pcap_error)?;
    // The upper bits of the field describe the frame check sequence.
    let link = (u32::from(reader.header().datalink) & 0xffff).into();
    while let Some(packet) = reader.next_raw_packet() {
        let packet = packet.map_err(pcap_error)?;
        if packet.incl_len > packet.orig_len {
            return Err(ReadError::Damaged("a packet has more bytes than were sent".to_owned()));
        }
        if visit(Frame { link, bytes: &packet.data, original_len: packet.orig_len })?.is_break() {
            break;
        }
    }
    Ok(())
}

fn read_pcapng(
    input: impl Read,
    mut visit: impl FnMut(Frame<'_>) -> Result<ControlFlow<()>, ReadError>,
) -> Result<(), ReadError> {
    let mut reader = PcapNgReader::with_capacity(input, MAX_BLOCK_BYTES).map_err(pcapng_error)?;
    while let Some(block) = reader.next_raw_block() {
        let (block, state) = block.map_err(pcapng_error)?;
        if state.interfaces().len() > MAX_INTERFACES {
            return Err(ReadError::Damaged(format!("it has more than {MAX_INTERFACES} interfaces")));
        }
        if visit_block(block, state, &mut visit)?.is_break() {
            break;
        }
    }
    Ok(())
}

/// Calls `visit` if a block of pcapng holds a packet. Other blocks are not decoded.
fn visit_block(
    block: RawBlock<'_>,
    state: &PcapNgState,
    visit: impl FnOnce(Frame<'_>) -> Result<ControlFlow<()>, ReadError>,
) -> Result<ControlFlow<()>, ReadError> {
    if ![ENHANCED_PACKET_BLOCK, SIMPLE_PACKET_BLOCK, PACKET_BLOCK].contains(&block.type_) {
        return Ok(ControlFlow::Continue(()));
    }
    let block = block.try_into_block(state).map_err(|error| pcapng_error(error.into()))?;
    let (interface, bytes, original_len) = match &block {
        Block::EnhancedPacket(packet) => (packet.interface_id, &packet.data, packet.original_len),
        Block::SimplePacket(packet) => (0, &packet.data, packet.original_len),
        Block::Packet(packet) => (packet.interface_id.into(), &packet.data, packet.original_len),
        _ => return Ok(ControlFlow::Continue(())),
    };
    let Some(interface) = state.interfaces().get(interface as usize) else {
        return Err(ReadError::Damaged("a packet has an unknown interface".to_owned()));
    };
    visit(Frame { link: interface.linktype, bytes, original_len })
}

fn pcap_error(error: PcapReadError) -> ReadError {
    match error {
        PcapReadError::Io(error) => ReadError::Io(error),
        error => ReadError::Damaged(error.to_string()),
    }
}

fn pcapng_error(error: PcapNgReadError) -> ReadError {
    match error {
        PcapNgReadError::Io(error) => ReadError::Io(error),
        error => ReadError::Damaged(error.to_string()),
    }
}
