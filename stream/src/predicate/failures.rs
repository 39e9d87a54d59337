//! Records for which a predicate has no result, and what a view does with them.

use std::collections::BTreeSet;
use std::ops::Range;

use cel::common::ast::{Expr, operators};
use cel::{Context, ExecutionError, IdedExpr, Program, Value};

use super::matcher::MAX_REASON;
use crate::batch::{Batch, UNREADABLE_BATCH};
use crate::ranges::Failures;
use crate::schema;

/// What becomes of a record for which the predicate has no value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum OnError {
    /// The view leaves it out if it only lacks a field, and else ends in front of it.
    #[default]
    StopUnlessMissing,
    /// The view leaves it out.
    Drop,
    /// The view shows it.
    Pass,
    /// The view ends in front of it.
    Stop,
}

impl OnError {
    /// Returns whether any record can stop the view.
    #[inline]
    pub fn can_stop(self) -> bool {
        matches!(self, Self::StopUnlessMissing | Self::Stop)
    }

    pub(super) fn stops_at(self, failure: &Failure) -> bool {
        self == Self::Stop || (self == Self::StopUnlessMissing && !failure.is_missing_field)
    }
}

/// The reason why a predicate has no value for a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The reason in words. It may quote the record.
    pub reason: String,
    /// Whether nothing is wrong but that the record lacks a field or a header.
    pub is_missing_field: bool,
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self { reason, is_missing_field: false }
    }
}

/// The records that a run of a view could not evaluate.
#[derive(Debug, Default)]
pub struct Notes {
    /// Ids of schemas that the matcher did not have. Its results are not valid then: get the schemas, and match again.
    pub missing: BTreeSet<schema::Id>,
    /// The records without a result that the view has gone past.
    pub failures: Failures,
    /// The first record that stops the view. Results for later records are not valid.
    pub stop: Option<Stop>,
}

/// The place at which a view stops.
#[derive(Debug, PartialEq, Eq)]
pub struct Stop {
    /// The offsets of the record, or of the batch that cannot be read. A consumer can go on behind them.
    pub offsets: Range<i64>,
    /// The reason in words.
    pub reason: String,
}

impl Notes {
    /// Notes a batch that cannot be read, in a run for a consumer at the offset `from`.
    pub fn add_unreadable(&mut self, batch: Batch<'_>, on_error: OnError, from: i64) {
        let offsets = batch.base_offset().max(from)..batch.next_offset();
        if !offsets.is_empty() {
            self.add(offsets, batch.records() as u64, UNREADABLE_BATCH.to_owned().into(), on_error);
        }
    }

    pub(super) fn add(&mut self, offsets: Range<i64>, records: u64, failure: Failure, on_error: OnError) {
        if !on_error.stops_at(&failure) {
            self.failures += Failures { records, reason: Some(failure.reason.into()) };
        } else if self.stop.as_ref().is_none_or(|stop| offsets.start <= stop.offsets.start) {
            self.stop = Some(Stop { offsets, reason: failure.reason });
        }
    }
}

/// Returns the result of a predicate in the interpreter.
pub(super) fn execute(program: &Program, context: &Context<'_, '_>) -> Result<bool, Failure> {
    match truth(program.execute(context)) {
        // If both sides of `&&` or `||` fail, CEL reports only one of them.
        Err(failure) if failure.is_missing_field => execute_logic(program.expression(), context),
        result => result,
    }
}

/// Evaluates `&&`, `||` and `!` as CEL does, but never lets a missing field hide another failure.
fn execute_logic(expression: &IdedExpr, context: &Context<'_, '_>) -> Result<bool, Failure> {
    let Expr::Call(call) = &expression.expr else { return truth(context.resolve(expression)) };
    let (decisive, left, right) = match (call.func_name.as_str(), call.args.as_slice()) {
        (operators::LOGICAL_NOT, [inner]) => return Ok(!execute_logic(inner, context)?),
        (operators::LOGICAL_AND, [left, right]) => (false, left, right),
        (operators::LOGICAL_OR, [left, right]) => (true, left, right),
        _ => return truth(context.resolve(expression)),
    };
    let left = execute_logic(left, context);
    if left == Ok(decisive) {
        return left;
    }
    match (left, execute_logic(right, context)) {
        (_, Ok(right)) if right == decisive => Ok(decisive),
        (Err(left), right) if right.is_ok() || !left.is_missing_field => Err(left),
        (_, right) => right,
    }
}

fn truth(result: Result<Value, ExecutionError>) -> Result<bool, Failure> {
    match result {
        Ok(Value::Bool(truth)) => Ok(truth),
        Ok(other) => Err(format!("the result is a {}, not true or false", other.type_of()).into()),
        Err(error) => Err(Failure {
            reason: error.to_string().chars().take(MAX_REASON).collect(),
            is_missing_field: matches!(error, ExecutionError::NoSuchKey(_)),
        }),
    }
}
