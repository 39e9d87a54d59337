//! Committed offsets of views, in a form for which brokers see no lag.
//!
//! Brokers compare a group's offset with the end of the view's own topic, which is empty. So the group can commit that end, and keep its
//! real offset in front of the commit's metadata: `smartswitch-offset=4711@0;…` says that the committed 0 stands for 4711.

const MARK: &str = "smartswitch-offset=";
/// The default of the brokers' `offset.metadata.max.bytes`.
const MAX_METADATA: usize = 4096;

/// Returns the metadata for a commit of `end` that stands for `offset`. `None` if the commit has to stay as it is: it has no offset or no
/// room, or it is a copy of one that a tool has read at the brokers.
pub fn pack(offset: i64, end: i64, metadata: &str) -> Option<String> {
    let packed = format!("{MARK}{offset}@{end};{metadata}");
    (offset >= 0 && packed.len() <= MAX_METADATA && unpack(offset, metadata).is_none()).then_some(packed)
}

/// Returns the real offset and the client's own metadata. `None` for a plain commit, and for one whose offset a tool has changed.
pub fn unpack(committed: i64, metadata: &str) -> Option<(i64, &str)> {
    let (offsets, own) = metadata.strip_prefix(MARK)?.split_once(';')?;
    let (offset, end) = offsets.split_once('@')?;
    (end.parse() == Ok(committed)).then_some((offset.parse().ok()?, own))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_commit_without_an_offset_or_room_stays_plain() {
        assert_eq!([pack(-1, 0, ""), pack(7, 0, &"x".repeat(MAX_METADATA))], [None, None]);
    }

    #[test]
    fn an_offset_that_was_reset_at_the_brokers_counts() {
        assert_eq!(unpack(20, &pack(4711, 0, "").unwrap()), None);
    }

    proptest! {
        #[test]
        fn a_client_gets_back_its_commit(offset in 0..=i64::MAX, metadata in "[a1;=ä]{0,8}") {
            let packed = pack(offset, 0, &metadata).unwrap();
            prop_assert_eq!(unpack(0, &packed), Some((offset, metadata.as_str())));
            prop_assert_eq!((unpack(0, &metadata), pack(0, 0, &packed)), (None, None));
        }
    }
}
