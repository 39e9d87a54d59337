//! Evaluates the most common predicates without the interpreter: fields of `value` that are compared with whole numbers and texts.

use std::cmp::Ordering;

use cel::common::ast::{CallExpr, Expr, LiteralValue, operators};
use cel::{IdedExpr, Value};

use super::fields::Field;
use super::needed::text;

/// Returns the value of an expression. `None` leaves it to the interpreter, also if a field is missing or has another type.
pub(super) fn evaluate(expression: &IdedExpr, fields: &[(&Field, Value)]) -> Option<bool> {
    let Expr::Call(CallExpr { func_name, target, args }) = &expression.expr else { return None };
    match (func_name.as_str(), target, args.as_slice()) {
        (operators::LOGICAL_AND, None, [left, right]) => {
            Some(evaluate(left, fields)? && evaluate(right, fields)?)
        }
        (operators::LOGICAL_OR, None, [left, right]) => {
            Some(evaluate(left, fields)? || evaluate(right, fields)?)
        }
        (operator, None, [left, right]) => match (field(left, fields)?, &right.expr) {
            (Value::Int(left), Expr::Literal(LiteralValue::Int(right))) => {
                holds(operator, left.cmp(right.inner()))
            }
            (Value::String(left), _) => holds(operator, left.as_str().cmp(text(right)?)),
            _ => None,
        },
        (function, Some(target), [argument]) => match (function, field(target, fields)?, text(argument)?) {
            ("contains", Value::String(whole), part) => Some(whole.contains(part)),
            ("startsWith", Value::String(whole), part) => Some(whole.starts_with(part)),
            ("endsWith", Value::String(whole), part) => Some(whole.ends_with(part)),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the value of an expression such as `value.status`. Of two fields with one name, the last counts.
fn field<'f>(expression: &IdedExpr, fields: &'f [(&Field, Value)]) -> Option<&'f Value> {
    let name = super::names::field_of_value(expression)?;
    fields.iter().rfind(|(field, _)| field.name == name).map(|(_, value)| value)
}

fn holds(operator: &str, order: Ordering) -> Option<bool> {
    match operator {
        operators::EQUALS => Some(order.is_eq()),
        operators::NOT_EQUALS => Some(order.is_ne()),
        operators::LESS => Some(order.is_lt()),
        operators::LESS_EQUALS => Some(order.is_le()),
        operators::GREATER => Some(order.is_gt()),
        operators::GREATER_EQUALS => Some(order.is_ge()),
        _ => None,
    }
}
