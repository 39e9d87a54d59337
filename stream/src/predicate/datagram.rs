//! Predicates on datagrams, in the language of views. A packet worker evaluates them.

mod checks;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::net::Ipv4Addr;

use cel::common::ast::{EntryExpr, Expr};
use cel::{Context, ExecutionError, IdedExpr, Value};

use super::compiled::{Compiled, Input, NoResult, Scalar, TextBuffer};
use super::matcher::MAX_REASON;
use super::names::{Names, SEARCHES};
use super::{NoPredicate, fields, functions, limits, payload};
use crate::syslog::Syslog;

/// Number of a datagram's first bytes that a reason quotes.
const QUOTED_LEN: usize = 40;
const VARIABLES: [(&str, Variable); 6] = [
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
/// | `text`, `payload` | the whole datagram as a string, and as bytes |
/// | `severity`, `facility` | the two parts of syslog's priority; without one, the predicate fails where it needs them |
/// | `sender`, `number` | the source address as a string, and the running number of the datagram |
pub struct DatagramPredicate {
    source: String,
    compiled: Compiled<Variable>,
    expression: IdedExpr,
    /// The functions of the interpreter.
    context: Context<'static, 'static>,
    /// The variables besides `value` that the expression reads.
    variables: BTreeMap<&'static str, Variable>,
    reads_value: bool,
}

impl DatagramPredicate {
    /// Compiles a predicate, such as `severity <= 4`.
    ///
    /// # Errors
    /// If it cannot be compiled, has a comparison that is never true, or could hold a worker for long.
    pub fn compile(text: &str) -> Result<Self, NoPredicate> {
        let program = limits::parse(text)?;
        let mut expression = program.expression().clone();
        search_text_in_place_of_value(&mut expression);
        let names = Names::of(&expression);
        let variables = names.variables(&VARIABLES)?;
        checks::check(&expression, &names.calls).map_err(NoPredicate::Unsuitable)?;
        let mut context = Context::default();
        payload::add_methods(&mut context).map_err(NoPredicate::Call)?;
        functions::complete(&mut context, &names.calls).map_err(NoPredicate::Call)?;
        let reads_value = names.fields.is_none_or(|fields| !fields.is_empty());
        let compiled = Compiled::new(&expression, &VARIABLES);
        Ok(Self { source: text.to_owned(), compiled, expression, context, variables, reads_value })
    }

    /// Returns the text of the predicate.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Returns whether a datagram matches, or `None` if the predicate cannot be evaluated for it. Usual predicates allocate nothing.
    pub fn matches(&self, datagram: Datagram<'_>) -> Option<bool> {
        match self.compiled.evaluate(&datagram) {
            Ok(is_match) => Some(is_match),
            Err(NoResult::Fails) => None,
            Err(NoResult::NeedsInterpreter) => self.interpret(datagram).ok(),
        }
    }

    /// Returns the reason why the predicate cannot be evaluated for a datagram, or `None` if it can.
    pub fn failure(&self, datagram: Datagram<'_>) -> Option<String> {
        let reason = match self.interpret(datagram).err()? {
            // Only `severity` and `facility` can be missing.
            ExecutionError::UndeclaredReference(_) => {
                "the datagram has no syslog priority such as <11>".to_owned()
            }
            _ if self.reads_value && fields::read(datagram.json_bytes()).is_none() => {
                "the datagram is not JSON".to_owned()
            }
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
            let value = fields::read(datagram.json_bytes()).unwrap_or_else(|| datagram.text());
            context.add_variable_from_value("value", value);
        }
        for (name, variable) in &self.variables {
            if let Some(value) = datagram.cel_value(*variable) {
                context.add_variable_from_value(*name, value);
            }
        }
        match context.resolve(&self.expression)? {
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
    /// Returns the part that may be JSON. Python's `SysLogHandler` and some senders of GELF end a datagram with a zero byte.
    fn json_bytes(self) -> &'d [u8] {
        let payload = self.payload.trim_suffix(b"\0");
        Syslog::parse(payload).and_then(Syslog::json).unwrap_or(payload)
    }

    fn text(self) -> Value {
        String::from_utf8_lossy(self.payload).into_owned().into()
    }

    /// Returns the value of a variable for the interpreter, or `None` if the datagram lacks it.
    fn cel_value(self, variable: Variable) -> Option<Value> {
        Some(match variable {
            Variable::Text => self.text(),
            Variable::Payload => Value::Bytes(self.payload.to_vec().into()),
            Variable::Severity => Value::Int(Syslog::parse(self.payload)?.severity().into()),
            Variable::Facility => Value::Int(Syslog::parse(self.payload)?.facility().into()),
            Variable::Sender => self.sender.to_string().into(),
            Variable::Number => Value::Int(self.number.cast_signed()),
        })
    }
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
        let syslog = || Syslog::parse(self.payload).ok_or(NoResult::Fails);
        Ok(match variable {
            Variable::Text => Scalar::Text(self.payload),
            Variable::Payload => Scalar::Bytes(self.payload),
            Variable::Severity => Scalar::Int(syslog()?.severity().into()),
            Variable::Facility => Scalar::Int(syslog()?.facility().into()),
            Variable::Sender => {
                write!(buffer, "{}", self.sender).map_err(|_| NoResult::NeedsInterpreter)?;
                Scalar::Text(buffer.as_bytes())
            }
            Variable::Number => Scalar::Int(self.number.cast_signed()),
        })
    }
}

/// Turns a search such as `value.contains("a")` into `text.contains("a")`. One port often gets both plain lines and JSON, and the search
/// would fail for JSON.
fn search_text_in_place_of_value(expression: &mut IdedExpr) {
    match &mut expression.expr {
        Expr::Call(call) => {
            if SEARCHES.contains(&call.func_name.as_str())
                && let Some(subject) = call.target.as_deref_mut().or(call.args.first_mut())
                && matches!(&subject.expr, Expr::Ident(name) if name == "value")
            {
                subject.expr = Expr::Ident("text".to_owned());
            }
            call.target
                .as_deref_mut()
                .into_iter()
                .chain(&mut call.args)
                .for_each(search_text_in_place_of_value);
        }
        Expr::Select(select) => search_text_in_place_of_value(&mut select.operand),
        Expr::List(list) => list.elements.iter_mut().for_each(search_text_in_place_of_value),
        Expr::Map(map) => {
            for entry in &mut map.entries {
                if let EntryExpr::MapEntry(entry) = &mut entry.expr {
                    search_text_in_place_of_value(&mut entry.key);
                    search_text_in_place_of_value(&mut entry.value);
                }
            }
        }
        _ => {}
    }
}
