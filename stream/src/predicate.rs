//! Predicates on records, in the [Common Expression Language](https://cel.dev).
//!
//! `value` is the record's value: by its [schema](crate::schema), as JSON, or else as text. The other variables are `key`, `headers`,
//! `timestamp`, `partition` and `offset`.
//!
//! Most records do not match, so they are dropped early: if `where` demands a text, such as `/checkout` in
//! `value.path.startsWith("/checkout")`, a value without it is not parsed. The same goes for numbers, as in `value.status >= 500`.
//! Of JSON, only the fields that `where` names are read.

pub(crate) mod fields;
mod functions;
mod matcher;
mod names;
mod needed;
mod simple;

use std::collections::BTreeMap;

use cel::{Context, Program};

use self::fields::Field;
pub use self::matcher::{Matcher, Notes};
use self::names::{Names, Variable};
use self::needed::Needed;

/// A compiled predicate.
pub struct Predicate {
    program: Program,
    /// The functions.
    context: Context<'static, 'static>,
    needed: Needed,
    /// The fields of `value` that are read; `None` for all.
    fields: Option<Vec<Field>>,
    /// The other variables that are read.
    variables: BTreeMap<&'static str, Variable>,
}

/// The text is no predicate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoPredicate {
    /// The text is no expression.
    #[error("{0}")]
    Syntax(String),
    /// The expression names a variable that does not exist.
    #[error("`{0}` is not known; there are `value`, `key`, `headers`, `timestamp`, `partition` and `offset`")]
    Variable(String),
    /// The expression has a call that fails for every record.
    #[error("{0}")]
    Call(String),
}

impl Predicate {
    /// Compiles a predicate, such as `value.status >= 500`.
    ///
    /// # Errors
    /// If it cannot be compiled. The message says where.
    pub fn compile(text: &str) -> Result<Self, NoPredicate> {
        let program = Program::compile(text).map_err(|error| NoPredicate::Syntax(error.to_string()))?;
        let Names { fields, variables, calls, unknown, .. } = Names::of(program.expression());
        if let Some(name) = unknown {
            return Err(NoPredicate::Variable(name.to_owned()));
        }
        let context = functions::context(&calls).map_err(NoPredicate::Call)?;
        let field = |name| Field { variable: format!("value.{name}"), name };
        let fields = fields.map(|names| names.into_iter().map(field).collect());
        Ok(Self { needed: Needed::by(program.expression()), context, fields, variables, program })
    }

    /// Returns a matcher for partition 0, without schemas.
    pub fn matcher(&self) -> Matcher<'_> {
        Matcher::new(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{Filter as _, Record};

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

    #[test]
    fn deep_predicates_fit_the_stack_or_are_refused() {
        let nested = |depth| format!("{}value.a > 1{}", "(".repeat(depth), ")".repeat(depth));
        assert!(matches(&nested(90), r#"{"a": 2}"#));
        assert!(Predicate::compile(&nested(400)).is_err());
    }

    #[test]
    fn mistakes_are_explained() {
        let error = |text| Predicate::compile(text).err().unwrap().to_string();
        assert!(!error("value >").is_empty());
        assert!(error("status >= 500").starts_with("`status` is not known; there are `value`, `key`"));
        assert_eq!(error("false && value.path.startWith('/')"), "there is no function `startWith`");
        assert_eq!(error("value.all(item, sise(item) > 1)"), "there is no function `sise`");
        assert!(error("key.matches('(')").starts_with("`(` is no regular expression"));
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
}
