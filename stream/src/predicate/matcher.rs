//! Evaluates a predicate for the records of a partition.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;

use cel::{Context, Interrupt, Value};
use chrono::DateTime;

use super::Predicate;
use super::compiled::{Input, NoResult, Scalar, TextBuffer};
use super::failures::{self, Failure, Notes, OnError};
use super::fields::{self, Field};
use crate::allowance::{Allowance, Excess};
use crate::batch::{Batch, Filter, Record, Verdict};
use crate::schema::{self, Framed, Schemas, Side};

/// The end of CEL's timestamps, in milliseconds since 1970. The crate `cel` can panic when it adds to a later one.
const YEAR_10000: i64 = 253_402_300_800_000;
/// Characters of a reason, at most. It may quote a value.
pub(super) const MAX_REASON: usize = 200;
/// Compiled tests ask the interrupt once for this many records, because reading a clock can take as long as a test.
const RECORDS_PER_INTERRUPT: u64 = 64;
pub(super) const VARIABLES: [(&str, Variable); 5] = [
    ("key", Variable::Key),
    ("headers", Variable::Headers),
    ("timestamp", Variable::Timestamp),
    ("partition", Variable::Partition),
    ("offset", Variable::Offset),
];

/// A variable besides `value`.
#[derive(Clone, Copy)]
pub(super) enum Variable {
    Key,
    Headers,
    Timestamp,
    Partition,
    Offset,
}

/// Evaluates a predicate for many records.
pub struct Matcher<'p> {
    predicate: &'p Predicate,
    partition: i32,
    /// `None` without a registry.
    schemas: Option<&'p Schemas>,
    on_error: OnError,
    /// The offset of the first record that can stop the view.
    from: i64,
    has_tombstones: bool,
    /// The result of [`Self::may_delete_a_match`] for all records, if the predicate does not read the key.
    any_key_may_match: OnceCell<bool>,
    interrupt: Option<&'p dyn Interrupt>,
    allowance: Allowance,
    excess: Cell<Option<Excess>>,
    /// The number of records that compiled tests have seen.
    tested: Cell<u64>,
    notes: RefCell<Notes>,
}

/// The value of a record.
enum Decoded<'p> {
    Whole(Value),
    /// The fields of a JSON object that the predicate names.
    Fields(Vec<(&'p Field, Value)>),
}

impl<'p> Matcher<'p> {
    pub(super) fn new(predicate: &'p Predicate) -> Self {
        let (on_error, notes) = Default::default();
        Self {
            predicate,
            partition: 0,
            schemas: None,
            on_error,
            from: 0,
            has_tombstones: false,
            any_key_may_match: OnceCell::new(),
            interrupt: None,
            allowance: Allowance::FULL,
            excess: Cell::new(None),
            tested: Cell::new(0),
            notes,
        }
    }

    /// Sets the variable `partition`.
    #[must_use]
    pub fn in_partition(self, partition: i32) -> Self {
        Self { partition, ..self }
    }

    /// Decodes values by these schemas. `None` if there is no registry.
    #[must_use]
    pub fn with_schemas(self, schemas: Option<&'p Schemas>) -> Self {
        Self { schemas, ..self }
    }

    /// Sets what becomes of records without a result. If they [can stop](OnError::can_stop) the view, records before the offset `from` are
    /// left out unseen, so that a consumer can skip one that stops it.
    #[must_use]
    pub fn on_error(self, on_error: OnError, from: i64) -> Self {
        Self { on_error, from, ..self }
    }

    /// Keeps tombstones, and turns records that do not match into tombstones, unless their key and partition alone make the predicate false.
    #[must_use]
    pub fn with_tombstones(self, has_tombstones: bool) -> Self {
        Self { has_tombstones, ..self }
    }

    /// Gives up with [`Excess::Memory`] at a batch or a record that needs more than this.
    #[must_use]
    pub fn within(self, allowance: Allowance) -> Self {
        Self { allowance, ..self }
    }

    /// Gives up with [`Excess::Time`], also inside a loop of the predicate, as soon as `is_over` returns `true`.
    #[must_use]
    pub fn interrupted_by(self, is_over: &'p (impl Fn() -> bool + Send + Sync)) -> Self {
        Self { interrupt: Some(is_over), ..self }
    }

    /// Returns the notes on all records so far.
    pub fn into_notes(self) -> Notes {
        self.notes.into_inner()
    }

    /// Returns whether a view shows a record unchanged.
    pub fn keeps(&self, record: Record<'_>) -> bool {
        self.judge(record.value.unwrap_or_default())(record) == Verdict::Keep
    }

    /// Returns the value of the predicate for a record, without the search in bytes and the compiled tests.
    ///
    /// # Errors
    /// The reason why it has none.
    pub fn evaluate(&self, record: Record<'_>) -> Result<bool, Failure> {
        self.check_size(record)?;
        let result = match record.value {
            Some(_) => self.interpret(record, self.decode(record)),
            // That a tombstone has no fields is no fault of its producer.
            None => Ok(self.interpret(record, Ok(Decoded::Whole(Value::Null))) == Ok(true)),
        };
        self.check_time();
        result
    }

    /// Checks the size of the parts of a record that the predicate reads.
    fn check_size(&self, record: Record<'_>) -> Result<(), String> {
        let variables = self.predicate.variables.values().map(|variable| match variable {
            Variable::Key => record.key.unwrap_or_default().len(),
            Variable::Headers => record.headers.len(),
            Variable::Timestamp | Variable::Partition | Variable::Offset => 0,
        });
        let bytes = variables.sum::<usize>() + self.needed_value(record).unwrap_or_default().len();
        if bytes <= self.allowance.max_record_bytes() {
            return Ok(());
        }
        let max_bytes = Allowance::FULL.max_record_bytes();
        if bytes <= max_bytes {
            self.excess.set(Some(Excess::Memory));
        }
        Err(format!("a record is larger than the limit of {} MiB", max_bytes >> 20))
    }

    fn check_time(&self) {
        if self.interrupt.is_some_and(Interrupt::is_interrupted) {
            self.excess.set(Some(Excess::Time));
        }
    }

    /// Returns the value of a record, if the predicate reads it.
    fn needed_value<'r>(&self, record: Record<'r>) -> Option<&'r [u8]> {
        record.value.filter(|_| self.predicate.fields.as_ref().is_none_or(|fields| !fields.is_empty()))
    }

    fn decode(&self, record: Record<'_>) -> Result<Decoded<'p>, String> {
        let named = self.predicate.fields.as_deref();
        let Some(value) = self.needed_value(record) else {
            return Ok(Decoded::Whole(Value::Null));
        };
        let json = |json| match named {
            Some(named) => fields::read_some(json, named).map(Decoded::Fields),
            None => fields::read(json).map(Decoded::Whole),
        };
        let as_text = || Decoded::Whole(text(Some(value)));
        match (Framed::of(record, Side::Value), self.schemas) {
            (None, _) => Ok(json(value).unwrap_or_else(as_text)),
            (Some(framed), Some(schemas)) => self.by_schema(framed, schemas).map(Decoded::Whole),
            // A predicate such as `value.contains("a")` works on any bytes.
            (Some(Framed { id, data, .. }), None) => {
                json(data).or_else(|| named.is_none().then(as_text)).ok_or_else(|| {
                    format!("a value has schema {id} and is not JSON; set `schema_registry` in [kafka]")
                })
            }
        }
    }

    fn by_schema(&self, framed: Framed<'_>, schemas: &Schemas) -> Result<Value, String> {
        let Framed { id, side, .. } = framed;
        match schemas.get(&id) {
            Some(Some(schema)) => schema
                .decode(&framed.body(), &self.predicate.usage)
                .ok_or_else(|| format!("a {side} does not match its schema, {id}")),
            Some(None) => Err(format!("the registry has no schema {id}")),
            None => {
                self.notes.borrow_mut().missing.insert(id);
                Err(format!("schema {id} is not loaded"))
            }
        }
    }

    fn interpret(&self, record: Record<'_>, value: Result<Decoded<'_>, String>) -> Result<bool, Failure> {
        let mut context = self.predicate.context.new_inner_scope();
        if let Some(interrupt) = self.interrupt {
            context.set_interrupt(interrupt);
        }
        // `key == "a" || value.b` can be true without a value, or without a key.
        let mut undecodable = value.map(|value| value.bind(&mut context)).err();
        for (name, variable) in &self.predicate.variables {
            match self.variable(*variable, record) {
                Ok(value) => context.add_variable_from_value(*name, value),
                Err(reason) => undecodable = Some(reason),
            }
        }
        failures::execute(&self.predicate.program, &context)
            .map_err(|failure| undecodable.map_or(failure, Failure::from))
    }

    /// Returns whether an earlier record with the key of this one may have matched. Only the key and the partition are the same.
    fn may_delete_a_match(&self, record: Record<'_>) -> bool {
        if !self.predicate.variables.values().any(|variable| matches!(variable, Variable::Key)) {
            return *self.any_key_may_match.get_or_init(|| self.key_may_match(record));
        }
        self.check_size(Record { key: record.key, ..Record::default() }).is_err()
            || self.key_may_match(record)
    }

    fn key_may_match(&self, record: Record<'_>) -> bool {
        let mut context = self.predicate.context.new_inner_scope();
        if let Some(interrupt) = self.interrupt {
            context.set_interrupt(interrupt);
        }
        for (name, variable) in &self.predicate.variables {
            if matches!(variable, Variable::Key | Variable::Partition)
                && let Ok(value) = self.variable(*variable, record)
            {
                context.add_variable_from_value(*name, value);
            }
        }
        let result = self.predicate.program.execute(&context);
        self.check_time();
        !matches!(result, Ok(Value::Bool(false)))
    }

    fn variable(&self, variable: Variable, record: Record<'_>) -> Result<Value, String> {
        Ok(match variable {
            Variable::Key => self.key(record)?,
            Variable::Headers => {
                let header = |(name, value)| (String::from_utf8_lossy(name).into_owned(), text(value));
                record.each_header().map(header).collect::<HashMap<_, _>>().into()
            }
            Variable::Timestamp => DateTime::from_timestamp_millis(record.timestamp)
                .filter(|_| (0..YEAR_10000).contains(&record.timestamp))
                .map_or(Value::Null, |time| Value::Timestamp(time.fixed_offset())),
            Variable::Partition => Value::Int(self.partition.into()),
            Variable::Offset => Value::Int(record.offset),
        })
    }

    fn key(&self, record: Record<'_>) -> Result<Value, String> {
        // No schema has the id 0, and small numbers of eight bytes look as if they began with it.
        let framed = Framed::of(record, Side::Key).filter(|framed| framed.id != schema::Id::Key(0));
        let Some((framed, schemas)) = framed.zip(self.schemas) else {
            return Ok(text(record.key));
        };
        match self.by_schema(framed, schemas) {
            Ok(key @ Value::String(_)) => Ok(key),
            Ok(_) if self.predicate.usage.searches_key => Ok(text(record.key)),
            // A binary key, such as a number, may only look as if it began with an id.
            Err(_) if record.key != Some(framed.data) => Ok(text(record.key)),
            decoded => decoded,
        }
    }

    /// Returns whether the search in bytes may rule out a record.
    #[inline]
    fn is_searchable(&self, record: Record<'_>) -> bool {
        // `Pass` and `Stop` must find each failure. Avro and Protobuf do not spell out their enums.
        matches!(self.on_error, OnError::StopUnlessMissing | OnError::Drop)
            && (self.schemas.is_none() || Framed::of(record, Side::Value).is_none())
    }

    /// Returns the verdict on a record that the search in bytes has not ruled out.
    fn verdict(&self, record: Record<'_>) -> Verdict {
        let failure = match self.result(record) {
            Ok(true) => return Verdict::Keep,
            Ok(false) => return self.verdict_without_match(record),
            Err(_) if self.excess().is_some() => return Verdict::Drop,
            Err(failure) => failure,
        };
        let verdict = match self.on_error {
            OnError::Pass => Verdict::Keep,
            on_error if on_error.stops_at(&failure) => Verdict::Drop,
            _ => self.verdict_without_match(record),
        };
        let offsets = record.offset..record.offset.saturating_add(1);
        self.notes.borrow_mut().add(offsets, 1, failure, self.on_error);
        verdict
    }

    #[inline]
    fn verdict_without_match(&self, record: Record<'_>) -> Verdict {
        if self.has_tombstones && record.key.is_some() && self.may_delete_a_match(record) {
            Verdict::Tombstone
        } else {
            Verdict::Drop
        }
    }

    fn result(&self, record: Record<'_>) -> Result<bool, Failure> {
        if record.value.is_none() {
            return self.evaluate(record);
        }
        self.tested.update(|tested| tested + 1);
        if self.tested.get().is_multiple_of(RECORDS_PER_INTERRUPT) {
            self.check_time();
        }
        // The interpreter also runs for a failure, to find its reason.
        let input = RecordInput { record, partition: self.partition, has_schemas: self.schemas.is_some() };
        self.predicate.compiled.evaluate(&input).or_else(|_| self.evaluate(record))
    }
}

/// A record with a value, as the input of compiled tests. They leave schemas, headers and timestamps to the interpreter.
struct RecordInput<'r> {
    record: Record<'r>,
    partition: i32,
    has_schemas: bool,
}

impl Input<Variable> for RecordInput<'_> {
    fn json(&self) -> Result<&[u8], NoResult> {
        match Framed::of(self.record, Side::Value) {
            None => self.record.value.ok_or(NoResult::NeedsInterpreter),
            Some(_) if self.has_schemas => Err(NoResult::NeedsInterpreter),
            Some(framed) => Ok(framed.data),
        }
    }

    fn variable<'a>(&'a self, variable: Variable, _: &'a mut TextBuffer) -> Result<Scalar<'a>, NoResult> {
        match variable {
            Variable::Key if self.has_schemas && Framed::of(self.record, Side::Key).is_some() => {
                Err(NoResult::NeedsInterpreter)
            }
            Variable::Key => Ok(self.record.key.map_or(Scalar::Null, Scalar::Text)),
            Variable::Partition => Ok(Scalar::Int(self.partition.into())),
            Variable::Offset => Ok(Scalar::Int(self.record.offset)),
            Variable::Headers | Variable::Timestamp => Err(NoResult::NeedsInterpreter),
        }
    }
}

impl Decoded<'_> {
    fn bind(self, context: &mut Context<'_, '_>) {
        match self {
            Self::Whole(value) => context.add_variable_from_value("value", value),
            // CEL finds the variable `value.status` before the field `status` of `value`, and much faster.
            Self::Fields(fields) => {
                context.add_variable_from_value("value", HashMap::<String, Value>::new());
                for (field, value) in fields {
                    context.add_variable_from_value(field.variable.as_str(), value);
                }
            }
        }
    }
}

impl Filter for Matcher<'_> {
    #[inline]
    fn judge<'a>(&'a self, records: &'a [u8]) -> impl FnMut(Record<'a>) -> Verdict + 'a {
        let mut search = self.predicate.needed.search(records);
        move |record| {
            if self.on_error.can_stop() && (record.offset < self.from || self.notes.borrow().stop.is_some()) {
                return Verdict::Drop;
            }
            if self.is_searchable(record) && record.value.is_some_and(|value| search.rules_out(value)) {
                return self.verdict_without_match(record);
            }
            self.verdict(record)
        }
    }

    fn cannot_read(&self, batch: Batch<'_>) {
        self.notes.borrow_mut().add_unreadable(batch, self.on_error, self.from);
    }

    fn allowance(&self) -> Allowance {
        self.allowance
    }

    #[inline]
    fn excess(&self) -> Option<Excess> {
        self.excess.get()
    }
}

fn text(bytes: Option<&[u8]>) -> Value {
    bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned()).into()
}

#[cfg(test)]
mod tests;
