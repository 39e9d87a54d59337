//! Predicates on records, and [on datagrams](DatagramPredicate), in the [Common Expression Language](https://cel.dev).
//!
//! `value` is the record's value: by its [schema](crate::schema), as JSON, or else as text. The other variables are `key`, `headers`,
//! `timestamp`, `partition` and `offset`.
//!
//! Most records do not match, so they are dropped early: if `where` demands a text, such as `/checkout` in
//! `value.path.startsWith("/checkout")`, a value without it is not parsed. The same goes for numbers, as in `value.status >= 500`.
//! Of JSON, only the fields that `where` names are read.

mod compiled;
mod datagram;
mod failures;
pub(crate) mod fields;
mod functions;
mod limits;
mod matcher;
mod names;
mod needed;
mod payload;
#[cfg(test)]
pub(crate) mod samples;

use std::collections::BTreeMap;

use cel::{Context, Program};

use self::compiled::Compiled;
pub use self::datagram::{Datagram, DatagramPredicate};
pub use self::failures::{Failure, Notes, OnError, Stop};
use self::fields::Field;
pub use self::matcher::Matcher;
use self::matcher::{VARIABLES, Variable};
use self::names::Names;
pub(crate) use self::names::Usage;
use self::needed::Needed;

/// A compiled predicate.
pub struct Predicate {
    program: Program,
    compiled: Compiled<Variable>,
    /// The functions.
    context: Context<'static, 'static>,
    needed: Needed,
    /// The fields of `value` that are read; `None` for all.
    fields: Option<Vec<Field>>,
    /// The other variables that are read.
    variables: BTreeMap<&'static str, Variable>,
    usage: Usage,
}

/// The text is no predicate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoPredicate {
    /// The text is no expression.
    #[error("{0}")]
    Syntax(String),
    /// The expression could take too much memory or time.
    #[error("{0}")]
    TooLarge(String),
    /// The expression names a variable that does not exist.
    #[error("`{name}` is not known; there are {known}")]
    Variable {
        /// The name in the expression.
        name: String,
        /// The list of the variables that exist.
        known: String,
    },
    /// The expression has a call that fails for every record.
    #[error("{0}")]
    Call(String),
    /// The expression is valid, but a filter of datagrams cannot use it.
    #[error("{0}")]
    Unsuitable(String),
}

impl Predicate {
    /// Compiles a predicate, such as `value.status >= 500`.
    ///
    /// # Errors
    /// If it cannot be compiled. The message says where.
    pub fn compile(text: &str) -> Result<Self, NoPredicate> {
        let program = limits::parse(text)?;
        let expression = program.expression();
        limits::check(expression)?;
        let names = Names::of(expression);
        let variables = names.variables(&VARIABLES)?;
        let Names { fields, usage, calls, .. } = names;
        let mut context = limits::context();
        functions::complete(&mut context, &calls).map_err(NoPredicate::Call)?;
        let field = |name| Field { variable: format!("value.{name}"), name };
        let fields = fields.map(|names| names.into_iter().map(field).collect());
        let compiled = Compiled::new(expression, &VARIABLES);
        Ok(Self { needed: Needed::by(expression), compiled, context, fields, variables, usage, program })
    }

    /// Returns a matcher for partition 0, without schemas.
    pub fn matcher(&self) -> Matcher<'_> {
        Matcher::new(self)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::samples::{damaged, expression, object};
    use super::*;
    use crate::allowance::{Allowance, Excess};
    use crate::batch::tests::{batch, keyed};
    use crate::batch::{Filter as _, Record, each_record, filter};

    fn matches(predicate: &str, value: &str) -> bool {
        let headers = b"\x04\x08type\x0aorder\x08none\x01";
        let record = Record {
            offset: 7,
            timestamp: 86_400_000,
            headers,
            key: Some(b"user"),
            value: Some(value.as_bytes()),
        };
        let predicate = Predicate::compile(predicate).unwrap();
        let matcher = predicate.matcher().in_partition(3);
        let is_match = matcher.evaluate(record) == Ok(true);
        assert_eq!(matcher.keeps(record), is_match, "the short way has another result for {value}");
        is_match
    }

    #[test]
    fn fields_of_json_are_compared() {
        let predicate = r#"value.status >= 500 && value.path.startsWith("/checkout")"#;
        assert!(matches(predicate, r#"{"status": 503, "path": "/checkout/pay"}"#));
        assert!(matches(
            predicate,
            r#"{"status": 503, "path": "\/checkout\u002fpay", "other": [1, {"a": null}]}"#
        ));
        assert!(!matches(predicate, r#"{"status": 200, "path": "/checkout/pay"}"#));
        assert!(!matches(predicate, r#"{"path": "/checkout"}"#));
        assert!(matches("value.a.b < 5 && value.c == 7", r#"{"b": 6, "a": {"b" : -4}, "c": 7}"#));
        assert!(!matches("value.a.b < 5", r#"{"b": 4, "a": {"b": 5}}"#));
        assert!(matches("value.a > 5", r#"{"a": 5.5}"#) == matches("value.a > 5 || false", r#"{"a": 5.5}"#));
        assert!(matches("value.a <= 5", r#"{"\u0061": 5}"#));
        assert!(!matches(predicate, "plain text"));
        assert!(!matches(predicate, r#"{"status": 503, "path": "/checkout"} and text"#));
        assert!(matches("value.a.b == [1, 2.5] && !has(value.c)", r#"{"a": {"b": [1, 2.5]}}"#));
        assert!(matches("value.all(field, field != 'x') && size(value) == 2", r#"{"a": 1, "b": 2}"#));
        assert!(matches("value[1] == 'b'", r#"["a", "b"]"#));
    }

    #[test]
    fn text_and_keys_are_compared() {
        assert!(matches(r#"value.contains("rror")"#, "an error"));
        assert!(!matches(r#"value.contains("rror")"#, "fine"));
        assert!(matches(r#"key == "user""#, ""));
        assert!(matches(r#"value.a == "x" || key == "user""#, r#"{"a": "y"}"#));
        assert!(!matches("value", "true or not"));
    }

    /// Returns the offsets that a matcher keeps of a batch, and its notes.
    fn kept(matcher: Matcher<'_>, values: &[&str]) -> (Vec<i64>, Notes) {
        let (filtered, mut offsets) = (filter(&batch(0, values), &matcher), Vec::new());
        each_record(&filtered.batches, |record| offsets.push(record.offset));
        (offsets, matcher.into_notes())
    }

    #[test]
    fn records_without_a_result_are_counted_and_dropped_passed_or_stopped_at() {
        let (miss, hit) = (r#"{"a": 1, "b": "x"}"#, r#"{"a": 7, "b": "hit"}"#);
        let values = [miss, hit, r#"{"c": 7}"#, miss, r#"{"a": "7", "b": 7}"#, hit];
        for text in ["value.a > 5", "value.b.startsWith('hit')", "value.a > 5 && value.b.contains('hit')"] {
            let predicate = Predicate::compile(text).unwrap();
            for (on_error, from, offsets, failed, stop) in [
                (OnError::Drop, 0, vec![1, 5], 2, None),
                (OnError::Pass, 0, vec![1, 2, 4, 5], 2, None),
                (OnError::Stop, 0, vec![1], 0, Some(2)),
                (OnError::Stop, 5, vec![5], 0, None),
                (OnError::StopUnlessMissing, 0, vec![1], 1, Some(4)),
                (OnError::StopUnlessMissing, 4, vec![], 0, Some(4)),
                (OnError::StopUnlessMissing, 5, vec![5], 0, None),
            ] {
                let (kept, notes) = kept(predicate.matcher().on_error(on_error, from), &values);
                let stopped = notes.stop.map(|stop| stop.offsets.start);
                assert_eq!((kept, notes.failures.records, stopped), (offsets, failed, stop), "{text}");
            }
        }
        let on_text = Predicate::compile("value.contains('hit')").unwrap();
        assert_eq!(kept(on_text.matcher().on_error(OnError::Drop, 0), &[miss; 3]).1.failures.records, 3);
        let guarded = Predicate::compile("has(value.c) && value.c > 5").unwrap();
        assert_eq!(kept(guarded.matcher(), &values).1.failures.records, 0);
    }

    #[test]
    fn a_damaged_batch_counts_and_stops_a_view() {
        let mut data = [0, 2, 4].map(|first| batch(first, &["a"; 2]).to_vec());
        *data[1].last_mut().unwrap() ^= 1;
        let (data, predicate) = (data.concat().into(), Predicate::compile("true").unwrap());
        for (on_error, from, outcome) in [
            (OnError::Drop, 0, (4, 2, None)),
            (OnError::Stop, 0, (2, 0, Some(2..4))),
            (OnError::StopUnlessMissing, 0, (2, 0, Some(2..4))),
            (OnError::Stop, 3, (0, 0, Some(3..4))),
            (OnError::Stop, 4, (2, 0, None)),
        ] {
            let matcher = predicate.matcher().on_error(on_error, from);
            let (kept, notes) = (filter(&data, &matcher).kept, matcher.into_notes());
            assert_eq!((kept, notes.failures.records, notes.stop.map(|stop| stop.offsets)), outcome);
        }
    }

    #[test]
    fn a_matcher_without_memory_or_time_ends_in_front_of_the_batch() {
        let (first, long) = (batch(0, &["[1]"]), format!("[{}1]", "1,".repeat(1000)));
        let data = [first.clone(), batch(1, &["[1]", &long])].concat().into();
        let predicate = Predicate::compile("value.all(item, item == 1)").unwrap();
        let outcome = |matcher: Matcher<'_>| {
            let filtered = filter(&data, &matcher);
            (filtered.kept, filtered.consumed, filtered.excess, matcher.into_notes().failures.records)
        };
        assert_eq!(outcome(predicate.matcher()), (3, data.len(), None, 0));
        let small = predicate.matcher().within(Allowance(64_000));
        assert_eq!(outcome(small), (1, first.len(), Some(Excess::Memory), 0));
        assert_eq!(outcome(predicate.matcher().interrupted_by(&|| true)), (0, 0, Some(Excess::Time), 0));
    }

    #[test]
    fn a_record_beyond_the_limit_cannot_be_evaluated() {
        let predicate = Predicate::compile("size(value) > 0").unwrap();
        let (matcher, value) = (predicate.matcher(), vec![b'a'; (16 << 20) + 1]);
        let evaluate = |value| matcher.evaluate(Record { value: Some(value), ..Record::default() });
        assert_eq!(evaluate(&value[1..]), Ok(true));
        assert!(evaluate(&value[..]).unwrap_err().reason.contains("limit of 16 MiB"));
        assert_eq!(matcher.excess(), None);
    }

    #[test]
    fn a_reason_is_short() {
        let predicate = Predicate::compile("value[value.a]").unwrap();
        let value = format!(r#"{{"a": "{}"}}"#, "x".repeat(300));
        let record = Record { value: Some(value.as_bytes()), ..Record::default() };
        assert_eq!(predicate.matcher().evaluate(record).unwrap_err().reason.chars().count(), 200);
    }

    #[test]
    fn a_tombstone_passes_unless_its_key_never_matches() {
        for (text, passes) in [
            ("value.region == 'eu'", true),
            ("has(value.region) && offset > 7 && 'type' in headers", true),
            ("value.a > 1 && key.startsWith('eu-')", true),
            ("value.a > 1 && key.startsWith('us-')", false),
            ("partition == 1 && value.a > 1", false),
        ] {
            let predicate = Predicate::compile(text).unwrap();
            let tombstone = Record { key: Some(b"eu-1"), ..Record::default() };
            let matcher = predicate.matcher().with_tombstones(true);
            let kept = filter(&keyed(&[(Some("eu-1"), None)]), &matcher).kept;
            assert_eq!((kept == 1, matcher.into_notes().failures.records), (passes, 0), "{text}");
            assert_eq!(predicate.matcher().evaluate(tombstone), Ok(false), "{text}");
        }
    }

    #[test]
    fn unsigned_numbers_of_64_bits_are_exact() {
        let value = r#"{"id": 18446744073709551614}"#;
        assert!(matches("value.id == 18446744073709551614u && value.id > 5", value));
        assert!(!matches("value.id == 18446744073709551615u", value));
        assert!([value, r#"{"id": 4}"#].iter().all(|value| matches("uint(value.id) % 10u == 4u", value)));
        assert!(matches("value.id == 5u && value.id < 18446744073709551615u", r#"{"id": 5}"#));
    }

    #[test]
    fn mistakes_are_explained() {
        let error = |text| Predicate::compile(text).err().unwrap().to_string();
        assert!(!error("value >").is_empty());
        assert!(error("status >= 500").starts_with("`status` is not known; there are `value`, `key`"));
        assert_eq!(error("false && value.path.startWith('/')"), "there is no function `startWith`");
        assert_eq!(error("value.all(item, sise(item) > 1)"), "there is no function `sise`");
        assert!(error("key.matches('(')").starts_with("`(` is not a valid regular expression"));
    }

    #[test]
    fn all_parts_of_a_record_can_be_compared() {
        assert!(matches("headers['type'] == 'order' && headers.none == null && !('other' in headers)", ""));
        assert!(matches("partition == 3 && offset == 7", ""));
        assert!(matches("timestamp - duration('24h') == timestamp('1970-01-01T00:00:00Z')", ""));
        assert!(matches("key.matches('^u.e') && matches(key, value) && !key.matches('^s')", "er$"));
    }

    #[test]
    fn a_time_beyond_the_range_of_cel_does_not_match() {
        let predicate = Predicate::compile("timestamp + duration('1h') > timestamp").unwrap();
        let keeps = |timestamp| predicate.matcher().keeps(Record { timestamp, ..Record::default() });
        let last_of_chrono = chrono::DateTime::<chrono::Utc>::MAX_UTC.timestamp_millis();
        assert_eq!([0, last_of_chrono, i64::MAX].map(keeps), [true, false, false]);
    }

    #[test]
    fn simple_comparisons_agree_with_the_interpreter() {
        let values = ["4", "5", "6", "5.0", "null", r#""a""#, r#""b""#, r#""bc""#, r#"4, "a": 6"#];
        for (operator, count) in [("==", 3), ("!=", 9), ("<", 2), ("<=", 5), (">", 3), (">=", 6)] {
            let predicate = format!("value.a {operator} 5 || value.a {operator} 'b'");
            let found = values.iter().filter(|value| matches(&predicate, &format!(r#"{{"a": {value}}}"#)));
            assert_eq!(found.count(), count, "{predicate}");
        }
    }

    #[test]
    fn a_usual_predicate_allocates_nothing() {
        let predicate = Predicate::compile("key != 'a' && !(value.request.status in [200, 304])").unwrap();
        let value = br#"{"request": {"path": "\/cart", "status": 503}}"#;
        let record = Record { key: Some(b"user"), value: Some(value), ..Record::default() };
        let matcher = predicate.matcher();
        assert_eq!(allocation_counter::measure(|| assert!(matcher.keeps(record))).count_total, 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1000, ..ProptestConfig::default() })]

        #[test]
        fn compiled_tests_agree_with_the_interpreter(
            text in expression(&["key", "partition", "offset", "timestamp"]),
            key in prop::option::of(damaged("(|5|ab)")),
            values in prop::collection::vec(damaged(object()), 20),
        ) {
            let predicate = Predicate::compile(&text).unwrap();
            for value in &values {
                let record = Record { offset: 4, key: key.as_deref(), value: Some(value), ..Record::default() };
                let matcher = predicate.matcher().in_partition(5).on_error(OnError::Pass, 0);
                let interpreted = matcher.evaluate(record);
                prop_assert_eq!(matcher.keeps(record), interpreted != Ok(false), "{}", value.escape_ascii());
                prop_assert_eq!(matcher.into_notes().failures.records, u64::from(interpreted.is_err()));
            }
        }
    }
}
