//! Reads keys in blocks of 16 bytes. A loop that ends with its key costs a mispredicted branch, which takes longer than some extra blocks.

/// Bytes of a block, which fills one vector register.
const BLOCK: usize = 16;
/// Blocks that are read without a branch between them.
const BLOCKS_PER_STEP: usize = 4;

/// Calls `visit` with the offsets of blocks that cover `len` bytes. The blocks may overlap. `len` must be at least [`BLOCK`].
#[inline(always)]
fn cover(len: usize, mut visit: impl FnMut(usize)) {
    let last = len - BLOCK;
    let mut offset = 0;
    while offset < len {
        for _ in 0..BLOCKS_PER_STEP {
            visit(offset.min(last));
            offset += BLOCK;
        }
    }
}

/// Returns the block at an offset from [`cover`].
#[inline(always)]
fn block(bytes: &[u8], offset: usize) -> [u8; BLOCK] {
    *bytes[offset..].first_chunk().expect("a block lies within its key")
}

/// Returns the first and the last eight bytes, which cover a key of 8 to 16 bytes. `None` if the key is shorter.
#[inline(always)]
fn ends(key: &[u8]) -> Option<[u64; 2]> {
    Some([u64::from_ne_bytes(*key.first_chunk()?), u64::from_ne_bytes(*key.last_chunk()?)])
}

/// Whether two keys are equal. Most are too short to be worth a call of `memcmp`.
#[inline(always)]
pub(crate) fn same(one: &[u8], other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }
    if one.len() > BLOCKS_PER_STEP * BLOCK {
        return one == other;
    }
    if one.len() > BLOCK {
        let mut is_same = true;
        cover(one.len(), |offset| is_same &= block(one, offset) == block(other, offset));
        return is_same;
    }
    match ends(one).zip(ends(other)) {
        Some((one, other)) => one[0] == other[0] && one[1] == other[1],
        None => one.iter().eq(other),
    }
}

/// Whether any byte of a key is at most 0x20.
#[inline(always)]
pub(crate) fn has_space_or_control(key: &[u8]) -> bool {
    if key.len() > BLOCK {
        let mut least = [u8::MAX; BLOCK];
        cover(key.len(), |offset| {
            let block = block(key, offset);
            least = std::array::from_fn(|at| least[at].min(block[at]));
        });
        return least.iter().fold(false, |found, byte| found | (*byte <= b' '));
    }
    // See "Determine if a word has a byte less than n" in Anderson's Bit Twiddling Hacks.
    let low_bytes = |word: u64| word.wrapping_sub(0x2121_2121_2121_2121) & !word & 0x8080_8080_8080_8080;
    match ends(key) {
        Some([first, last]) => low_bytes(first) | low_bytes(last) != 0,
        None => key.iter().any(|byte| *byte <= b' '),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::MAX_KEY_LEN;

    #[test]
    fn each_byte_of_a_key_of_each_length_is_read() {
        for len in 0..=MAX_KEY_LEN {
            let key = Vec::from_iter((b'!'..=u8::MAX).cycle().skip(len).take(len));
            assert!(same(&key, &key) && !has_space_or_control(&key), "length {len}");
            assert!(!same(&key, &[&key[..], b"x"].concat()), "length {len}");
            for at in 0..len {
                let mut changed = key.clone();
                changed[at] = [b' ', b'\n', 0][(len + at) % 3];
                assert!(!same(&key, &changed) && has_space_or_control(&changed), "byte {at} of {len}");
            }
        }
    }
}
