//! Refuses predicates that could hold a packet worker for long, and comparisons that would drop all datagrams in silence.

use std::net::Ipv4Addr;

use cel::IdedExpr;
use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators};
use regex_lite::{Regex, RegexBuilder};

use crate::predicate::functions::MATCHES;
use crate::predicate::names::SEARCHES;
use crate::predicate::needed::text;
use crate::predicate::payload::{METHODS, PayloadTest};
use crate::syslog;

/// The cost model assumes that each variable and each field has this many bytes.
const VARIABLE_LEN: usize = 1500;
/// The cost model assumes that a number or a boolean has this many bytes.
const SCALAR_LEN: usize = 8;
/// Maximum cost of a predicate, as a number of passes over a datagram.
const MAX_PASSES: usize = 100;
/// Maximum size in bytes of all compiled regular expressions of a predicate. A match takes time for each state and each byte of the text.
const MAX_PATTERNS_BYTES: usize = 8 << 10;
const EQUALITIES: [&str; 3] = [operators::EQUALS, operators::NOT_EQUALS, operators::IN];
const ORDERS: [&str; 4] =
    [operators::LESS, operators::LESS_EQUALS, operators::GREATER, operators::GREATER_EQUALS];
const LOGIC: [&str; 3] = [operators::LOGICAL_AND, operators::LOGICAL_OR, operators::LOGICAL_NOT];

/// Checks an expression. `calls` are all calls in it.
///
/// # Errors
/// The reason why a filter cannot use the expression.
pub(super) fn check(expression: &IdedExpr, calls: &[&CallExpr]) -> Result<(), String> {
    if Cost::of(expression)?.bytes_read > MAX_PASSES * VARIABLE_LEN {
        return Err(format!(
            "it could read a datagram more than {MAX_PASSES} times, and would hold up other packets; \
             use fewer comparisons, such as one `in` with a list"
        ));
    }
    let regex_calls: Vec<_> = calls.iter().filter(|call| call.func_name == MATCHES).collect();
    for call in &regex_calls {
        check_regex(call, MAX_PATTERNS_BYTES / regex_calls.len())?;
    }
    for call in calls {
        check_payload_method(call)?;
        check_comparison(call)?;
        check_program(call)?;
    }
    Ok(())
}

/// An estimate of the interpreter's work for an expression.
struct Cost {
    /// The length of the result.
    result_len: usize,
    /// The total length of the operands of all operations.
    bytes_read: usize,
}

impl Cost {
    fn of(expression: &IdedExpr) -> Result<Self, String> {
        let leaf = |result_len| Ok(Self { result_len, bytes_read: 0 });
        match &expression.expr {
            Expr::Ident(_) => leaf(VARIABLE_LEN),
            Expr::Literal(LiteralValue::String(text)) => leaf(SCALAR_LEN + text.inner().len()),
            Expr::Literal(LiteralValue::Bytes(bytes)) => leaf(SCALAR_LEN + bytes.inner().len()),
            Expr::Literal(_) | Expr::Unspecified => leaf(SCALAR_LEN),
            // All fields of `value` are found in one pass, but each nested field takes another.
            Expr::Select(select) if !select.test && variable_name(&select.operand).is_some() => {
                leaf(VARIABLE_LEN)
            }
            Expr::Select(select) if !select.test => Self::of_operands([&*select.operand]),
            Expr::Select(select) => {
                Ok(Self { result_len: SCALAR_LEN, ..Self::of_operands([&*select.operand])? })
            }
            Expr::Call(call) if returns_bool(call) => {
                Ok(Self { result_len: SCALAR_LEN, ..Self::of_operands(operands(call))? })
            }
            Expr::Call(call) => Self::of_operands(operands(call)),
            Expr::List(list) => Self::of_operands(&list.elements),
            Expr::Map(map) => Self::of_operands(map.entries.iter().flat_map(|entry| match &entry.expr {
                EntryExpr::MapEntry(entry) => vec![&entry.key, &entry.value],
                EntryExpr::StructField(field) => vec![&field.value],
            })),
            Expr::Comprehension(_) => {
                Err("a loop such as `exists`, `all`, `map` or `filter` would hold up other packets; \
                 `\"a\" in value.tags` searches a list"
                    .to_owned())
            }
            Expr::Struct(_) => Err("a filter has no message types".to_owned()),
        }
    }

    /// Returns the cost of an operation whose result can be as long as all its operands together.
    fn of_operands<'e>(operands: impl IntoIterator<Item = &'e IdedExpr>) -> Result<Self, String> {
        let mut total = Self { result_len: 0, bytes_read: 0 };
        for operand in operands {
            let cost = Self::of(operand)?;
            total.result_len += cost.result_len;
            total.bytes_read += cost.bytes_read + cost.result_len;
        }
        Ok(total)
    }
}

/// Returns the target of a call, if it has one, and its arguments.
fn operands(call: &CallExpr) -> Vec<&IdedExpr> {
    call.target.as_deref().into_iter().chain(&call.args).collect()
}

fn returns_bool(call: &CallExpr) -> bool {
    let name = call.func_name.as_str();
    [&EQUALITIES[..], &ORDERS, &LOGIC, &SEARCHES].concat().contains(&name)
        || PayloadTest::from_call(call).is_some()
}

/// Checks a call of `matches`. Wrong arguments and syntax errors are reported when the functions are added.
fn check_regex(call: &CallExpr, max_size: usize) -> Result<(), String> {
    let [subject, pattern] = operands(call)[..] else { return Ok(()) };
    let Some(pattern) = text(pattern) else {
        return Err("the pattern of `matches` must be a constant".to_owned());
    };
    if Cost::of(subject)?.result_len >= 2 * VARIABLE_LEN {
        return Err("`matches` must search one variable or field".to_owned());
    }
    if RegexBuilder::new(pattern).size_limit(max_size).build().is_err() && Regex::new(pattern).is_ok() {
        return Err(format!(
            "the regular expression `{pattern}` is too large, and would hold up other packets; use `contains`, or fewer repetitions"
        ));
    }
    Ok(())
}

fn check_payload_method(call: &CallExpr) -> Result<(), String> {
    let Some((name, example)) = METHODS.iter().find(|(name, _)| *name == call.func_name) else {
        return Ok(());
    };
    if call.target.as_deref().and_then(variable_name) != Some("payload")
        || PayloadTest::from_call(call).is_none()
    {
        return Err(format!("`{name}` is a method of `payload` with constant arguments, as in `{example}`"));
    }
    Ok(())
}

/// Checks a comparison of a variable with constants. In CEL, `severity == "err"` is no error, and is always false.
fn check_comparison(call: &CallExpr) -> Result<(), String> {
    let is_equality = EQUALITIES.contains(&call.func_name.as_str());
    if !is_equality && !ORDERS.contains(&call.func_name.as_str()) {
        return Ok(());
    }
    let Some(variable) = call.args.iter().find_map(variable_name) else { return Ok(()) };
    let mut strings = call.args.iter().flat_map(list_elements).filter_map(text);
    match (variable, strings.clone().next()) {
        ("severity", Some(string)) => Err(format!(
            "`severity` is a number, not {string:?}: 0 is emerg, 1 alert, 2 crit, 3 err, 4 warning, 5 notice, 6 info and 7 debug"
        )),
        ("facility", Some(string)) => Err(format!(
            "`facility` is a number, not {string:?}: 0 is kern, 1 user, 3 daemon, 4 auth, and 16 to 23 are local0 to local7"
        )),
        ("sender", _) if is_equality => match strings.find(|string| string.parse::<Ipv4Addr>().is_err()) {
            Some(string) => Err(format!(
                "`sender` is an IPv4 address, and never equals {string:?}; `sender.startsWith(\"10.0.1.\")` selects a network"
            )),
            None => Ok(()),
        },
        _ => Ok(()),
    }
}

/// Checks the strings that `program` is compared with or searched for. It never equals a tag such as `sshd:` or `postfix/smtpd`.
fn check_program(call: &CallExpr) -> Result<(), String> {
    let name = call.func_name.as_str();
    let compares_strings = EQUALITIES.contains(&name) || (SEARCHES.contains(&name) && name != MATCHES);
    let operands = operands(call);
    if !compares_strings || !operands.iter().any(|operand| variable_name(operand) == Some("program")) {
        return Ok(());
    }
    let mut strings = operands.into_iter().flat_map(list_elements).filter_map(text);
    match strings.find(|string| string.bytes().any(syslog::ends_program)) {
        Some(string) => Err(format!(
            "`program` never has {string:?}: it is ASCII, and ends before a space, `[`, `:` or `/`; `text` has the whole tag"
        )),
        None => Ok(()),
    }
}

fn variable_name(expression: &IdedExpr) -> Option<&str> {
    match &expression.expr {
        Expr::Ident(name) => Some(name),
        _ => None,
    }
}

/// Returns the elements of a list, or else the expression itself.
fn list_elements(expression: &IdedExpr) -> &[IdedExpr] {
    match &expression.expr {
        Expr::List(list) => &list.elements,
        _ => std::slice::from_ref(expression),
    }
}
