//! Evaluates usual predicates without the interpreter, and without allocating.
//!
//! An expression becomes a tree of [`Test`]s, which compare variables and fields of JSON with constants. Any other part of the expression
//! is [`Test::Interpreted`], and the caller needs the interpreter only if the result depends on that part.

mod builder;
mod scalar;

use std::cmp::Ordering;

use arrayvec::ArrayString;
use memchr::memmem::Finder;

pub(super) use self::scalar::Scalar;
use self::scalar::{Constant, Conversion};
use super::payload::PayloadTest;
use crate::json::scanner::each_member;

/// Maximum number of different fields of `value` that tests read. The interpreter reads further ones.
const MAX_FIELDS: usize = 16;
/// Maximum length of a compared JSON string that has escapes. The interpreter compares longer ones.
const MAX_UNESCAPED_LEN: usize = 2048;

/// Memory on the stack for a text that is not in the input as it is compared.
pub(super) type TextBuffer = ArrayString<MAX_UNESCAPED_LEN>;

/// The reason why a compiled expression has no result for an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoResult {
    /// The interpreter would fail too.
    Fails,
    /// The expression or the input is unusual, so only the interpreter can tell.
    NeedsInterpreter,
}

/// A record or a datagram. `V` identifies its variables besides `value`.
pub(super) trait Input<V> {
    /// Returns the bytes that are parsed as JSON for `value`.
    fn json(&self) -> Result<&[u8], NoResult>;

    /// Returns the value of a variable. It may write a text into `buffer`, which is empty.
    fn variable<'a>(&'a self, variable: V, buffer: &'a mut TextBuffer) -> Result<Scalar<'a>, NoResult>;
}

/// An expression as a tree of tests.
pub(super) struct Compiled<V> {
    root: Test<V>,
    /// The names of the fields of `value` that the tests read.
    field_names: Vec<String>,
}

/// A part of an expression that is true or false.
enum Test<V> {
    Constant(bool),
    And(Box<Self>, Box<Self>),
    Or(Box<Self>, Box<Self>),
    Not(Box<Self>),
    /// `has(value.a)`
    Has(Path),
    /// An operand that must itself be `true` or `false`.
    IsTrue(Operand<V>),
    /// `==` with one constant, or `in` with a list of them.
    IsOneOf(Operand<V>, Vec<Constant>),
    /// `<`, `<=`, `>` or `>=`. The function says whether an order makes the test true.
    Order(Operand<V>, fn(Ordering) -> bool, Constant),
    Contains(Operand<V>, Box<Finder<'static>>),
    StartsWith(Operand<V>, String),
    EndsWith(Operand<V>, String),
    Payload(Operand<V>, Box<PayloadTest>),
    Interpreted,
}

/// A part of an expression that a test compares.
enum Operand<V> {
    Variable(V),
    Field(Path),
    Converted(Box<Self>, Conversion),
}

/// A field of `value`, such as `value.request.path`.
struct Path {
    /// The index of the outermost name in [`Compiled::field_names`].
    outermost: usize,
    /// The further names.
    nested: Vec<String>,
}

impl<V: Copy> Compiled<V> {
    /// Returns the result of the expression for an input.
    pub(super) fn evaluate(&self, input: &dyn Input<V>) -> Result<bool, NoResult> {
        let mut evaluation =
            Evaluation { input, field_names: &self.field_names, fields: None, buffer: TextBuffer::new() };
        evaluation.test(&self.root)
    }
}

/// The JSON of each field in [`Compiled::field_names`], or `None` if the object lacks it.
type Fields<'i> = [Option<&'i str>; MAX_FIELDS];

/// The evaluation of an expression for one input.
struct Evaluation<'i, V> {
    input: &'i dyn Input<V>,
    field_names: &'i [String],
    /// `None` until a test needs a field. The JSON is scanned at most once.
    fields: Option<Result<Fields<'i>, NoResult>>,
    buffer: TextBuffer,
}

impl<'i, V: Copy> Evaluation<'i, V> {
    fn test(&mut self, test: &Test<V>) -> Result<bool, NoResult> {
        Ok(match test {
            Test::Constant(truth) => *truth,
            Test::And(left, right) => self.either_is(false, left, right)?,
            Test::Or(left, right) => self.either_is(true, left, right)?,
            Test::Not(inner) => !self.test(inner)?,
            Test::Has(path) => self.field(path)?.is_some(),
            Test::IsTrue(operand) => self.operand(operand)?.truth()?,
            Test::IsOneOf(operand, constants) => {
                let scalar = self.operand(operand)?;
                constants.iter().any(|constant| scalar.equals(constant))
            }
            Test::Order(operand, is_true, constant) => {
                self.operand(operand)?.order(constant)?.is_some_and(is_true)
            }
            Test::Contains(operand, part) => part.find(self.operand(operand)?.text()?).is_some(),
            Test::StartsWith(operand, start) => self.operand(operand)?.text()?.starts_with(start.as_bytes()),
            Test::EndsWith(operand, end) => self.operand(operand)?.text()?.ends_with(end.as_bytes()),
            Test::Payload(operand, test) => test.is_met(self.operand(operand)?.bytes()?),
            Test::Interpreted => return Err(NoResult::NeedsInterpreter),
        })
    }

    /// Evaluates `||` if `decisive` is `true`, and else `&&`. In CEL, a side with the decisive result hides a failure of the other side.
    fn either_is(&mut self, decisive: bool, left: &Test<V>, right: &Test<V>) -> Result<bool, NoResult> {
        let left = self.test(left);
        if left == Ok(decisive) {
            return left;
        }
        let right = self.test(right);
        if right == Ok(decisive) || right == Err(NoResult::NeedsInterpreter) {
            return right;
        }
        left.and(right)
    }

    fn operand(&mut self, operand: &Operand<V>) -> Result<Scalar<'_>, NoResult> {
        self.buffer.clear();
        match operand {
            Operand::Variable(variable) => self.input.variable(*variable, &mut self.buffer),
            Operand::Field(path) => {
                let json = self.field(path)?.ok_or(NoResult::Fails)?;
                Scalar::from_json(json, &mut self.buffer)
            }
            Operand::Converted(inner, conversion) => self.operand(inner)?.convert(*conversion),
        }
    }

    /// Returns the JSON of a field, or `None` if only the last name of its path is missing.
    fn field(&mut self, path: &Path) -> Result<Option<&'i str>, NoResult> {
        let fields = self.fields.get_or_insert_with(|| find_fields(self.input.json()?, self.field_names));
        let mut field = fields.as_ref().map_err(|reason| *reason)?[path.outermost];
        for name in &path.nested {
            let object = field.ok_or(NoResult::Fails)?;
            [field, ..] = find_fields(object.as_bytes(), std::slice::from_ref(name))?;
        }
        Ok(field)
    }
}

/// Finds the fields with these names in a JSON object. Of two fields with the same name, the last one counts.
fn find_fields<'j>(json: &'j [u8], names: &[String]) -> Result<Fields<'j>, NoResult> {
    if !json.trim_ascii_start().starts_with(b"{") {
        return Err(NoResult::Fails);
    }
    let json = std::str::from_utf8(json).map_err(|_| NoResult::NeedsInterpreter)?;
    let mut fields = [None; MAX_FIELDS];
    let keep_if_named = |name: &str, value: &'j str| {
        if let Some(index) = names.iter().position(|wanted| wanted == name) {
            fields[index] = Some(value);
        }
    };
    each_member(json, keep_if_named).ok_or(NoResult::NeedsInterpreter)?;
    Ok(fields)
}
