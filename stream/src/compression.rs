//! The codecs of record batches.

use std::io::Read;

use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// The beginning of snappy data from Java, which is cut into blocks.
const JAVA_SNAPPY: &[u8] = b"\x82SNAPPY\0";

/// The reason why the records of a batch cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
    /// The data is damaged, or its codec is unknown.
    Damaged,
    TooLarge,
}

/// Decompresses records of at most `max_bytes`.
pub(crate) fn decompress(codec: i16, data: &[u8], max_bytes: usize) -> Result<Vec<u8>, Unreadable> {
    let records = match codec {
        1 => read(flate2::read::MultiGzDecoder::new(data), max_bytes),
        2 => snappy(data, max_bytes),
        3 => read(lz4_flex::frame::FrameDecoder::new(data), max_bytes),
        4 => zstd(data, max_bytes),
        _ => Err(Unreadable::Damaged),
    }?;
    if records.len() > max_bytes { Err(Unreadable::TooLarge) } else { Ok(records) }
}

/// Reads at most one byte more than `max_bytes`.
fn read(from: impl Read, max_bytes: usize) -> Result<Vec<u8>, Unreadable> {
    let mut records = Vec::new();
    from.take(max_bytes as u64 + 1).read_to_end(&mut records).or(Err(Unreadable::Damaged))?;
    Ok(records)
}

/// A streaming decoder would fill its window of up to 128 MiB before it returns the first byte.
fn zstd(mut data: &[u8], max_bytes: usize) -> Result<Vec<u8>, Unreadable> {
    let mut decoder = FrameDecoder::new();
    decoder.init(&mut data).or(Err(Unreadable::Damaged))?;
    match decoder.decode_blocks(&mut data, BlockDecodingStrategy::UptoBytes(max_bytes + 1)) {
        Ok(true) => Ok(decoder.collect().unwrap_or_default()),
        Ok(false) => Err(Unreadable::TooLarge),
        Err(_) => Err(Unreadable::Damaged),
    }
}

fn snappy(data: &[u8], max_bytes: usize) -> Result<Vec<u8>, Unreadable> {
    let block = |data: &[u8], max_bytes: usize| {
        if snap::raw::decompress_len(data).or(Err(Unreadable::Damaged))? > max_bytes {
            return Err(Unreadable::TooLarge);
        }
        snap::raw::Decoder::new().decompress_vec(data).or(Err(Unreadable::Damaged))
    };
    if !data.starts_with(JAVA_SNAPPY) {
        return block(data, max_bytes);
    }
    // After the magic follow two versions. Each block has its length in front.
    let (mut rest, mut records) = (data.get(16..).ok_or(Unreadable::Damaged)?, Vec::new());
    while let Some((len, blocks)) = rest.split_first_chunk() {
        let (next, further) =
            blocks.split_at_checked(u32::from_be_bytes(*len) as usize).ok_or(Unreadable::Damaged)?;
        records.extend(block(next, max_bytes - records.len())?);
        rest = further;
    }
    Ok(records)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::Write as _;

    use super::*;

    /// Returns a frame of zstd with a window of 128 MiB, and so many blocks of 128 KiB of zeros.
    pub(crate) fn zstd_zeros(blocks: usize) -> Vec<u8> {
        let head = [0x28, 0xb5, 0x2f, 0xfd, 0, 17 << 3];
        [&head[..], &[2, 0, 0x10, 0].repeat(blocks - 1), &[3, 0, 0x10, 0]].concat()
    }

    #[test]
    fn records_beyond_the_limit_are_refused_and_not_cut_off() {
        let zeros = vec![0; 256 << 10];
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&zeros).unwrap();
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        lz4.write_all(&zeros).unwrap();
        let snappy = snap::raw::Encoder::new().compress_vec(&zeros).unwrap();
        for (codec, data) in (1..).zip([gzip.finish().unwrap(), snappy, lz4.finish().unwrap(), zstd_zeros(2)])
        {
            let len = |max_bytes| decompress(codec, &data, max_bytes).map(|records| records.len());
            assert_eq!(len(zeros.len()), Ok(zeros.len()), "{codec}");
            assert_eq!(len(zeros.len() - 1), Err(Unreadable::TooLarge), "{codec}");
        }
    }

    #[test]
    fn a_large_window_takes_no_memory_beyond_the_limit() {
        let data = zstd_zeros(2000);
        let memory = allocation_counter::measure(|| {
            assert_eq!(decompress(4, &data, 1 << 20), Err(Unreadable::TooLarge));
        });
        assert!(memory.bytes_max < 8 << 20, "{memory:?}");
    }
}
