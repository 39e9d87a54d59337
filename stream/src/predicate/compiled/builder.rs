//! Turns an expression of CEL into a tree of tests.

use std::cmp::Ordering;

use cel::IdedExpr;
use cel::common::ast::{CallExpr, Expr, LiteralValue, operators};
use memchr::memmem::Finder;

use super::scalar::{Constant, Conversion};
use super::{Compiled, MAX_FIELDS, Operand, Path, Test};
use crate::predicate::needed::text;
use crate::predicate::payload::PayloadTest;

impl<V: Copy> Compiled<V> {
    /// Compiles an expression. `variables` has the names of all variables besides `value`.
    pub(in crate::predicate) fn new(expression: &IdedExpr, variables: &[(&str, V)]) -> Self {
        let mut builder = Builder { variables, field_names: Vec::new() };
        let root = builder.test(expression);
        Self { root, field_names: builder.field_names }
    }
}

/// A method that returns `None` leaves its part of the expression to the interpreter.
struct Builder<'a, V> {
    variables: &'a [(&'a str, V)],
    field_names: Vec<String>,
}

impl<V: Copy> Builder<'_, V> {
    fn test(&mut self, expression: &IdedExpr) -> Test<V> {
        let test = match &expression.expr {
            Expr::Literal(LiteralValue::Boolean(truth)) => Some(Test::Constant(*truth.inner())),
            Expr::Select(select) if select.test => self.path(&select.operand, &select.field).map(Test::Has),
            Expr::Call(call @ CallExpr { target: Some(target), .. }) => self.method(target, call),
            Expr::Call(call) if call.func_name != operators::INDEX => self.operator(call),
            _ => self.operand(expression).map(Test::IsTrue),
        };
        test.unwrap_or(Test::Interpreted)
    }

    fn operator(&mut self, call: &CallExpr) -> Option<Test<V>> {
        Some(match (call.func_name.as_str(), call.args.as_slice()) {
            (operators::LOGICAL_AND, [left, right]) => {
                Test::And(self.test(left).into(), self.test(right).into())
            }
            (operators::LOGICAL_OR, [left, right]) => {
                Test::Or(self.test(left).into(), self.test(right).into())
            }
            (operators::LOGICAL_NOT, [inner]) => Test::Not(self.test(inner).into()),
            (operators::EQUALS, [left, right]) => self.equality(left, right)?,
            (operators::NOT_EQUALS, [left, right]) => Test::Not(self.equality(left, right)?.into()),
            (operators::LESS, [left, right]) => self.order(left, right, Ordering::is_lt, Ordering::is_gt)?,
            (operators::LESS_EQUALS, [left, right]) => {
                self.order(left, right, Ordering::is_le, Ordering::is_ge)?
            }
            (operators::GREATER, [left, right]) => {
                self.order(left, right, Ordering::is_gt, Ordering::is_lt)?
            }
            (operators::GREATER_EQUALS, [left, right]) => {
                self.order(left, right, Ordering::is_ge, Ordering::is_le)?
            }
            (operators::IN, [element, list]) => Test::IsOneOf(self.operand(element)?, constants(list)?),
            _ => return None,
        })
    }

    fn equality(&mut self, left: &IdedExpr, right: &IdedExpr) -> Option<Test<V>> {
        Some(match constant(right) {
            Some(constant) => Test::IsOneOf(self.operand(left)?, vec![constant]),
            None => Test::IsOneOf(self.operand(right)?, vec![constant(left)?]),
        })
    }

    /// `mirrored` replaces `is_true` if the constant is on the left.
    fn order(
        &mut self,
        left: &IdedExpr,
        right: &IdedExpr,
        is_true: fn(Ordering) -> bool,
        mirrored: fn(Ordering) -> bool,
    ) -> Option<Test<V>> {
        Some(match constant(right) {
            Some(constant) => Test::Order(self.operand(left)?, is_true, constant),
            None => Test::Order(self.operand(right)?, mirrored, constant(left)?),
        })
    }

    fn method(&mut self, target: &IdedExpr, call: &CallExpr) -> Option<Test<V>> {
        let operand = self.operand(target)?;
        if let Some(test) = PayloadTest::from_call(call) {
            return Some(Test::Payload(operand, test.into()));
        }
        let [argument] = call.args.as_slice() else { return None };
        let Constant::Text(part) = constant(argument)? else { return None };
        match call.func_name.as_str() {
            "contains" => Some(Test::Contains(operand, Finder::new(&part).into_owned().into())),
            "startsWith" => Some(Test::StartsWith(operand, part)),
            "endsWith" => Some(Test::EndsWith(operand, part)),
            _ => None,
        }
    }

    fn operand(&mut self, expression: &IdedExpr) -> Option<Operand<V>> {
        if let Some((object, name)) = selection(expression) {
            return self.path(object, name).map(Operand::Field);
        }
        match &expression.expr {
            Expr::Ident(name) => {
                let (_, variable) = self.variables.iter().find(|(known, _)| known == name)?;
                Some(Operand::Variable(*variable))
            }
            Expr::Call(call) if call.target.is_none() => {
                let (inner, conversion) = conversion(call)?;
                Some(Operand::Converted(self.operand(inner)?.into(), conversion))
            }
            _ => None,
        }
    }

    /// Returns the path of the field `name` of `object`, which must be `value` or a field in it.
    fn path(&mut self, object: &IdedExpr, name: &str) -> Option<Path> {
        if matches!(&object.expr, Expr::Ident(variable) if variable == "value") {
            return Some(Path { outermost: self.field_index(name)?, nested: Vec::new() });
        }
        let (outer_object, outer_name) = selection(object)?;
        let mut path = self.path(outer_object, outer_name)?;
        path.nested.push(name.to_owned());
        Some(path)
    }

    fn field_index(&mut self, name: &str) -> Option<usize> {
        if !self.field_names.iter().any(|known| known == name) && self.field_names.len() < MAX_FIELDS {
            self.field_names.push(name.to_owned());
        }
        self.field_names.iter().position(|known| known == name)
    }
}

/// Returns the object and the name of `object.name` or `object["name"]`.
fn selection(expression: &IdedExpr) -> Option<(&IdedExpr, &str)> {
    match &expression.expr {
        Expr::Select(select) if !select.test => Some((&select.operand, &select.field)),
        Expr::Call(call) => match (call.func_name.as_str(), call.args.as_slice()) {
            (operators::INDEX, [object, name]) => Some((object, text(name)?)),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the argument and the function of `int(x)`, `double(x)` or `x % 10`.
fn conversion(call: &CallExpr) -> Option<(&IdedExpr, Conversion)> {
    match (call.func_name.as_str(), call.args.as_slice()) {
        ("int", [inner]) => Some((inner, Conversion::Int)),
        ("double", [inner]) => Some((inner, Conversion::Float)),
        (operators::MODULO, [inner, divisor]) => {
            let Constant::Int(divisor) = constant(divisor)? else { return None };
            Some((inner, Conversion::Remainder(divisor)))
        }
        _ => None,
    }
}

fn constants(list: &IdedExpr) -> Option<Vec<Constant>> {
    let Expr::List(list) = &list.expr else { return None };
    list.elements.iter().map(constant).collect()
}

fn constant(expression: &IdedExpr) -> Option<Constant> {
    let Expr::Literal(literal) = &expression.expr else { return None };
    match literal {
        LiteralValue::Null => Some(Constant::Null),
        LiteralValue::Boolean(truth) => Some(Constant::Bool(*truth.inner())),
        LiteralValue::Int(number) => Some(Constant::Int(*number.inner())),
        LiteralValue::Double(number) => Some(Constant::Float(*number.inner())),
        // For the interpreter, this character also matches bytes that are not UTF-8.
        LiteralValue::String(text) if text.inner().contains(char::REPLACEMENT_CHARACTER) => None,
        LiteralValue::String(text) => Some(Constant::Text(text.inner().to_owned())),
        LiteralValue::UInt(_) | LiteralValue::Bytes(_) => None,
    }
}
