//! The functions of predicates: those of the crate `cel`, and `matches`. The crate's own `matches` compiles its pattern for each call.

use std::collections::HashMap;
use std::sync::Arc;

use cel::common::ast::{CallExpr, Expr, LiteralValue};
use cel::extractors::This;
use cel::{Context, ExecutionError, IdedExpr};
use regex_lite::{Regex, RegexBuilder};

use super::needed::text;

pub(super) const MATCHES: &str = "matches";
/// Maximum size in bytes of all compiled regular expressions of a predicate. Each has an equal share.
const MAX_PATTERNS_BYTES: usize = 1 << 20;

/// Adds the functions that these calls need to a context.
///
/// # Errors
/// If a function does not exist, or a pattern is no regular expression.
pub(super) fn complete(context: &mut Context<'_, '_>, calls: &[&CallExpr]) -> Result<(), String> {
    let max_size = MAX_PATTERNS_BYTES / calls.iter().filter(|call| call.func_name == MATCHES).count().max(1);
    let mut patterns = HashMap::new();
    for call in calls {
        if call.func_name == MATCHES {
            let ((Some(_), [pattern]) | (None, [_, pattern])) = (&call.target, call.args.as_slice()) else {
                return Err("`matches` takes one pattern, as in `key.matches(\"^a\")`".to_owned());
            };
            if let Some(pattern) = text(pattern) {
                patterns.insert(pattern.to_owned(), compile(pattern, max_size)?);
            }
        } else if !exists(call, context) {
            return Err(format!("there is no function `{}`", call.func_name));
        }
    }
    let matches = move |This(text): This<Arc<String>>, pattern: Arc<String>| match patterns.get(&*pattern) {
        Some(known) => Ok(known.is_match(&text)),
        None => compile(&pattern, max_size)
            .map(|pattern| pattern.is_match(&text))
            .map_err(|error| ExecutionError::function_error(MATCHES, error)),
    };
    context.add_function(MATCHES, matches).map_err(|error| error.to_string())
}

fn compile(pattern: &str, max_size: usize) -> Result<Regex, String> {
    RegexBuilder::new(pattern)
        .size_limit(max_size)
        .build()
        .map_err(|error| format!("`{pattern}` is not a valid regular expression: {error}"))
}

/// Returns whether a function exists. The crate does not list its functions, so this calls it without arguments.
fn exists(call: &CallExpr, context: &Context<'_, '_>) -> bool {
    let is_operator = !call.func_name.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
    let null = |_| Box::new(IdedExpr { id: 0, expr: Expr::Literal(LiteralValue::Null) });
    let probe =
        CallExpr { func_name: call.func_name.clone(), target: call.target.as_ref().map(null), args: vec![] };
    let probe = IdedExpr { id: 0, expr: Expr::Call(probe) };
    is_operator || !matches!(context.resolve(&probe), Err(ExecutionError::UndeclaredReference(_)))
}
