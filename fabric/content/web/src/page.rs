//! Rewrites the links in a page that comes in pieces, and that may be compressed with gzip.

use std::io::{self, Write as _};
use std::mem::take;

use bytes::{Buf as _, Bytes};
use flate2::Compression;
use flate2::write::{GzEncoder, MultiGzDecoder};

use crate::links::Rewriter;

/// The size of the pieces that leave. It limits the memory and the time of one call, however much the input inflates or its links grow.
const MAX_PIECE_BYTES: usize = 64 << 10;

/// The compression with which a page arrives and leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coding {
    /// It is not compressed.
    Plain,
    /// It arrives and leaves with gzip.
    Gzip,
    /// It arrives with gzip, and leaves uncompressed.
    Gunzip,
}

/// A page on its way to a client.
///
/// Call [`push`](Self::push), and then [`next_piece`](Self::next_piece) until it returns `None`. Repeat that for all input, and end with
/// [`finish`](Self::finish).
pub struct Page {
    /// Received bytes that are not inflated yet.
    input: Bytes,
    decoder: Option<MultiGzDecoder<Vec<u8>>>,
    /// Inflated bytes that are not rewritten yet.
    text: Bytes,
    rewriter: Rewriter,
    encoder: Option<GzEncoder<Vec<u8>>>,
}

impl Page {
    /// Begins a page.
    pub fn new(rewriter: Rewriter, coding: Coding) -> Self {
        Self {
            input: Bytes::new(),
            decoder: (coding != Coding::Plain).then(|| MultiGzDecoder::new(Vec::new())),
            text: Bytes::new(),
            rewriter,
            encoder: (coding == Coding::Gzip).then(|| GzEncoder::new(Vec::new(), Compression::fast())),
        }
    }

    /// Takes the next bytes of the origin.
    pub fn push(&mut self, input: Bytes) {
        debug_assert!(self.needs_input());
        self.input = input;
    }

    /// Returns `true` if all bytes that were pushed are processed.
    pub fn needs_input(&self) -> bool {
        self.input.is_empty() && self.text.is_empty()
    }

    /// Returns the next bytes for the client, which may be empty. Returns `None` if the page needs input.
    ///
    /// # Errors
    /// If the compressed data is damaged.
    pub fn next_piece(&mut self) -> io::Result<Option<Vec<u8>>> {
        while self.text.is_empty() {
            if self.input.is_empty() {
                return Ok(None);
            }
            self.text = self.inflate()?;
        }
        let max_len = MAX_PIECE_BYTES.div_ceil(self.rewriter.max_growth());
        let text = self.text.split_to(self.text.len().min(max_len));
        let rewritten = self.rewriter.rewrite(Some(&text));
        let Some(encoder) = &mut self.encoder else { return Ok(Some(rewritten)) };
        encoder.write_all(&rewritten)?;
        Ok(Some(take(encoder.get_mut())))
    }

    /// Returns the last bytes for the client.
    ///
    /// # Errors
    /// If the compressed data is damaged or ends early.
    pub fn finish(mut self) -> io::Result<Vec<u8>> {
        debug_assert!(self.needs_input());
        let text = self.decoder.map(MultiGzDecoder::finish).transpose()?.unwrap_or_default();
        let mut rewritten = self.rewriter.rewrite(Some(&text));
        rewritten.extend(self.rewriter.rewrite(None));
        let Some(mut encoder) = self.encoder else { return Ok(rewritten) };
        encoder.write_all(&rewritten)?;
        encoder.finish()
    }

    /// Consumes some input, and returns its text.
    fn inflate(&mut self) -> io::Result<Bytes> {
        let Some(decoder) = &mut self.decoder else { return Ok(take(&mut self.input)) };
        // One `write` consumes only as much as fills the decoder's buffer of 32 KiB.
        match decoder.write(&self.input)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            consumed => self.input.advance(consumed),
        }
        // Otherwise the last text would stay in that buffer, and `finish` would rewrite it in one piece.
        if self.input.is_empty() {
            decoder.flush()?;
        }
        Ok(take(decoder.get_mut()).into())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read;
    use proptest::prelude::*;

    use super::*;
    use crate::Rules;
    use crate::links::Links;

    /// Returns the pieces that a page becomes at `node`, if it arrives in parts of `size` bytes.
    fn pieces(input: &[u8], size: usize, coding: Coding, node: &str) -> io::Result<Vec<Vec<u8>>> {
        let origin = "http://origin/".parse().unwrap();
        let links = Links { origin: &origin, rules: &Rules::default(), node, front: "/web" };
        let mut page = Page::new(links.rewriter(&origin).unwrap(), coding);
        let mut pieces = Vec::new();
        for part in input.chunks(size) {
            page.push(Bytes::copy_from_slice(part));
            while let Some(piece) = page.next_piece()? {
                pieces.push(piece);
            }
        }
        pieces.push(page.finish()?);
        Ok(pieces)
    }

    #[test]
    fn pieces_stay_small_however_much_a_page_grows() {
        let long_node = format!("http://{}", "n".repeat(2000));
        for (count, node) in [(200_000, "http://node"), (2000, &long_node)] {
            let (page, mut packed) = ("http://origin/a ".repeat(count), Vec::new());
            read::GzEncoder::new(page.as_bytes(), Compression::best()).read_to_end(&mut packed).unwrap();
            for (input, coding) in [(&packed[..], Coding::Gunzip), (page.as_bytes(), Coding::Plain)] {
                let pieces = pieces(input, usize::MAX, coding, node).unwrap();
                assert!(pieces.iter().all(|piece| piece.len() < MAX_PIECE_BYTES + 4 * node.len()));
                assert!(pieces.concat() == format!("{node}/web/a ").repeat(count).as_bytes());
            }
        }
    }

    fn rewrite(packed: &[u8], size: usize, coding: Coding) -> io::Result<String> {
        let sent = &pieces(packed, size, coding, "http://node")?.concat()[..];
        if coding == Coding::Gzip {
            io::read_to_string(read::GzDecoder::new(sent))
        } else {
            io::read_to_string(sent)
        }
    }

    proptest! {
        #[test]
        fn a_compressed_page_is_rewritten_whole_or_not_at_all(count in 0..50usize, size in 1..40usize, cut in 1..18usize) {
            let (page, mut packed) = ("http://origin/a ".repeat(count), Vec::new());
            read::GzEncoder::new(page.as_bytes(), Compression::best()).read_to_end(&mut packed).unwrap();
            for coding in [Coding::Gzip, Coding::Gunzip] {
                prop_assert_eq!(rewrite(&packed, size, coding).unwrap(), "http://node/web/a ".repeat(count));
                prop_assert!(rewrite(&packed[..packed.len() - cut], size, coding).is_err());
            }
        }
    }
}
