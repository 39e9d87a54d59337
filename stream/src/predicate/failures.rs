//! Records for which a predicate has no result, and what a view does with them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use cel::common::ast::{ComprehensionExpr, Expr, operators};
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

/// Evaluates `&&`, `||`, `!`, `all` and `exists` as CEL does, but never lets a missing field hide another failure.
fn execute_logic(expression: &IdedExpr, context: &Context<'_, '_>) -> Result<bool, Failure> {
    if let Some((decisive, sides)) = connective(expression) {
        return any_is(decisive, sides.iter().map(|side| execute_logic(side, context)));
    }
    match &expression.expr {
        Expr::Call(call)
            if call.func_name == operators::LOGICAL_NOT
                && let [inner] = call.args.as_slice() =>
        {
            Ok(!execute_logic(inner, context)?)
        }
        // The interpreter runs first, because it limits the iterations.
        Expr::Comprehension(list_loop) => match truth(context.resolve(expression)) {
            Err(failure) if failure.is_missing_field => {
                execute_loop(list_loop, context).unwrap_or(Err(failure))
            }
            result => result,
        },
        _ => truth(context.resolve(expression)),
    }
}

/// Evaluates `all` or `exists`. Returns `None` for another loop, or if it has no items to loop over.
fn execute_loop(list_loop: &ComprehensionExpr, context: &Context<'_, '_>) -> Option<Result<bool, Failure>> {
    let (decisive, [_, test]) = connective(&list_loop.loop_step)? else { return None };
    let items: Vec<Value> = match context.resolve(&list_loop.iter_range).ok()? {
        Value::List(items) => Arc::unwrap_or_clone(items),
        Value::Map(map) => map.map.keys().map(Value::from).collect(),
        _ => return None,
    };
    let result = |item| {
        let mut scope = context.new_inner_scope();
        scope.add_variable_from_value(list_loop.iter_var.as_str(), item);
        execute_logic(test, &scope)
    };
    Some(any_is(decisive, items.into_iter().map(result)))
}

/// Returns the sides of `&&` or `||`, and the result of a side that decides it.
fn connective(expression: &IdedExpr) -> Option<(bool, &[IdedExpr])> {
    match &expression.expr {
        Expr::Call(call) if call.func_name == operators::LOGICAL_AND => Some((false, &call.args)),
        Expr::Call(call) if call.func_name == operators::LOGICAL_OR => Some((true, &call.args)),
        _ => None,
    }
}

/// Combines the operands of an OR (`decisive` is `true`) or an AND (`false`). One operand with the value `decisive` settles the result.
/// Otherwise a failed operand makes the result fail, and any other failure takes precedence over a missing field.
fn any_is(decisive: bool, results: impl Iterator<Item = Result<bool, Failure>>) -> Result<bool, Failure> {
    let mut worst: Option<Failure> = None;
    for result in results {
        match result {
            Ok(truth) if truth == decisive => return Ok(decisive),
            Err(failure) if worst.as_ref().is_none_or(|worst| worst.is_missing_field) => {
                worst = Some(failure)
            }
            _ => {}
        }
    }
    worst.map_or(Ok(!decisive), Err)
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
