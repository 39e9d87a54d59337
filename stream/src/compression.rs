//! The codecs of record batches.

use std::io::Read;

/// Bytes that a batch may have when it is decompressed. Brokers take batches of 1 MiB unless they are told otherwise.
const MAX_LEN: u64 = 256 << 20;
/// The beginning of snappy data from Java, which is cut into blocks.
const JAVA_SNAPPY: &[u8] = b"\x82SNAPPY\0";

/// Decompresses records. `None` if the codec is unknown, or the data is damaged or too long.
pub(crate) fn decompress(codec: i16, data: &[u8]) -> Option<Vec<u8>> {
    match codec {
        1 => read(flate2::read::MultiGzDecoder::new(data)),
        2 => snappy(data),
        3 => read(lz4_flex::frame::FrameDecoder::new(data)),
        4 => read(ruzstd::decoding::StreamingDecoder::new(data).ok()?),
        _ => None,
    }
}

fn read(from: impl Read) -> Option<Vec<u8>> {
    let mut records = Vec::new();
    from.take(MAX_LEN + 1).read_to_end(&mut records).ok()?;
    (records.len() as u64 <= MAX_LEN).then_some(records)
}

fn snappy(data: &[u8]) -> Option<Vec<u8>> {
    let block = |data: &[u8], max_len: u64| {
        let len = snap::raw::decompress_len(data).ok()? as u64;
        (len <= max_len).then(|| snap::raw::Decoder::new().decompress_vec(data).ok())?
    };
    if !data.starts_with(JAVA_SNAPPY) {
        return block(data, MAX_LEN);
    }
    // After the magic follow two versions. Each block has its length in front.
    let (mut rest, mut records) = (data.get(16..)?, Vec::new());
    while let Some((len, blocks)) = rest.split_first_chunk() {
        let (next, further) = blocks.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        records.extend(block(next, MAX_LEN - records.len() as u64)?);
        rest = further;
    }
    Some(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_beyond_the_limit_are_refused_and_not_cut_off() {
        let zeros = |len| read(std::io::repeat(0).take(len)).map(|records| records.len() as u64);
        assert_eq!([MAX_LEN, MAX_LEN + 1].map(zeros), [Some(MAX_LEN), None]);
    }
}
