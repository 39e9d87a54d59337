//! Predicates on datagrams, in the language of views. A packet worker evaluates them.

mod checks;
mod rewrite;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::net::Ipv4Addr;

use arrayvec::ArrayString;
use cel::{Context, ExecutionError, IdedExpr, Value};

use super::compiled::{Compiled, Input, NoResult, Scalar, TextBuffer};
use super::matcher::MAX_REASON;
use super::names::Names;
use super::{NoPredicate, fields, functions, limits, payload};
use crate::syslog::{LogLine, Priority};

/// Number of a datagram's first bytes that a reason quotes.
const QUOTED_LEN: usize = 40;
/// Maximum length of JSON whose bytes that are not UTF-8 are replaced on the stack. The interpreter reads longer JSON.
const MAX_REPAIRED_LEN: usize = 16 << 10;
const VARIABLES: [(&str, Variable); 8] = [
    ("message", Variable::Message),
    ("program", Variable::Program),
    ("text", Variable::Text),
    ("payload", Variable::Payload),
    ("severity", Variable::Severity),
    ("facility", Variable::Facility),
    ("sender", Variable::Sender),
    ("number", Variable::Number),
];

/// A variable besides `value`.
#[derive(Clone, Copy)]
enum Variable {
    Message,
    Program,
    Text,
    Payload,
    Severity,
    Facility,
    Sender,
    Number,
}

/// The input of a [`DatagramPredicate`].
#[derive(Clone, Copy, Debug)]
pub struct Datagram<'d> {
    /// The bytes after the UDP header.
    pub payload: &'d [u8],
    /// The source address.
    pub sender: Ipv4Addr,
    /// The number of datagrams that the filter has seen before this one.
    pub number: u64,
}

/// A compiled predicate on datagrams.
///
/// | variable | meaning |
/// |---|---|
/// | `value` | the JSON of the datagram, which may follow a syslog header, or else `text`; a search such as `value.contains` always uses `text` |
/// | `message`, `program` | the text after the syslog header, and the name in its tag; without a header, the whole text and an empty string |
/// | `text`, `payload` | the whole datagram as a string, and as bytes |
/// | `severity`, `facility` | the two parts of syslog's priority; without one, the predicate fails where it needs them |
/// | `sender`, `number` | the source address as a string, and the running number of the datagram |
pub struct DatagramPredicate {
    source: String,
    expression: Expression,
    /// The expression for [plain lines](Datagram::is_plain_line), in which `has()` is false. `None` if it tests for no field.
    for_plain_lines: Option<Expression>,
    /// The functions of the interpreter.
    context: Context<'static, 'static>,
    /// The variables besides `value` that the expression reads.
    variables: BTreeMap<&'static str, Variable>,
    reads_value: bool,
}

/// An expression for the interpreter, and as compiled tests.
struct Expression {
    tree: IdedExpr,
    compiled: Compiled<Variable>,
}

impl Expression {
    fn new(tree: IdedExpr) -> Self {
        Self { compiled: Compiled::new(&tree, &VARIABLES), tree }
    }
}

impl DatagramPredicate {
    /// Compiles a predicate, such as `severity <= 4`.
    ///
    /// # Errors
    /// If it cannot be compiled, has a comparison that is never true, or could hold a worker for long.
    pub fn compile(text: &str) -> Result<Self, NoPredicate> {
        let program = limits::parse(text)?;
        let mut expression = program.expression().clone();
        rewrite::search_text_in_place_of_value(&mut expression);
        let names = Names::of(&expression);
        let variables = names.variables(&VARIABLES)?;
        checks::check(&expression, &names.calls).map_err(NoPredicate::Unsuitable)?;
        let mut context = Context::default();
        payload::add_methods(&mut context).map_err(NoPredicate::Call)?;
        functions::complete(&mut context, &names.calls).map_err(NoPredicate::Call)?;
        let reads_value = names.fields.is_none_or(|fields| !fields.is_empty());
        let for_plain_lines = rewrite::without_fields(&expression).map(Expression::new);
        let expression = Expression::new(expression);
        Ok(Self { source: text.to_owned(), expression, for_plain_lines, context, variables, reads_value })
    }

    /// Returns the text of the predicate.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Returns whether a datagram matches, or `None` if the predicate cannot be evaluated for it. Usual predicates allocate nothing.
    pub fn matches(&self, datagram: Datagram<'_>) -> Option<bool> {
        let mut result = self.expression.compiled.evaluate(&datagram);
        // A result that did not depend on `has()` holds for a plain line too, so most datagrams need no second look at their header.
        if result.is_err()
            && let Some(expression) = self.expression_if_plain(datagram)
        {
            result = expression.compiled.evaluate(&datagram);
        }
        match result {
            Ok(is_match) => Some(is_match),
            Err(NoResult::Fails) => None,
            Err(NoResult::NeedsInterpreter) => self.matches_unusual(datagram),
        }
    }

    /// Like [`Self::matches`], after the compiled tests have given up. They do so for JSON that is not UTF-8, such as nginx's with a
    /// header in Latin-1, and then get a valid copy. This is not inlined, so that other datagrams do not pay for the copy's stack.
    #[inline(never)]
    fn matches_unusual(&self, datagram: Datagram<'_>) -> Option<bool> {
        let mut json = ArrayString::new();
        if self.reads_value && repair_utf8(datagram.json_bytes(), &mut json) {
            match self.expression.compiled.evaluate(&Repaired { datagram, json: &json }) {
                Ok(is_match) => return Some(is_match),
                Err(NoResult::Fails) => return None,
                Err(NoResult::NeedsInterpreter) => {}
            }
        }
        self.interpret(datagram).ok()
    }

    /// Returns the expression for plain lines, if there is one and the datagram is such a line.
    fn expression_if_plain(&self, datagram: Datagram<'_>) -> Option<&Expression> {
        let expression = self.for_plain_lines.as_ref()?;
        datagram.is_plain_line().then_some(expression)
    }

    /// Returns the reason why the predicate cannot be evaluated for a datagram, or `None` if it can.
    pub fn failure(&self, datagram: Datagram<'_>) -> Option<String> {
        let reason = match self.interpret(datagram).err()? {
            // Only `severity` and `facility` can be missing.
            ExecutionError::UndeclaredReference(_) => {
                "the datagram has no syslog priority such as <11>".to_owned()
            }
            _ if self.reads_value && datagram.is_plain_line() => {
                "the message is not JSON; has() is false for such a line, and `message` has its text"
                    .to_owned()
            }
            _ if self.reads_value && datagram.json_value().is_none() => "the datagram is not JSON".to_owned(),
            ExecutionError::NoSuchKey(name) => {
                format!("the field `{name}` is missing; has() tests for a field")
            }
            ExecutionError::NoSuchOverload(call)
                if call.argument_types() == ["string", "int"]
                    || call.argument_types() == ["string", "double"] =>
            {
                "a string is compared with a number; int() and double() convert a string".to_owned()
            }
            error => error.to_string(),
        };
        let reason: String = reason.chars().take(MAX_REASON).collect();
        let start = &datagram.payload[..datagram.payload.len().min(QUOTED_LEN)];
        Some(format!("{reason} (the datagram begins with `{}`)", start.escape_ascii()))
    }

    /// Like [`Self::matches`], but always uses the interpreter, which defines the result.
    ///
    /// # Errors
    /// If the predicate cannot be evaluated for the datagram.
    pub fn interpret(&self, datagram: Datagram<'_>) -> Result<bool, ExecutionError> {
        let mut context = self.context.new_inner_scope();
        if self.reads_value {
            let value = datagram.json_value().unwrap_or_else(|| string(datagram.payload));
            context.add_variable_from_value("value", value);
        }
        for (name, variable) in &self.variables {
            if let Some(value) = datagram.cel_value(*variable) {
                context.add_variable_from_value(*name, value);
            }
        }
        let expression = self.expression_if_plain(datagram).unwrap_or(&self.expression);
        match context.resolve(&expression.tree)? {
            Value::Bool(is_match) => Ok(is_match),
            other => Err(ExecutionError::UnexpectedType {
                got: other.type_of().to_string(),
                want: "bool".to_owned(),
            }),
        }
    }
}

impl fmt::Debug for DatagramPredicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.source.fmt(f)
    }
}

impl<'d> Datagram<'d> {
    /// Returns whether this is a syslog line whose message does not begin as a JSON object does. Such a line has no fields.
    /// A datagram without a header may have them in a form that cannot be read, such as gzip.
    fn is_plain_line(self) -> bool {
        let line = LogLine::parse(self.payload);
        line.has_header() && line.json().is_none()
    }

    /// Returns the part that may be JSON. After a syslog header, only an object counts.
    fn json_bytes(self) -> &'d [u8] {
        let line = LogLine::parse(self.payload);
        line.json().unwrap_or_else(|| if line.has_header() { b"" } else { line.message() })
    }

    fn json_value(self) -> Option<Value> {
        fields::read(String::from_utf8_lossy(self.json_bytes()).as_bytes())
    }

    /// Returns the value of a variable for the interpreter, or `None` if the datagram lacks it.
    fn cel_value(self, variable: Variable) -> Option<Value> {
        Some(match variable {
            Variable::Message => string(LogLine::parse(self.payload).message()),
            Variable::Program => string(LogLine::parse(self.payload).program()),
            Variable::Text => string(self.payload),
            Variable::Payload => Value::Bytes(self.payload.to_vec().into()),
            Variable::Severity => Value::Int(Priority::parse(self.payload)?.severity().into()),
            Variable::Facility => Value::Int(Priority::parse(self.payload)?.facility().into()),
            Variable::Sender => self.sender.to_string().into(),
            Variable::Number => Value::Int(self.number.cast_signed()),
        })
    }
}

/// Returns a string of CEL, with U+FFFD in place of bytes that are not UTF-8.
fn string(bytes: &[u8]) -> Value {
    String::from_utf8_lossy(bytes).into_owned().into()
}

/// Copies a text with U+FFFD in place of bytes that are not UTF-8. Returns `false` if it has no such bytes, or does not fit.
fn repair_utf8(text: &[u8], copy: &mut ArrayString<MAX_REPAIRED_LEN>) -> bool {
    std::str::from_utf8(text).is_err()
        && text.utf8_chunks().all(|chunk| {
            let replacement = if chunk.invalid().is_empty() { "" } else { "\u{fffd}" };
            copy.try_push_str(chunk.valid()).and(copy.try_push_str(replacement)).is_ok()
        })
}

impl Input<Variable> for Datagram<'_> {
    fn json(&self) -> Result<&[u8], NoResult> {
        Ok(self.json_bytes())
    }

    fn variable<'a>(
        &'a self,
        variable: Variable,
        buffer: &'a mut TextBuffer,
    ) -> Result<Scalar<'a>, NoResult> {
        let priority = || Priority::parse(self.payload).ok_or(NoResult::Fails);
        Ok(match variable {
            Variable::Message => Scalar::Text(LogLine::parse(self.payload).message()),
            Variable::Program => Scalar::Text(LogLine::parse(self.payload).program()),
            Variable::Text => Scalar::Text(self.payload),
            Variable::Payload => Scalar::Bytes(self.payload),
            Variable::Severity => Scalar::Int(priority()?.severity().into()),
            Variable::Facility => Scalar::Int(priority()?.facility().into()),
            Variable::Sender => {
                write!(buffer, "{}", self.sender).map_err(|_| NoResult::NeedsInterpreter)?;
                Scalar::Text(buffer.as_bytes())
            }
            Variable::Number => Scalar::Int(self.number.cast_signed()),
        })
    }
}

/// A datagram with a copy of its JSON that is valid UTF-8.
struct Repaired<'a> {
    datagram: Datagram<'a>,
    json: &'a str,
}

impl Input<Variable> for Repaired<'_> {
    fn json(&self) -> Result<&[u8], NoResult> {
        Ok(self.json.as_bytes())
    }

    fn variable<'a>(
        &'a self,
        variable: Variable,
        buffer: &'a mut TextBuffer,
    ) -> Result<Scalar<'a>, NoResult> {
        self.datagram.variable(variable, buffer)
    }
}
