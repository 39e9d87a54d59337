//! The methods of the variable `payload`. They search its bytes without parsing them, and so never fail.

use std::ops::RangeInclusive;
use std::sync::Arc;

use cel::common::ast::{CallExpr, Expr};
use cel::extractors::{Arguments, This};
use cel::{Context, ExecutionError, Value};
use memchr::memmem::Finder;

use crate::json;

const HAS_TEXT: &str = "hasText";
const HAS_TEXT_AT: &str = "hasTextAt";
const HAS_FIELD: &str = "hasField";
const HAS_FIELD_BETWEEN: &str = "hasFieldBetween";
/// The name of each method, and an example of a call.
pub(super) const METHODS: [(&str, &str); 4] = [
    (HAS_TEXT, r#"payload.hasText("error")"#),
    (HAS_TEXT_AT, r#"payload.hasTextAt(0, "<3>")"#),
    (HAS_FIELD, r#"payload.hasField("level", "error")"#),
    (HAS_FIELD_BETWEEN, r#"payload.hasFieldBetween("status", 500, 599)"#),
];

/// A method with its arguments.
pub(super) enum PayloadTest {
    /// The payload has this text anywhere.
    Text(Finder<'static>),
    /// The payload has this text at an offset in bytes.
    TextAt(usize, String),
    /// Any JSON field with this name, at any depth, has this quoted string. Escapes are not replaced.
    Field(Finder<'static>, String),
    /// Any JSON field with this name, at any depth, has a number in this range.
    FieldBetween(Finder<'static>, RangeInclusive<f64>),
}

impl PayloadTest {
    /// Returns `None` for a call of another function, or if the arguments are not the right literals.
    pub(super) fn from_call(call: &CallExpr) -> Option<Self> {
        if !call.args.iter().all(|argument| matches!(argument.expr, Expr::Literal(_))) {
            return None;
        }
        let Value::List(arguments) = Context::empty().resolve_all(&call.args).ok()? else { return None };
        Self::new(&call.func_name, &arguments)
    }

    fn new(method: &str, arguments: &[Value]) -> Option<Self> {
        Some(match (method, arguments) {
            (HAS_TEXT, [Value::String(text)]) => Self::Text(Finder::new(text.as_str()).into_owned()),
            (HAS_TEXT_AT, [Value::Int(offset), Value::String(text)]) => {
                Self::TextAt(usize::try_from(*offset).ok()?, text.to_string())
            }
            (HAS_FIELD, [Value::String(name), Value::String(text)]) => {
                Self::Field(json::field(name), format!("\"{text}\""))
            }
            (HAS_FIELD_BETWEEN, [Value::String(name), least, most]) => {
                Self::FieldBetween(json::field(name), float(least)?..=float(most)?)
            }
            _ => return None,
        })
    }

    pub(super) fn is_met(&self, payload: &[u8]) -> bool {
        match self {
            Self::Text(text) => text.find(payload).is_some(),
            Self::TextAt(offset, text) => {
                payload.get(*offset..).is_some_and(|rest| rest.starts_with(text.as_bytes()))
            }
            Self::Field(field, text) => {
                json::values(payload, field).any(|value| value.starts_with(text.as_bytes()))
            }
            Self::FieldBetween(field, range) => json::values(payload, field)
                .any(|value| json::number(value).parse().is_ok_and(|number: f64| range.contains(&number))),
        }
    }
}

fn float(number: &Value) -> Option<f64> {
    match number {
        Value::Int(number) => Some(*number as f64),
        Value::Float(number) => Some(*number),
        _ => None,
    }
}

/// Gives the interpreter the methods.
pub(super) fn add_methods(context: &mut Context<'_, '_>) -> Result<(), String> {
    for (name, _) in METHODS {
        let method = move |This(payload): This<Arc<Vec<u8>>>, Arguments(arguments): Arguments| {
            let test = PayloadTest::new(name, &arguments);
            let test = test.ok_or_else(|| ExecutionError::function_error(name, "wrong arguments"))?;
            Ok::<_, ExecutionError>(test.is_met(&payload))
        };
        context.add_function(name, method).map_err(|error| error.to_string())?;
    }
    Ok(())
}
