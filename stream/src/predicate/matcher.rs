//! Evaluates a predicate for the records of a partition.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use cel::{Context, Value};
use chrono::DateTime;

use super::fields::{self, Field};
use super::names::Variable;
use super::{Predicate, simple};
use crate::batch::{Filter, Record};
use crate::schema::{self, Schemas};

/// The end of CEL's timestamps, in milliseconds since 1970. The crate `cel` can panic when it adds to a later one.
const YEAR_10000: i64 = 253_402_300_800_000;

/// Evaluates a predicate for many records.
pub struct Matcher<'p> {
    predicate: &'p Predicate,
    partition: i32,
    /// `None` without a registry.
    schemas: Option<&'p Schemas>,
    notes: RefCell<Notes>,
}

/// The values that a matcher could not decode.
#[derive(Debug, Default)]
pub struct Notes {
    /// Ids of schemas that the matcher did not have. Its results are not valid then: get the schemas, and match again.
    pub missing: BTreeSet<u32>,
    /// The reason why the last such value could not be decoded.
    pub undecodable: Option<String>,
}

/// The value of a record.
enum Decoded<'p> {
    Whole(Value),
    /// The fields of a JSON object that the predicate names.
    Fields(Vec<(&'p Field, Value)>),
}

impl<'p> Matcher<'p> {
    pub(super) fn new(predicate: &'p Predicate) -> Self {
        Self { predicate, partition: 0, schemas: None, notes: RefCell::default() }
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

    /// Returns the notes on all records so far.
    pub fn into_notes(self) -> Notes {
        self.notes.into_inner()
    }

    /// Returns the value of the predicate for a record.
    ///
    /// # Errors
    /// The reason why it has none.
    pub fn evaluate(&self, record: Record<'_>) -> Result<bool, String> {
        self.interpret(record, self.decode(record))
    }

    fn decode(&self, record: Record<'_>) -> Result<Decoded<'p>, String> {
        let named = self.predicate.fields.as_deref();
        let Some(value) = record.value.filter(|_| named.is_none_or(|fields| !fields.is_empty())) else {
            return Ok(Decoded::Whole(Value::Null));
        };
        let json = |json| match named {
            Some(named) => fields::read_some(json, named).map(Decoded::Fields),
            None => fields::read(json).map(Decoded::Whole),
        };
        let as_text = || Decoded::Whole(text(Some(value)));
        let Some((id, data)) = schema::split(value) else { return Ok(json(value).unwrap_or_else(as_text)) };
        let decoded = match self.schemas.map(|schemas| schemas.get(&id)) {
            Some(Some(Some(schema))) => schema
                .decode(data)
                .map(Decoded::Whole)
                .ok_or_else(|| format!("a value does not fit its schema, {id}")),
            Some(Some(None)) => Err(format!("the registry has no schema {id}")),
            Some(None) => {
                self.notes.borrow_mut().missing.insert(id);
                Err(format!("schema {id} is not loaded"))
            }
            // A predicate such as `value.contains("a")` works on any bytes.
            None => json(data).or_else(|| named.is_none().then(as_text)).ok_or_else(|| {
                format!("a value has schema {id} and is no JSON; set `schema_registry` in [kafka]")
            }),
        };
        decoded.inspect_err(|reason| self.notes.borrow_mut().undecodable = Some(reason.clone()))
    }

    fn interpret(&self, record: Record<'_>, value: Result<Decoded<'_>, String>) -> Result<bool, String> {
        let mut context = self.predicate.context.new_inner_scope();
        for (name, variable) in &self.predicate.variables {
            context.add_variable_from_value(*name, self.variable(*variable, record));
        }
        // `key == "a" || value.b` can be true without a value.
        let undecodable = value.map(|value| value.bind(&mut context)).err();
        match self.predicate.program.execute(&context) {
            Ok(Value::Bool(truth)) => Ok(truth),
            Ok(other) => Err(format!("the result is a {}, not true or false", other.type_of())),
            Err(error) => Err(undecodable.unwrap_or_else(|| error.to_string())),
        }
    }

    fn variable(&self, variable: Variable, record: Record<'_>) -> Value {
        match variable {
            Variable::Key => text(record.key),
            Variable::Headers => {
                let header = |(name, value)| (String::from_utf8_lossy(name).into_owned(), text(value));
                record.each_header().map(header).collect::<HashMap<_, _>>().into()
            }
            Variable::Timestamp => DateTime::from_timestamp_millis(record.timestamp)
                .filter(|_| (0..YEAR_10000).contains(&record.timestamp))
                .map_or(Value::Null, |time| Value::Timestamp(time.fixed_offset())),
            Variable::Partition => Value::Int(self.partition.into()),
            Variable::Offset => Value::Int(record.offset),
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
    fn candidates<'a>(&'a self, records: &'a [u8]) -> impl FnMut(Range<usize>) -> bool + 'a {
        let mut has_text = self.predicate.needed.candidates(records);
        // Avro and Protobuf do not spell out their enums. The first record is always looked at, to notice that a registry is needed.
        move |range| self.schemas.is_some() || range.start == 0 || has_text(range)
    }

    /// A record without the fields that the predicate names does not match.
    fn keeps(&self, record: Record<'_>) -> bool {
        let bytes = record.value.unwrap_or_default();
        let may_be_binary =
            schema::split(bytes).is_some_and(|(_, data)| self.schemas.is_some() || !data.starts_with(b"{"));
        if !may_be_binary && !self.predicate.needed.may_match(bytes) {
            return false;
        }
        let value = self.decode(record);
        if let Ok(Decoded::Fields(fields)) = &value
            && let Some(truth) = simple::evaluate(self.predicate.program.expression(), fields)
        {
            return truth;
        }
        self.interpret(record, value) == Ok(true)
    }
}

fn text(bytes: Option<&[u8]>) -> Value {
    bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned()).into()
}
