use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;
use crate::batch::tests::keyed;
use crate::batch::{each_record, filter};
use crate::predicate::samples::{damaged, expression, object};

/// What a view with default settings does with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Match,
    NoMatch,
    /// The record does not match, and is counted.
    Missing,
    Stop,
}

/// Returns the outcome for the last value, in a batch that has the others in front of it.
fn outcome(predicate: &Predicate, values: &[&[u8]]) -> Outcome {
    let data = keyed(&Vec::from_iter(values.iter().map(|value| (None, Some(*value)))));
    let last = values.len() as i64 - 1;
    // The search sees the earlier values, but they cannot stop the view.
    let matcher = predicate.matcher();
    let is_kept = filter(&data, &Last { matcher: &matcher, last }).kept > 0;
    let notes = matcher.into_notes();
    match (is_kept, notes.failures.records, notes.stop) {
        (true, 0, None) => Outcome::Match,
        (false, 0, None) => Outcome::NoMatch,
        (false, 1, None) => Outcome::Missing,
        (false, 0, Some(_)) => Outcome::Stop,
        other => panic!("{other:?}"),
    }
}

/// A filter that forgets the results for all records before the offset `last`.
struct Last<'m> {
    matcher: &'m Matcher<'m>,
    last: i64,
}

impl Filter for Last<'_> {
    fn judge<'a>(&'a self, records: &'a [u8]) -> impl FnMut(Record<'a>) -> Verdict + 'a {
        let mut judge = self.matcher.judge(records);
        move |record| {
            self.matcher.notes.take();
            let verdict = judge(record);
            if record.offset == self.last { verdict } else { Verdict::Drop }
        }
    }
}

fn interpreted(predicate: &Predicate, value: &[u8]) -> Outcome {
    match predicate.matcher().evaluate(Record { value: Some(value), ..Record::default() }) {
        Ok(true) => Outcome::Match,
        Ok(false) => Outcome::NoMatch,
        Err(failure) if failure.is_missing_field => Outcome::Missing,
        Err(_) => Outcome::Stop,
    }
}

#[test]
fn only_a_missing_field_is_no_match() {
    for (text, value, expected) in [
        ("value.a == 1", r#"{"b": 1}"#, Outcome::Missing),
        ("!(value.a == 1)", r#"{"b": 1}"#, Outcome::Missing),
        ("value.a.c > 1", r#"{"a": {}}"#, Outcome::Missing),
        ("value['a'] > 1", "{}", Outcome::Missing),
        ("headers['other'] == 'a'", "text", Outcome::Missing),
        ("value.a.exists(item, item.c > 1)", r#"{"a": [{}]}"#, Outcome::Missing),
        ("value.a == 1 || value.b == 2", r#"{"b": 2}"#, Outcome::Match),
        ("value.a == 1 || value.b == 2", r#"{"b": 3}"#, Outcome::Missing),
        ("value.a > 1 && value.b == 2", r#"{"a": "7", "b": 3}"#, Outcome::NoMatch),
        ("value.a > 1 || value.b > 1", r#"{"a": "7"}"#, Outcome::Stop),
        ("value.a > 1 || value.b > 1", r#"{"b": "7"}"#, Outcome::Stop),
        ("!(value.a > 1 && value.b > 1)", r#"{"a": "7"}"#, Outcome::Stop),
        ("value.a.exists(item, item.c > 1)", r#"{"a": [{}, {"c": "7"}, {}]}"#, Outcome::Stop),
        ("value.all(name, value[name].c > 1)", r#"{"a": {}, "b": {"c": "7"}, "c": {}}"#, Outcome::Stop),
        ("value.a > 1 || value.b", r#"{"b": 7}"#, Outcome::Stop),
        ("value.a > 1", r#"{"a": null}"#, Outcome::Stop),
        ("value.a.c > 1", r#"{"a": 7}"#, Outcome::Stop),
        ("value.a > 1", "text", Outcome::Stop),
        ("value.a > 1", "", Outcome::Stop),
        ("value['a'] > 1", "text", Outcome::Stop),
        ("value.a > 1", "[1]", Outcome::Stop),
        ("has(value.a) && value.a > 1", "\0\0\0\0\x01\x0e", Outcome::Stop),
    ] {
        let predicate = Predicate::compile(text).unwrap();
        assert_eq!(outcome(&predicate, &[value.as_bytes()]), expected, "{text} for {value}");
    }
}

#[test]
fn an_unreadable_value_stops_a_view_although_it_lacks_the_text() {
    let miss = br#"{"a": 1, "b": "x"}"#;
    let avro = [b"\0\0\0\0\x01\x24", &miss[..]].concat();
    let compressed = snap::raw::Encoder::new().compress_vec(miss).unwrap();
    for text in ["value.a > 5", "value.b == 'hit'", "value.b.startsWith('hit') && value.a == 7"] {
        let predicate = Predicate::compile(text).unwrap();
        for value in [&avro[..], &compressed, &miss[..miss.len() - 1], b"\xff\xfe"] {
            assert_eq!(
                outcome(&predicate, &[miss, value]),
                Outcome::Stop,
                "{text}: {}",
                value.escape_ascii()
            );
        }
    }
}

#[test]
fn a_usual_value_is_ruled_out_without_a_test() {
    let miss = br#"{"a": 1, "b": "x"}"#;
    let framed = [b"\0\0\0\0\x01", &miss[..], b"\n"].concat();
    let data = keyed(&[(None, Some(miss)), (None, Some(&framed))]);
    for text in ["value.a > 5", "value.b.startsWith('hit')"] {
        let predicate = Predicate::compile(text).unwrap();
        let matcher = predicate.matcher();
        assert_eq!((filter(&data, &matcher).kept, matcher.tested.get()), (0, 0));
    }
}

#[test]
fn a_row_that_stops_matching_becomes_a_bare_tombstone() {
    let hit = Some(&br#"{"a": 7}"#[..]);
    let miss = Some(&br#"{"a": 1}"#[..]);
    let data = keyed(&[
        (Some("eu-1"), hit),
        (Some("eu-1"), miss),
        (Some("eu-2"), hit),
        (Some("us-1"), miss),
        (None, miss),
        (None, None),
        (Some("eu-2"), Some(b"{}")),
        (Some("eu-3"), None),
        (Some("eu-4"), Some(b"text")),
        (Some("eu-4"), miss),
    ]);
    for (text, on_error, kept, tombstones) in [
        ("value.a > 5", OnError::StopUnlessMissing, &[0, 2][..], &[1, 3, 6, 7][..]),
        ("value.a > 5 && key != 'us-1'", OnError::StopUnlessMissing, &[0, 2], &[1, 6, 7]),
        ("value.a > 5", OnError::Drop, &[0, 2], &[1, 3, 6, 7, 8, 9]),
        ("value.a > 5", OnError::Pass, &[0, 2, 6, 8], &[1, 3, 7, 9]),
        ("key == 'eu-3'", OnError::Drop, &[7], &[]),
        ("value.a > 5 && partition == 1", OnError::Drop, &[], &[]),
    ] {
        let predicate = Predicate::compile(text).unwrap();
        let filtered = filter(&data, &predicate.matcher().on_error(on_error, 0).with_tombstones(true));
        let mut expected = Vec::new();
        each_record(&data, |record| {
            if kept.contains(&record.offset) {
                expected.push(format!("{record:?}"));
            } else if tombstones.contains(&record.offset) {
                expected.push(format!("{:?}", Record { value: None, headers: &[0], ..record }));
            }
        });
        let mut shown = Vec::new();
        each_record(&filtered.batches, |record| shown.push(format!("{record:?}")));
        assert_eq!((filtered.kept, shown), (expected.len(), expected), "{text} with {on_error:?}");
    }
}

/// Conditions that the search knows, each with a pattern for the values that it rules out, and one for those that it must leave.
const CONDITIONS: [(&str, &str, &str); 4] = [
    ("value.a.startsWith('ab')", r#""a"\s*:\s*""#, "ab"),
    ("value.a.b == '0.5'", r#""b"\s*:\s*""#, r"0\.5"),
    ("value.b == 5", r#""b"\s*:"#, r#""b"\s*:\s*(0*5|[^\s\d-]|-\D|-?\d+[-+.eE])"#),
    ("value.a.c == 4", r#""c"\s*:"#, r#""c"\s*:\s*(0*4|[^\s\d-]|-\D|-?\d+[-+.eE])"#),
];

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 500, ..ProptestConfig::default() })]

    #[test]
    fn an_outcome_depends_only_on_its_record(
        text in expression(&[]),
        values in prop::collection::vec(damaged(object()), 10),
    ) {
        let predicate = Predicate::compile(&text).unwrap();
        let values = Vec::from_iter(values.iter().map(Vec::as_slice));
        for (index, value) in values.iter().enumerate() {
            let alone = outcome(&predicate, &[value]);
            prop_assert_eq!(outcome(&predicate, &values[..=index]), alone);
            prop_assert_eq!(alone == Outcome::Match, interpreted(&predicate, value) == Outcome::Match);
        }
    }

    #[test]
    fn the_search_hides_a_failure_only_by_the_rule_of_the_manual(
        (text, needed, forbidden) in select(&CONDITIONS[..]),
        values in prop::collection::vec(damaged(object()), 20),
    ) {
        let predicate = Predicate::compile(text).unwrap();
        let [needed, forbidden] = [needed, forbidden].map(|pattern| regex_lite::Regex::new(pattern).unwrap());
        let values = Vec::from_iter(values.iter().map(Vec::as_slice));
        for (index, value) in values.iter().enumerate() {
            let shown = outcome(&predicate, &values[..=index]);
            prop_assert_eq!(shown, outcome(&predicate, &[value]));
            if shown != interpreted(&predicate, value) {
                let json = String::from_utf8_lossy(value);
                prop_assert_eq!(shown, Outcome::NoMatch);
                prop_assert!(interpreted(&predicate, value) != Outcome::Match);
                prop_assert!(json.trim().starts_with('{') && json.trim().ends_with('}'), "{}", json);
                prop_assert!(needed.is_match(&json) && !forbidden.is_match(&json) && !json.contains('\\'), "{}", json);
            }
        }
    }
}
