//! Parses a predicate within the limits that bound its memory and its time. docs/limits.md lists them.
//!
//! The crate `cel` limits the depth of an expression, and counts the iterations of an evaluation. It does not count bytes, and a few
//! iterations can double a string again and again. So this module estimates the memory of an expression before it runs.

use std::sync::Arc;

use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, operators};
use cel::{Context, Env, IdedExpr, Program, RuntimeOptions};

use super::NoPredicate;
use super::names::SEARCHES;

/// Maximum length of a predicate in bytes. A list of 800 UUIDs fits.
const MAX_TEXT_BYTES: usize = 32 << 10;
/// Maximum depth of an expression. This is the default of the crate `cel`, which `Program` does not let us set.
const CEL_MAX_DEPTH: usize = 96;
/// Maximum number of iterations of all loops for one record.
const MAX_ITERATIONS: u64 = 1_000_000;
/// Maximum number of loops inside each other.
const MAX_NESTED_LOOPS: usize = 4;
/// Maximum size of the values that an evaluation holds at a time, as a number of records.
const MAX_RECORD_COPIES: u64 = 32;
/// The estimate assumes that each variable and each field has this many bytes.
const RECORD_BYTES: u64 = 1 << 20;
/// The estimate assumes that a number, a boolean or an element of a list has at least this many bytes.
const SCALAR_BYTES: u64 = 16;
/// The size of the shortest element of a list in a record, as in `[1,1]`.
const MIN_ELEMENT_BYTES: u64 = 2;
/// Maximum size that a step of `map` may add to each element of a record's list. Such a list then stays within [`MAX_RECORD_COPIES`].
const MAX_ADDED_BYTES: u64 = MAX_RECORD_COPIES * MIN_ELEMENT_BYTES;
/// The operators and functions that return a number or a boolean, besides [`SEARCHES`].
const SCALAR_FUNCTIONS: [&str; 21] = [
    operators::LOGICAL_AND,
    operators::LOGICAL_OR,
    operators::LOGICAL_NOT,
    operators::NOT_STRICTLY_FALSE,
    operators::EQUALS,
    operators::NOT_EQUALS,
    operators::LESS,
    operators::LESS_EQUALS,
    operators::GREATER,
    operators::GREATER_EQUALS,
    operators::IN,
    operators::SUBSTRACT,
    operators::MULTIPLY,
    operators::DIVIDE,
    operators::MODULO,
    "size",
    "int",
    "uint",
    "double",
    "timestamp",
    "duration",
];

/// Parses a predicate.
///
/// # Errors
/// If the text is no expression, or is too long or too deep.
pub(super) fn parse(text: &str) -> Result<Program, NoPredicate> {
    if text.len() > MAX_TEXT_BYTES {
        return Err(NoPredicate::TooLarge(format!(
            "it is longer than the limit of {} KiB",
            MAX_TEXT_BYTES >> 10
        )));
    }
    Program::compile(text).map_err(|failure| {
        if failure.errors.iter().any(|error| error.msg.contains("Recursion limit")) {
            return NoPredicate::TooLarge(format!(
                "it has more than {CEL_MAX_DEPTH} levels of brackets or operators"
            ));
        }
        // Each error quotes its whole line, and there can be one for each character.
        NoPredicate::Syntax(failure.errors.first().map(ToString::to_string).unwrap_or_default())
    })
}

/// Returns a context with the standard functions, in which an evaluation fails after [`MAX_ITERATIONS`].
pub(super) fn context() -> Context<'static, 'static> {
    let mut env = Env::stdlib();
    env.set_options(RuntimeOptions::default().with_max_iterations(MAX_ITERATIONS));
    Context::with_env(Arc::new(env))
}

/// Checks the loops of a predicate on records, and the memory that it can take.
///
/// # Errors
/// If the expression is beyond a limit.
pub(super) fn check(expression: &IdedExpr) -> Result<(), NoPredicate> {
    Scope { variables: Vec::new(), loops: 0, repetitions: 1 }
        .estimate(expression)
        .map(drop)
        .map_err(NoPredicate::TooLarge)
}

/// An estimate of the memory of an expression, in bytes.
#[derive(Clone, Copy)]
struct Memory {
    /// The size of its value.
    result: u64,
    /// The largest size of the values that exist at a time during its evaluation.
    peak: u64,
}

impl Memory {
    fn of_value(bytes: u64) -> Self {
        Self { result: bytes, peak: bytes }
    }
}

/// The loops around an expression.
struct Scope<'e> {
    /// The variables of the loops with their sizes, innermost last.
    variables: Vec<(&'e str, u64)>,
    loops: usize,
    /// The product of the lengths of those loops that run over literals.
    repetitions: u64,
}

impl<'e> Scope<'e> {
    fn estimate(&self, expression: &'e IdedExpr) -> Result<Memory, String> {
        let memory = match &expression.expr {
            Expr::Ident(name) => {
                let variable = self.variables.iter().rfind(|(variable, _)| variable == name);
                Memory::of_value(variable.map_or(RECORD_BYTES, |(_, bytes)| *bytes))
            }
            Expr::Literal(LiteralValue::String(text)) => {
                Memory::of_value(SCALAR_BYTES + text.inner().len() as u64)
            }
            Expr::Literal(LiteralValue::Bytes(bytes)) => {
                Memory::of_value(SCALAR_BYTES + bytes.inner().len() as u64)
            }
            Expr::Literal(_) | Expr::Unspecified => Memory::of_value(SCALAR_BYTES),
            Expr::Select(select) if select.test => {
                Memory { result: SCALAR_BYTES, ..self.estimate(&select.operand)? }
            }
            Expr::Select(select) => self.estimate(&select.operand)?,
            Expr::Call(call) => self.estimate_call(call)?,
            Expr::List(list) => self.estimate_operands(&list.elements)?,
            Expr::Map(map) => {
                self.estimate_operands(map.entries.iter().flat_map(|entry| operands_of(&entry.expr)))?
            }
            Expr::Struct(message) => {
                self.estimate_operands(message.entries.iter().flat_map(|entry| operands_of(&entry.expr)))?
            }
            Expr::Comprehension(comprehension) => self.estimate_loop(comprehension)?,
        };
        // The text's own literals come on top of the copies.
        if memory.peak >= (MAX_RECORD_COPIES + 1) * RECORD_BYTES {
            return Err(format!(
                "it could build values of more than {MAX_RECORD_COPIES} times the size of a record, with `+`, lists or `map`"
            ));
        }
        Ok(memory)
    }

    /// Estimates a value that consists of all operands. The earlier ones exist while a later one is evaluated.
    fn estimate_operands(&self, operands: impl IntoIterator<Item = &'e IdedExpr>) -> Result<Memory, String> {
        let mut total = Memory::of_value(0);
        for operand in operands {
            let Memory { result, peak } = self.estimate(operand)?;
            total = Memory { result: total.result + result, peak: total.peak.max(total.result + peak) };
        }
        Ok(Memory { result: total.result.max(SCALAR_BYTES), peak: total.peak.max(SCALAR_BYTES) })
    }

    fn estimate_call(&self, call: &'e CallExpr) -> Result<Memory, String> {
        let name = call.func_name.as_str();
        match (name, call.args.as_slice()) {
            (operators::CONDITIONAL, [condition, first, second]) => {
                let condition = self.estimate(condition)?;
                let (first, second) = (self.estimate(first)?, self.estimate(second)?);
                Ok(Memory {
                    result: first.result.max(second.result),
                    peak: condition.peak.max(first.peak).max(second.peak),
                })
            }
            (operators::INDEX, [container, index]) => {
                let (container, index) = (self.estimate(container)?, self.estimate(index)?);
                Ok(Memory { peak: container.peak.max(container.result + index.peak), ..container })
            }
            _ => {
                let operands =
                    self.estimate_operands(call.target.as_deref().into_iter().chain(&call.args))?;
                let is_scalar = SCALAR_FUNCTIONS.contains(&name) || SEARCHES.contains(&name);
                Ok(if is_scalar { Memory { result: SCALAR_BYTES, ..operands } } else { operands })
            }
        }
    }

    fn estimate_loop(&self, comprehension: &'e ComprehensionExpr) -> Result<Memory, String> {
        if self.loops == MAX_NESTED_LOOPS {
            return Err(format!("it has more than {MAX_NESTED_LOOPS} loops inside each other"));
        }
        let range = self.estimate(&comprehension.iter_range)?;
        let literal_len = match &comprehension.iter_range.expr {
            Expr::List(list) => Some(list.elements.len() as u64),
            Expr::Map(map) => Some(map.entries.len() as u64),
            _ => None,
        };
        let repetitions = self.repetitions * literal_len.unwrap_or(1);
        if repetitions > MAX_ITERATIONS {
            return Err(format!("its loops have more than {MAX_ITERATIONS} iterations"));
        }
        let estimate_step = |element_bytes| {
            let mut variables = self.variables.clone();
            variables.extend([(&*comprehension.iter_var, element_bytes), (&*comprehension.accu_var, 0)]);
            Scope { variables, loops: self.loops + 1, repetitions }.estimate(&comprehension.loop_step)
        };
        // All elements together are as large as the range. So this covers their copies in all iterations.
        let step = estimate_step(range.result)?;
        // Only `map` and `filter` collect a list. What a step adds besides its element is repeated in each iteration.
        let result = if matches!(comprehension.accu_init.expr, Expr::List(_)) {
            let added = estimate_step(0)?.result;
            // Counting the shortest elements for small steps too would refuse usual chains of `filter` and `map`.
            let element_bytes = if added > MAX_ADDED_BYTES { MIN_ELEMENT_BYTES } else { SCALAR_BYTES };
            step.result.max(literal_len.unwrap_or(range.result / element_bytes) * added)
        } else {
            SCALAR_BYTES
        };
        Ok(Memory { result, peak: range.peak.max(range.result + step.peak.max(result)) })
    }
}

fn operands_of(entry: &EntryExpr) -> Vec<&IdedExpr> {
    match entry {
        EntryExpr::MapEntry(entry) => vec![&entry.key, &entry.value],
        EntryExpr::StructField(field) => vec![&field.value],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::Record;
    use crate::predicate::{DatagramPredicate, Predicate};

    fn evaluate(text: &str, value: &str) -> Result<bool, String> {
        let predicate = Predicate::compile(text).map_err(|error| error.to_string())?;
        let record = Record { value: Some(value.as_bytes()), ..Record::default() };
        predicate.matcher().evaluate(record).map_err(|failure| failure.reason)
    }

    #[track_caller]
    fn assert_refused(text: &str, reason: &str) {
        let error = Predicate::compile(text).err().expect(text).to_string();
        assert!(error.contains(reason), "{error}");
    }

    fn list(len: usize) -> String {
        format!("[{}]", vec!["1"; len].join(","))
    }

    #[test]
    fn usual_predicates_are_within_the_limits() {
        let value = r#"{"min": 2, "items": [{"id": "a", "price": 3, "tags": ["x", "y"]}]}"#;
        for text in [
            "value.items.map(i, i.price * value.min).filter(p, p > value.min).map(p, p + 1).exists(p, p == 7)",
            "value.items.filter(i, has(i.id)).filter(i, i.price > 1).map(i, i.id + '-eu') == ['a-eu']",
            "value.items.map(i, i.tags.map(t, size(t)))[0] == [1, 1]",
            "value.items.map(i, i['tags'][value.min - 1]) == ['y']",
            "value.items.exists_one(i, i.tags.all(t, value.items.exists(j, t in j.tags)))",
            "['a', 'b'].map(id, id + value.items[0].id).exists(id, id == 'ba')",
            &format!("!(value.min in {})", list(5000)),
            &vec!["value.min == 2"; 500].join(" && "),
            &format!("{} == 64", vec!["value.min"; 32].join(" + ")),
        ] {
            assert_eq!(evaluate(text, value), Ok(true), "{text}");
        }
    }

    #[test]
    fn a_long_text_is_refused() {
        let padded = |len: usize| format!("true{}", " ".repeat(len - 4));
        assert_eq!(evaluate(&padded(MAX_TEXT_BYTES), ""), Ok(true));
        assert_refused(&padded(MAX_TEXT_BYTES + 1), "limit of 32 KiB");
        assert!(DatagramPredicate::compile(&padded(MAX_TEXT_BYTES + 1)).is_err());
    }

    /// A test's thread has as little stack as those of the node.
    #[test]
    fn each_kind_of_nesting_fits_the_stack_or_is_refused() {
        for (before, after) in [
            ("(", ")"),
            ("[", "]"),
            ("{1:", "}"),
            ("dyn(", ")"),
            ("!(", ")"),
            ("false?1:", ""),
            ("false||(", ")"),
            ("1+", ""),
            ("", ".a"),
            ("", "[0]"),
            ("", ".size()"),
        ] {
            let nested = |depth| format!("{}value{}", before.repeat(depth), after.repeat(depth));
            assert!(Predicate::compile(&nested(90)).is_ok(), "{before}{after}");
            for depth in [90, 96, 97] {
                _ = evaluate(&nested(depth), "{}");
                _ = DatagramPredicate::compile(&nested(depth));
            }
            for depth in [98, 3000] {
                assert_refused(&nested(depth), "more than 96 levels");
            }
        }
    }

    #[test]
    fn many_mistakes_give_one_short_message() {
        let error = Predicate::compile(&"$".repeat(MAX_TEXT_BYTES)).err().unwrap().to_string();
        assert!(error.len() < 3 * MAX_TEXT_BYTES, "{}", error.len());
    }

    #[test]
    fn values_that_multiply_are_refused() {
        let copies = |count| vec!["value"; count].join(",");
        for text in [
            format!("size(['aaaaaaaaaaaaaaaa']{}) > 0", ".map(t, t + t)".repeat(30)),
            format!("size([[1]]{}) > 0", ".map(t, [t, t])".repeat(30)),
            format!("size([{}]) > 0", copies(33)),
            format!("[{0}] == ([{0}] == [{0}] ? [] : [])", copies(12)),
            "[value].all(a, [[a, a, a, a]].all(b, [[b, b, b, b]].all(c, size([c, c]) > 0)))".to_owned(),
            "size(value.items.map(i, value)) > 0".to_owned(),
            format!("size(value.items.map(i, '{}')) > 0", "a".repeat(1000)),
            format!("size(value.map(i, '{}' + string(i))) > 0", "a".repeat(50)),
        ] {
            assert_refused(&text, "more than 32 times");
        }
    }

    #[test]
    fn loops_are_limited() {
        let nested = |range: &str, depth| {
            format!("{}true{}", format!("{range}.all(i, ").repeat(depth), ")".repeat(depth))
        };
        assert_eq!(evaluate(&nested("value", 4), "[1, 2]"), Ok(true));
        assert_refused(&nested("value", 5), "more than 4 loops");
        assert_refused(&nested(&list(101), 3), "more than 1000000 iterations");
        assert_eq!(evaluate(&nested("value", 2), &list(300)), Ok(true));
        // `||` hides other failures, but not this one.
        let failure = evaluate(&format!("{} || true", nested("value", 2)), &list(1000)).unwrap_err();
        assert!(failure.contains("1000000"), "{failure}");
    }

    #[test]
    fn regular_expressions_share_one_limit() {
        let large = "value.matches('(a{100}){100}')";
        assert_eq!(evaluate(large, "a"), Ok(false));
        assert_refused(&[large; 100].join(" || "), "size limit");
        assert!(evaluate("'a'.matches(value)", "(a{1000}){100}").unwrap_err().contains("size limit"));
    }

    #[test]
    fn an_interrupt_ends_a_loop() {
        let predicate = Predicate::compile("value.all(i, i == 1)").unwrap();
        let record = Record { value: Some(b"[1, 1]"), ..Record::default() };
        assert_eq!(predicate.matcher().interrupted_by(&|| false).evaluate(record), Ok(true));
        assert!(predicate.matcher().interrupted_by(&|| true).evaluate(record).is_err());
    }
}
