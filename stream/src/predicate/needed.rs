//! Conditions that a value fulfils whenever a predicate is true. They are checked in its bytes, without parsing it.
//!
//! A value is ruled out only if its bytes show that the comparison is false, and not just that the value is unreadable. So it must look
//! like a JSON object that has the compared field, with the compared type. All other values are left to the predicate, which may fail.

use std::ops::RangeInclusive;

use cel::IdedExpr;
use cel::common::ast::{CallExpr, Expr, LiteralValue, operators};
use memchr::{memchr, memmem::Finder};

use crate::json;

/// The length of the zero and the schema's id that a serializer writes in front of a value.
const SCHEMA_ID_BYTES: usize = 5;

/// What the values have that match a predicate.
#[derive(Default)]
pub(super) struct Needed {
    texts: Vec<Text>,
    numbers: Vec<Number>,
}

/// A text that the value or one of its fields contains.
struct Text {
    field: Option<Finder<'static>>,
    text: Finder<'static>,
}

/// A field that is compared with a number.
struct Number {
    field: Finder<'static>,
    range: RangeInclusive<i64>,
}

impl Needed {
    pub(super) fn by(expression: &IdedExpr) -> Self {
        let mut needed = Self::default();
        needed.find(expression);
        needed
    }

    fn find(&mut self, expression: &IdedExpr) {
        let Expr::Call(CallExpr { func_name, target, args }) = &expression.expr else { return };
        let (subject, text) = match (func_name.as_str(), target, args.as_slice()) {
            (operators::LOGICAL_AND, None, all) => return all.iter().for_each(|part| self.find(part)),
            (operators::EQUALS, None, [left, right]) if text(left).is_some() => (right, text(left)),
            (operators::EQUALS, None, [left, right]) if text(right).is_some() => (left, text(right)),
            (operator, None, [left, right]) => {
                self.numbers.extend(number(operator, left, right));
                return;
            }
            ("contains" | "startsWith" | "endsWith", Some(target), [argument]) => (&**target, text(argument)),
            _ => return,
        };
        let text = text.filter(|text| {
            !text.is_empty() && !text.contains(char::REPLACEMENT_CHARACTER) && is_in_value(subject)
        });
        let field = match &subject.expr {
            Expr::Select(select) => Some(json::field(&select.field)),
            _ => None,
        };
        self.texts.extend(text.map(|text| Text { field, text: Finder::new(text).into_owned() }));
    }

    /// Begins a search in the values of `records`.
    pub(super) fn search<'a>(&'a self, records: &'a [u8]) -> Search<'a> {
        let texts = self.texts.iter().map(|text| TextSearch { text, next: NextPlace(0), field_place: 0 });
        Search { records, texts: texts.collect(), numbers: &self.numbers, next_backslash: NextPlace(0) }
    }
}

/// A search in the records of a batch. It looks for a text in all records at once, which is faster than one by one.
pub(super) struct Search<'a> {
    records: &'a [u8],
    texts: Vec<TextSearch<'a>>,
    numbers: &'a [Number],
    next_backslash: NextPlace,
}

struct TextSearch<'a> {
    text: &'a Text,
    next: NextPlace,
    /// The place of the field in an earlier value. It is tried first, because the values of a producer have the same layout.
    field_place: usize,
}

/// The place in the records at which a search has last found something, or their length.
struct NextPlace(usize);

impl Search<'_> {
    /// Returns whether the bytes of a value show that it does not match. The result depends only on the value.
    ///
    /// The value must be a part of the records, behind the values of earlier calls.
    #[inline]
    pub(super) fn rules_out(&mut self, value: &[u8]) -> bool {
        let records = self.records;
        let start = value.as_ptr().addr() - records.as_ptr().addr();
        let end = start + value.len();
        let lacks_text = |search: &mut TextSearch<'_>| {
            let text = &search.text.text;
            let place = search.next.from(start, records, |rest| text.find(rest));
            place + text.needle().len() > end && search.has_subject(value)
        };
        let is_unmet = self.texts.iter_mut().any(lacks_text)
            || self.numbers.iter().any(|number| number.is_out_of_range_in(value));
        // A backslash may stand for any character of JSON.
        is_unmet && self.next_backslash.from(start, records, |rest| memchr(b'\\', rest)) >= end
    }
}

impl NextPlace {
    /// Returns the first place from `start` on. Calls `find` only if the known place is before that.
    fn from(&mut self, start: usize, records: &[u8], find: impl Fn(&[u8]) -> Option<usize>) -> usize {
        if self.0 <= start {
            self.0 = find(&records[start..]).map_or(records.len(), |place| start + place);
        }
        self.0
    }
}

impl TextSearch<'_> {
    /// Returns whether the value has a string in which the predicate would look for the text.
    #[inline]
    fn has_subject(&mut self, value: &[u8]) -> bool {
        let Some(field) = &self.text.field else {
            return !matches!(content(value).first(), None | Some(b'{' | b'['));
        };
        if !is_object(value) {
            return false;
        }
        let is_string = |place: &usize| matches!(json::value_at(value, *place, field), Some([b'"', ..]));
        if is_string(&self.field_place) {
            return true;
        }
        let Some(place) = json::places(value, field).find(is_string) else { return false };
        self.field_place = place;
        true
    }
}

impl Number {
    /// Returns whether the value has fields of this name, and each of them is a whole number outside the range.
    fn is_out_of_range_in(&self, value: &[u8]) -> bool {
        let is_outside = |json| json::number(json).parse().is_ok_and(|number| !self.range.contains(&number));
        let mut values = json::values(value, &self.field);
        is_object(value) && values.next().is_some_and(is_outside) && values.all(is_outside)
    }
}

/// Returns a value without the id of a schema in front of it, and without whitespace at its ends.
#[inline]
fn content(value: &[u8]) -> &[u8] {
    match value.split_at_checked(SCHEMA_ID_BYTES) {
        Some(([0, ..], rest)) => rest.trim_ascii(),
        _ => value.trim_ascii(),
    }
}

/// Returns whether a value begins and ends like a JSON object. A compressed or cut-off value may have a field's name, but hide its text.
#[inline]
fn is_object(value: &[u8]) -> bool {
    matches!(content(value), [b'{', .., b'}'])
}

/// Reads a comparison such as `value.status >= 500`.
fn number(operator: &str, left: &IdedExpr, right: &IdedExpr) -> Option<Number> {
    let (Expr::Select(field), Expr::Literal(LiteralValue::Int(number))) = (&left.expr, &right.expr) else {
        return None;
    };
    let number = *number.inner();
    let range = match operator {
        operators::EQUALS => number..=number,
        operators::GREATER_EQUALS => number..=i64::MAX,
        operators::GREATER => number.checked_add(1)?..=i64::MAX,
        operators::LESS_EQUALS => i64::MIN..=number,
        operators::LESS => i64::MIN..=number.checked_sub(1)?,
        _ => return None,
    };
    is_in_value(left).then(|| Number { field: json::field(&field.field), range })
}

/// Returns the text of a literal.
pub(super) fn text(expression: &IdedExpr) -> Option<&str> {
    match &expression.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}

/// Whether the expression is `value` or a field in it.
fn is_in_value(expression: &IdedExpr) -> bool {
    match &expression.expr {
        Expr::Ident(name) => name == "value",
        Expr::Select(select) => !select.test && is_in_value(&select.operand),
        _ => false,
    }
}
