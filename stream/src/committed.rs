//! Committed offsets of views, in a form for which brokers see no lag.
//!
//! Brokers compare a group's offset with the end of the view's own topic, which is empty. So the group can commit that end, and keep its
//! real offset in front of the commit's metadata: `smartswitch-offset=4711;…`.

const MARK: &str = "smartswitch-offset=";
/// The default of the brokers' `offset.metadata.max.bytes`.
const MAX_METADATA: usize = 4096;

/// Returns metadata that has the offset too. `None` if the commit has to stay as it is: it has no offset or no room, or it is a copy of one
/// that a tool has read at the brokers.
pub fn pack(offset: i64, metadata: &str) -> Option<String> {
    let packed = format!("{MARK}{offset};{metadata}");
    (offset >= 0 && packed.len() <= MAX_METADATA && unpack(metadata).is_none()).then_some(packed)
}

/// Returns the real offset and the client's own metadata. `None` for a plain commit.
pub fn unpack(metadata: &str) -> Option<(i64, &str)> {
    let (offset, own) = metadata.strip_prefix(MARK)?.split_once(';')?;
    Some((offset.parse().ok()?, own))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_commit_without_an_offset_or_room_stays_plain() {
        assert_eq!([pack(-1, ""), pack(7, &"x".repeat(MAX_METADATA))], [None, None]);
    }

    proptest! {
        #[test]
        fn a_client_gets_back_its_commit(offset in 0..=i64::MAX, metadata in "[a1;=ä]{0,8}") {
            let packed = pack(offset, &metadata).unwrap();
            prop_assert_eq!(unpack(&packed), Some((offset, metadata.as_str())));
            prop_assert_eq!((unpack(&metadata), pack(0, &packed)), (None, None));
        }
    }
}
