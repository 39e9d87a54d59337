//! Changes to a filter's expression before it is compiled.

use cel::IdedExpr;
use cel::common::ast::{EntryExpr, Expr, LiteralValue, operators};

use crate::predicate::names::SEARCHES;

/// Turns a search such as `value.contains("a")` into `text.contains("a")`. One port often gets both plain lines and JSON, and the search
/// would fail for JSON.
pub(super) fn search_text_in_place_of_value(expression: &mut IdedExpr) {
    visit(expression, &mut |part| {
        if let Expr::Call(call) = part
            && SEARCHES.contains(&call.func_name.as_str())
            && let Some(subject) = call.target.as_deref_mut().or(call.args.first_mut())
            && matches!(&subject.expr, Expr::Ident(name) if name == "value")
        {
            subject.expr = Expr::Ident("text".to_owned());
        }
    });
}

/// Returns the expression with `false` for each test for a field, such as `has(value.a)` and `"a" in value`. `None` if it has no such test.
pub(super) fn without_fields(expression: &IdedExpr) -> Option<IdedExpr> {
    let mut expression = expression.clone();
    let mut is_changed = false;
    visit(&mut expression, &mut |part| {
        if tests_for_field(part) {
            *part = Expr::Literal(LiteralValue::Boolean(false.into()));
            is_changed = true;
        }
    });
    is_changed.then_some(expression)
}

fn tests_for_field(expression: &Expr) -> bool {
    match expression {
        Expr::Select(select) => select.test && is_in_value(&select.operand),
        Expr::Call(call) => match (call.func_name.as_str(), call.args.as_slice()) {
            (operators::IN, [_, object]) => matches!(&object.expr, Expr::Ident(name) if name == "value"),
            _ => false,
        },
        _ => false,
    }
}

/// Returns whether an expression is `value`, or a field or an element in it.
fn is_in_value(expression: &IdedExpr) -> bool {
    match &expression.expr {
        Expr::Ident(name) => name == "value",
        Expr::Select(select) => !select.test && is_in_value(&select.operand),
        Expr::Call(call) => call.func_name == operators::INDEX && call.args.first().is_some_and(is_in_value),
        _ => false,
    }
}

/// Calls `change` for an expression, and then for its parts. It skips loops and messages, which a filter refuses.
fn visit(expression: &mut IdedExpr, change: &mut impl FnMut(&mut Expr)) {
    change(&mut expression.expr);
    match &mut expression.expr {
        Expr::Call(call) => {
            for operand in call.target.as_deref_mut().into_iter().chain(&mut call.args) {
                visit(operand, change);
            }
        }
        Expr::Select(select) => visit(&mut select.operand, change),
        Expr::List(list) => list.elements.iter_mut().for_each(|element| visit(element, change)),
        Expr::Map(map) => {
            for entry in &mut map.entries {
                if let EntryExpr::MapEntry(entry) = &mut entry.expr {
                    visit(&mut entry.key, change);
                    visit(&mut entry.value, change);
                }
            }
        }
        _ => {}
    }
}
