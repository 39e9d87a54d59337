//! Rewrites the links in a page that comes in pieces, and that may be compressed with gzip.

use std::io::{self, Write as _};
use std::mem::take;

use flate2::Compression;
use flate2::write::{GzEncoder, MultiGzDecoder};

use crate::links::Rewriter;

/// The most compressed bytes that one call should get. They inflate to 8 MiB at most.
pub const MAX_PIECE: usize = 8 << 10;

type Gzip = (MultiGzDecoder<Vec<u8>>, GzEncoder<Vec<u8>>);

/// A page on its way to a client.
pub struct Page {
    rewriter: Rewriter,
    gzip: Option<Gzip>,
}

impl Page {
    /// Begins a page. A compressed page leaves compressed.
    pub fn new(rewriter: Rewriter, is_gzip: bool) -> Self {
        let codec = || (MultiGzDecoder::new(Vec::new()), GzEncoder::new(Vec::new(), Compression::fast()));
        Self { rewriter, gzip: is_gzip.then(codec) }
    }

    /// Takes the next piece, or `None` at the end of the page. Returns the bytes that are ready.
    ///
    /// # Errors
    /// If the compressed data is damaged or ends early.
    pub fn rewrite(&mut self, piece: Option<&[u8]>) -> io::Result<Vec<u8>> {
        let Some((decoder, encoder)) = &mut self.gzip else { return Ok(self.rewriter.rewrite(piece)) };
        match piece {
            Some(piece) => decoder.write_all(piece)?,
            None => decoder.try_finish()?,
        }
        encoder.write_all(&self.rewriter.rewrite(Some(&take(decoder.get_mut()))))?;
        if piece.is_none() {
            encoder.write_all(&self.rewriter.rewrite(None))?;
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

    fn rewrite(packed: &[u8], size: usize) -> io::Result<String> {
        let origin = "http://origin/".parse().unwrap();
        let links = Links { origin: &origin, rules: &Rules::default(), node: "http://node", front: "/web" };
        let mut page = Page::new(links.rewriter(&origin).unwrap(), true);
        let pieces: io::Result<Vec<_>> =
            packed.chunks(size).map(Some).chain([None]).map(|piece| page.rewrite(piece)).collect();
        io::read_to_string(read::GzDecoder::new(&pieces?.concat()[..]))
    }

    proptest! {
        #[test]
        fn a_compressed_page_is_rewritten_whole_or_not_at_all(count in 0..50usize, size in 1..40usize, cut in 1..18usize) {
            let (page, mut packed) = ("http://origin/a ".repeat(count), Vec::new());
            read::GzEncoder::new(page.as_bytes(), Compression::best()).read_to_end(&mut packed).unwrap();
            prop_assert_eq!(rewrite(&packed, size).unwrap(), "http://node/web/a ".repeat(count));
            prop_assert!(rewrite(&packed[..packed.len() - cut], size).is_err());
        }
    }
}
