//! Rewrites the links in a page that comes in pieces, and that may be compressed with gzip.

use std::io::{self, Write as _};
use std::mem::take;

use flate2::Compression;
use flate2::write::{GzEncoder, MultiGzDecoder};

use crate::links::Rewriter;

/// Maximum number of compressed bytes for one call. They inflate to 8 MiB at most.
const MAX_COMPRESSED_PIECE: usize = 8 << 10;
/// Maximum number of uncompressed bytes for one call.
const MAX_PLAIN_PIECE: usize = 64 << 10;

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
pub struct Page {
    decoder: Option<MultiGzDecoder<Vec<u8>>>,
    rewriter: Rewriter,
    encoder: Option<GzEncoder<Vec<u8>>>,
}

impl Page {
    /// Begins a page.
    pub fn new(rewriter: Rewriter, coding: Coding) -> Self {
        Self {
            decoder: (coding != Coding::Plain).then(|| MultiGzDecoder::new(Vec::new())),
            rewriter,
            encoder: (coding == Coding::Gzip).then(|| GzEncoder::new(Vec::new(), Compression::fast())),
        }
    }

    /// Returns the maximum length of a piece. It bounds the memory and the time of one call.
    pub fn max_piece_len(&self) -> usize {
        if self.decoder.is_some() { MAX_COMPRESSED_PIECE } else { MAX_PLAIN_PIECE }
    }

    /// Takes the next piece, or `None` at the end of the page. Returns the bytes that are ready.
    ///
    /// # Errors
    /// If the compressed data is damaged or ends early.
    pub fn rewrite(&mut self, piece: Option<&[u8]>) -> io::Result<Vec<u8>> {
        let Some(decoder) = &mut self.decoder else { return Ok(self.rewriter.rewrite(piece)) };
        match piece {
            Some(piece) => decoder.write_all(piece)?,
            None => decoder.try_finish()?,
        }
        let mut text = self.rewriter.rewrite(Some(&take(decoder.get_mut())));
        if piece.is_none() {
            text.extend(self.rewriter.rewrite(None));
        }
        let Some(encoder) = &mut self.encoder else { return Ok(text) };
        encoder.write_all(&text)?;
        if piece.is_none() {
            encoder.try_finish()?;
        }
        Ok(take(encoder.get_mut()))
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

    fn rewrite(packed: &[u8], size: usize, coding: Coding) -> io::Result<String> {
        let origin = "http://origin/".parse().unwrap();
        let links = Links { origin: &origin, rules: &Rules::default(), node: "http://node", front: "/web" };
        let mut page = Page::new(links.rewriter(&origin).unwrap(), coding);
        let pieces: io::Result<Vec<_>> =
            packed.chunks(size).map(Some).chain([None]).map(|piece| page.rewrite(piece)).collect();
        let sent = &pieces?.concat()[..];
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
