//! The variables, fields and functions that an expression names.

use std::collections::{BTreeMap, BTreeSet};

use cel::IdedExpr;
use cel::common::ast::{CallExpr, EntryExpr, Expr};

use super::NoPredicate;

/// Names of types, as in `type(value.id) == int`.
const TYPES: [&str; 10] =
    ["bool", "bytes", "double", "int", "list", "map", "null_type", "string", "type", "uint"];
pub(super) const SEARCHES: [&str; 4] = ["contains", "startsWith", "endsWith", "matches"];

/// How an expression uses fields, at any depth, and the key. Some data can be read in two ways, and this chooses one.
#[derive(Default)]
pub(crate) struct Usage {
    /// The fields that are arguments of `has`.
    pub(crate) tested: BTreeSet<String>,
    /// By field, those that are selected in it: `at` has `seconds` for `value.at.seconds`.
    pub(crate) selected: BTreeMap<String, BTreeSet<String>>,
    /// Whether a function of texts is called on the key.
    pub(super) searches_key: bool,
}

/// The names in an expression.
#[derive(Default)]
pub(super) struct Names<'e> {
    /// The fields of `value`; `None` if any of them may be read.
    pub(super) fields: Option<BTreeSet<String>>,
    /// The names that must be variables besides `value`.
    variables: BTreeSet<&'e str>,
    pub(super) usage: Usage,
    pub(super) calls: Vec<&'e CallExpr>,
    /// Names of the expression's own, as `item` in `value.items.exists(item, item > 1)`.
    own: Vec<&'e str>,
}

impl<'e> Names<'e> {
    pub(super) fn of(expression: &'e IdedExpr) -> Self {
        let mut names = Self { fields: Some(BTreeSet::new()), ..Self::default() };
        names.find(expression);
        names
    }

    /// Returns those of the `known` variables that the expression reads.
    ///
    /// # Errors
    /// If the expression names another variable.
    pub(super) fn variables<V: Copy>(
        &self,
        known: &[(&'static str, V)],
    ) -> Result<BTreeMap<&'static str, V>, NoPredicate> {
        let unknown = |name: &str| {
            let mut list = "`value`".to_owned();
            for (index, (variable, _)) in known.iter().enumerate() {
                let separator = if index + 1 < known.len() { "," } else { " and" };
                list += &format!("{separator} `{variable}`");
            }
            NoPredicate::Variable { name: name.to_owned(), known: list }
        };
        let find = |name: &&str| {
            known.iter().find(|(variable, _)| variable == name).copied().ok_or_else(|| unknown(name))
        };
        self.variables.iter().map(find).collect()
    }

    fn find(&mut self, expression: &'e IdedExpr) {
        match &expression.expr {
            Expr::Select(select) if field_of_value(expression).is_some() => {
                if let Some(fields) = &mut self.fields {
                    fields.insert(select.field.clone());
                }
            }
            Expr::Select(select) => {
                self.usage.tested.extend(select.test.then(|| select.field.clone()));
                if let Expr::Select(outer) = &select.operand.expr {
                    self.usage.selected.entry(outer.field.clone()).or_default().insert(select.field.clone());
                }
                self.find(&select.operand);
            }
            Expr::Call(call) => {
                self.calls.push(call);
                let subject = call.target.as_deref().or(call.args.first()).map(|subject| &subject.expr);
                self.usage.searches_key |= SEARCHES.contains(&call.func_name.as_str())
                    && matches!(subject, Some(Expr::Ident(name)) if name == "key");
                call.target.iter().for_each(|target| self.find(target));
                call.args.iter().for_each(|argument| self.find(argument));
            }
            Expr::List(list) => list.elements.iter().for_each(|element| self.find(element)),
            Expr::Map(map) => {
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        self.find(&entry.key);
                        self.find(&entry.value);
                    }
                }
            }
            Expr::Comprehension(all) => {
                self.find(&all.iter_range);
                let before = self.own.len();
                self.own.extend([all.iter_var.as_str(), &all.accu_var]);
                self.own.extend(all.iter_var2.as_deref());
                for part in [&all.accu_init, &all.loop_cond, &all.loop_step, &all.result] {
                    self.find(part);
                }
                self.own.truncate(before);
            }
            Expr::Ident(name) if name == "value" => self.fields = None,
            Expr::Ident(name) => {
                if !TYPES.contains(&name.as_str()) && !self.own.contains(&name.as_str()) {
                    self.variables.insert(name);
                }
            }
            Expr::Literal(_) => {}
            Expr::Struct(_) | Expr::Unspecified => self.fields = None,
        }
    }
}

/// Returns `status` for `value.status`. `None` for `has(value.status)`, which needs an object that has the field.
fn field_of_value(expression: &IdedExpr) -> Option<&str> {
    let Expr::Select(select) = &expression.expr else { return None };
    let is_of_value = matches!(&select.operand.expr, Expr::Ident(name) if name == "value");
    (is_of_value && !select.test).then_some(&select.field)
}
