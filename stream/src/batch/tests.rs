use std::cell::RefCell;

use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::records::{
    Compression, Record as Made, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use proptest::prelude::*;

use super::*;
use crate::compression::tests::zstd_zeros;

fn made(offset: i64, sequence: i32, value: &str, control: bool) -> Made {
    Made {
        transactional: control,
        control,
        delete_horizon: false,
        partition_leader_epoch: 3,
        producer_id: 7,
        producer_epoch: 1,
        timestamp_type: TimestampType::Creation,
        offset,
        sequence,
        timestamp: 1000 + i64::from(sequence),
        key: Some(Bytes::from_static(b"k")),
        value: Some(Bytes::copy_from_slice(value.as_bytes())),
        headers: IndexMap::new(),
    }
}

fn encode(records: &[Made]) -> Bytes {
    let mut out = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    RecordBatchEncoder::encode(&mut out, records, &options).unwrap();
    out.freeze()
}

/// A batch from the offset 0 on with these keys and values. Each record has a header.
pub(crate) fn keyed(records: &[(Option<&str>, Option<&[u8]>)]) -> Bytes {
    let record = |(index, (key, value)): (usize, &(Option<&str>, Option<&[u8]>))| Made {
        key: key.map(|key| key.to_owned().into()),
        value: value.map(Bytes::copy_from_slice),
        headers: [("type".into(), Some("order".into()))].into(),
        ..made(index as i64, index as i32, "", false)
    };
    encode(&Vec::from_iter(records.iter().enumerate().map(record)))
}

/// Like [`super::transform`], but without tombstones and notes.
fn transform<E>(
    data: &Bytes,
    allowance: Allowance,
    operator: impl FnMut(&[Record<'_>]) -> Result<Vec<Change>, E>,
) -> Result<Filtered, E> {
    super::transform(data, allowance, false, operator, |_| {})
}

/// A batch with values, as another implementation encodes it.
pub(crate) fn batch(base: i64, values: &[&str]) -> Bytes {
    let records = values.iter().enumerate();
    encode(
        &records
            .map(|(index, value)| made(base + index as i64, index as i32, value, false))
            .collect::<Vec<_>>(),
    )
}

/// The mark at the end of a transaction of the same producer.
pub(crate) fn mark(offset: i64) -> Bytes {
    encode(&[made(offset, 0, "", true)])
}

/// A record of a transaction, or a marker that commits or aborts it.
pub(crate) fn transactional(offset: i64, producer_id: i64, commits: Option<bool>) -> Bytes {
    let key = commits.map(|commits| vec![0, 0, 0, commits.into()].into());
    encode(&[Made { transactional: true, producer_id, key, ..made(offset, 0, "", commits.is_some()) }])
}

fn values(mut data: Bytes) -> Vec<(i64, String)> {
    let sets = RecordBatchDecoder::decode_all(&mut data).unwrap();
    let records = sets.into_iter().flat_map(|set| set.records);
    records
        .map(|record| (record.offset, String::from_utf8(record.value.unwrap().to_vec()).unwrap()))
        .collect()
}

#[test]
fn matching_records_keep_their_offsets() {
    let data = [batch(10, &["a", "b", "ab"]), batch(13, &["c"])].concat();
    let seen = RefCell::new(Vec::new());
    let filtered = filter(&Bytes::copy_from_slice(&data), &|record: Record<'_>| {
        seen.borrow_mut().push(record.offset);
        record.value.is_some_and(|value| value.contains(&b'b'))
    });
    assert_eq!((filtered.kept, seen.take()), (2, vec![10, 11, 12, 13]));
    assert_eq!(batches(&filtered.batches).last().unwrap().next_offset(), 14);
    assert_eq!(values(filtered.batches), [(11, "b".to_owned()), (12, "ab".to_owned())]);
}

#[test]
fn batches_without_a_match_become_one() {
    let data =
        [batch(0, &["a"]), batch(1, &["a", "a"]), mark(3), batch(4, &["a"]), batch(5, &["b"])].concat();
    let filtered = filter(&Bytes::copy_from_slice(&data), &|record: Record<'_>| record.value == Some(b"b"));
    let ranges =
        batches(&filtered.batches).map(|batch| (batch.base_offset(), batch.next_offset(), batch.records()));
    assert_eq!(ranges.collect::<Vec<_>>(), [(0, 3, 0), (3, 4, 0), (4, 5, 0), (5, 6, 1)]);
}

#[test]
fn batches_that_match_as_a_whole_are_not_copied() {
    let data = Bytes::from([batch(0, &["a", "b"]), mark(2), batch(3, &["c"])].concat());
    let filtered = filter(&data, &|_: Record<'_>| true);
    assert_eq!((filtered.kept, filtered.batches.as_ptr_range()), (3, data.as_ptr_range()));
}

#[test]
fn an_operator_changes_values() {
    let long = "long ".repeat(100);
    let data = [batch(10, &["a", "b", "c"]), batch(13, &["d"])].concat();
    let transformed = transform(&Bytes::copy_from_slice(&data), Allowance::FULL, |records| {
        let changes =
            [(1, None), (2, Some(long.clone().into_bytes()))].map(|(index, value)| Change { index, value });
        Ok::<_, ()>(changes.into_iter().filter(|change| change.index < records.len()).collect())
    });
    let transformed = transformed.unwrap();
    assert_eq!((transformed.kept, batches(&transformed.batches).last().unwrap().next_offset()), (2, 14));
    assert_eq!(values(transformed.batches), [(11, "b".to_owned()), (12, long.clone())]);
    assert_eq!(
        transform(&Bytes::copy_from_slice(&data), Allowance::FULL, |_| Err::<Vec<Change>, _>("broken"))
            .unwrap_err(),
        "broken"
    );
}

#[test]
fn records_that_an_operator_leaves_out_can_become_tombstones() {
    let mut data = keyed(&[(Some("a"), Some(b"1")), (Some("b"), Some(b"2")), (None, Some(b"3"))]);
    let second = |_: &[Record<'_>]| Ok::<_, !>(vec![Change { index: 1, value: None }]);
    let Ok(mut filtered) = super::transform(&data, Allowance::FULL, true, second, |_| {});
    let source = RecordBatchDecoder::decode(&mut data).unwrap().records;
    let tombstone = Made { value: None, headers: IndexMap::new(), ..source[0].clone() };
    let shown = RecordBatchDecoder::decode(&mut filtered.batches).unwrap().records;
    assert_eq!(shown, [tombstone, source[1].clone()]);
}

#[test]
fn a_view_ends_with_the_leader_epoch_of_the_offset_before_its_end() {
    let epoch_at = |offset: i64| offset as i32 / 4;
    let record =
        |offset| Made { partition_leader_epoch: epoch_at(offset), ..made(offset, offset as i32, "a", false) };
    let data = [0, 2, 4, 6, 8, 10].map(|first| encode(&[record(first), record(first + 1)])).concat().into();
    for end in 1..=12 {
        for matching in -1..end {
            let filtered = filter(&data, &|record: Record<'_>| record.offset == matching).batches;
            let joined = join(&[before(&filtered, end)]);
            for shown in [with_control_gap(joined.clone(), matching + 1), joined] {
                assert_eq!(batches(&shown).last().map(Batch::next_offset), Some(end));
                for batch in batches(&shown) {
                    assert_eq!(
                        i32::from_be_bytes(batch.field(12)),
                        epoch_at(batch.next_offset() - 1),
                        "{end}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_damaged_batch_shows_nothing() {
    let mut data = [batch(0, &["a"]), batch(1, &["a"])].concat();
    *data.last_mut().unwrap() ^= 1;
    let filtered = filter(&Bytes::copy_from_slice(&data), &|_: Record<'_>| true);
    assert_eq!((filtered.kept, filtered.unreadable), (1, 1));
    assert_eq!(batches(&filtered.batches).last().unwrap().next_offset(), 2);
}

#[test]
fn a_batch_that_is_cut_off_is_left_out() {
    let whole = batch(0, &["a"]);
    let cut = [&whole[..], &whole[..30]].concat();
    assert_eq!(batches(&cut).count(), 1);
}

#[test]
fn an_answer_has_an_empty_batch_only_at_its_end() {
    let joined = join(&[
        gap_before((2, -1)),
        gap_before((4, -1)),
        batch(4, &["a"]),
        mark(5),
        gap_before((8, -1)),
        gap_before((9, -1)),
    ]);
    assert_eq!(batches(&joined).map(Batch::next_offset).collect::<Vec<_>>(), [5, 6, 9]);
}

#[test]
fn a_response_without_new_records_becomes_a_control_batch() {
    let first_only = filter(&batch(4, &["a"; 3]), &|record: Record<'_>| record.offset == 4).batches;
    for (data, from) in [(gap_before((7, -1)), 2), (first_only.clone(), 5)] {
        let gap = with_control_gap(data, from);
        assert!(batches(&gap).map(|batch| (batch.is_control(), batch.next_offset())).eq([(true, 7)]));
    }
    for data in [first_only, mark(5), Bytes::new()] {
        assert_eq!(with_control_gap(data.clone(), 4), data);
    }
}

#[test]
fn batches_end_before_an_offset() {
    let data = [batch(0, &["a"; 3]), batch(3, &["a"; 3]), mark(6)].concat().into();
    for end in 1..=6 {
        let cut = before(&filter(&data, &|record: Record<'_>| record.offset < end).batches, end);
        let mut offsets = Vec::new();
        each_record(&cut, |record| offsets.push(record.offset));
        assert_eq!(offsets, Vec::from_iter(0..end));
        assert_eq!(batches(&cut).last().map(Batch::next_offset), Some(end));
    }
}

/// A message of format 0 or 1 with a right checksum. `rest` begins with the format.
fn signed(offset: i64, rest: &[u8]) -> Vec<u8> {
    let mut crc = flate2::Crc::new();
    crc.update(rest);
    [&offset.to_be_bytes()[..], &(rest.len() as u32 + 4).to_be_bytes(), &crc.sum().to_be_bytes(), rest]
        .concat()
}

fn message(format: u8, codec: u8, offset: i64, value: &[u8]) -> Vec<u8> {
    let timestamp = &1000_i64.to_be_bytes()[..8 * usize::from(format)];
    signed(
        offset,
        &[&[format, codec], timestamp, &[0xff; 4], &(value.len() as u32).to_be_bytes(), value].concat(),
    )
}

#[test]
fn messages_of_older_formats_are_found_and_filtered() {
    for (format, first) in [(0, 11), (1, 0)] {
        let inner = [message(format, 0, first, b"b"), message(format, 0, first + 2, b"a")].concat();
        let compressed = snap::raw::Encoder::new().compress_vec(&inner).unwrap();
        let data =
            [message(format, 0, 10, b"b"), message(format, 2, 13, &compressed), batch(14, &["b"]).into()]
                .concat();
        assert_eq!(batches(&data).map(Batch::next_offset).collect::<Vec<_>>(), [11, 14, 15]);
        let filtered =
            filter(&Bytes::copy_from_slice(&data), &|record: Record<'_>| record.value == Some(b"b"));
        assert_eq!(values(filtered.batches), [10, 11, 14].map(|offset| (offset, "b".to_owned())));
    }
}

#[test]
fn a_message_that_is_cut_off_inside_gives_no_record_a_wrong_offset() {
    let inner = [message(1, 0, 0, b"a"), message(1, 0, 1, b"b")].concat();
    let compressed = snap::raw::Encoder::new().compress_vec(&inner[..inner.len() - 1]).unwrap();
    let filtered = filter(&message(1, 2, 11, &compressed).into(), &|_: Record<'_>| true);
    assert_eq!((filtered.kept, filtered.unreadable), (0, 1));
}

#[test]
fn filtering_ends_when_the_result_is_long() {
    let data = [0, 1, 2].map(|offset| batch(offset, &["a"]));
    let grow = |_: &[Record<'_>]| Ok::<_, !>(vec![Change { index: 0, value: Some(vec![0; 9 << 20]) }]);
    let Ok(filtered) = transform(&data.concat().into(), Allowance::FULL, grow);
    assert_eq!((filtered.kept, filtered.consumed), (2, data[..2].concat().len()));
}

#[test]
fn a_batch_beyond_the_limit_is_left_out_only_with_the_full_allowance() {
    let mut large = BytesMut::new();
    Plain { attributes: 4, ..Plain::at(1) }.write(1, &zstd_zeros(2049), &mut large);
    let first = batch(0, &["a"]);
    let data = Bytes::from([first.clone(), large.freeze(), batch(2, &["a"])].concat());
    let outcome = |allowance| {
        let keep = |_: &[Record<'_>]| Ok::<_, !>(vec![Change { index: 0, value: None }]);
        let Ok(filtered) = transform(&data, allowance, keep);
        (filtered.kept, filtered.unreadable, filtered.consumed, filtered.excess)
    };
    assert_eq!(outcome(Allowance(16 << 20)), (1, 0, first.len(), Some(Excess::Memory)));
    assert_eq!(outcome(Allowance::FULL), (2, 1, data.len(), None));
}

#[test]
fn lz4_of_format_0_is_read_despite_its_checksum() {
    let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
    std::io::Write::write_all(&mut encoder, &message(0, 0, 5, b"a")).unwrap();
    let mut frame = encoder.finish().unwrap();
    frame[6] ^= 1;
    assert_eq!(
        values(filter(&message(0, 3, 5, &frame).into(), &|_: Record<'_>| true).batches),
        [(5, "a".to_owned())]
    );
}

proptest! {
    #[test]
    fn exactly_the_matches_stay(matches in any::<[bool; 12]>()) {
        let data = [0, 3, 6, 9].map(|base| batch(base, &["a"; 3])).concat().into();
        let filtered = filter(&data, &|record: Record<'_>| matches[record.offset as usize]);
        let wanted: Vec<_> = (0..12).filter(|offset| matches[*offset as usize]).map(|offset| (offset, "a".to_owned())).collect();
        prop_assert_eq!((filtered.kept, values(filtered.batches)), (wanted.len(), wanted));
    }

    #[test]
    fn any_message_keeps_its_place(offset: i64, format in 0..2_u8, rest in prop::collection::vec(prop_oneof![9 => Just(0), 1 => any::<u8>()], 9..40)) {
        let filtered = filter(&signed(offset, &[&[format], &rest[..]].concat()).into(), &|_: Record<'_>| true);
        prop_assert_eq!(batches(&filtered.batches).map(Batch::next_offset).last(), Some(offset.saturating_add(1)));
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(head in prop::collection::vec(any::<u8>(), 0..80), len in 49..200_i32, codec in 0..8_i16) {
        let mut data = head;
        data.resize(12 + len as usize, 1);
        data[8..12].copy_from_slice(&len.to_be_bytes());
        data[FORMAT] = 2;
        data[21..23].copy_from_slice(&codec.to_be_bytes());
        // With a right checksum, the records are read, too.
        sign(&mut data);
        let filtered = filter(&Bytes::copy_from_slice(&data), &|_: Record<'_>| true);
        prop_assert!(!filtered.batches.is_empty());
    }
}
