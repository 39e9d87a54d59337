//! The values that compiled tests compare, with the rules of CEL.

use std::cmp::Ordering;

use super::{NoResult, TextBuffer};
use crate::json::scanner::unescape;

/// A value of CEL that borrows from its input.
#[derive(Clone, Copy)]
pub(in crate::predicate) enum Scalar<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    /// A string. The interpreter would see U+FFFD in place of bytes that are not UTF-8, and no constant has that character.
    Text(&'a [u8]),
    Bytes(&'a [u8]),
    /// An object or an array. It differs from each constant.
    Container,
}

/// A literal in an expression.
pub(super) enum Constant {
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
}

/// A function that turns a value into a number.
#[derive(Clone, Copy)]
pub(super) enum Conversion {
    /// `int(x)`
    Int,
    /// `double(x)`
    Float,
    /// `x % divisor`
    Remainder(i64),
}

impl<'a> Scalar<'a> {
    /// Reads a value that the scanner has accepted. A string with escapes is written into `buffer`.
    pub(super) fn from_json(json: &'a str, buffer: &'a mut TextBuffer) -> Result<Self, NoResult> {
        if let Some(content) = json.strip_circumfix('"', '"') {
            if !content.contains('\\') {
                return Ok(Self::Text(content.as_bytes()));
            }
            unescape(content, buffer).ok_or(NoResult::NeedsInterpreter)?;
            return Ok(Self::Text(buffer.as_bytes()));
        }
        match json {
            "null" => Ok(Self::Null),
            "true" => Ok(Self::Bool(true)),
            "false" => Ok(Self::Bool(false)),
            _ if json.starts_with(['{', '[']) => Ok(Self::Container),
            _ => Self::from_json_number(json).ok_or(NoResult::NeedsInterpreter),
        }
    }

    /// Returns `None` for an integer that is too large for `i64`.
    fn from_json_number(json: &str) -> Option<Self> {
        // The interpreter gets its numbers from `serde_json`, which may round differently from the standard library.
        let number: serde_json::Number = serde_json::from_str(json).ok()?;
        if number.is_f64() { number.as_f64().map(Self::Float) } else { number.as_i64().map(Self::Int) }
    }

    pub(super) fn truth(self) -> Result<bool, NoResult> {
        match self {
            Self::Bool(truth) => Ok(truth),
            _ => Err(NoResult::Fails),
        }
    }

    pub(super) fn text(self) -> Result<&'a [u8], NoResult> {
        match self {
            Self::Text(text) => Ok(text),
            _ => Err(NoResult::Fails),
        }
    }

    pub(super) fn bytes(self) -> Result<&'a [u8], NoResult> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            _ => Err(NoResult::Fails),
        }
    }

    /// Returns whether the value equals a constant. Values of different types are unequal, except for numbers.
    pub(super) fn equals(self, constant: &Constant) -> bool {
        match (self, constant) {
            (Self::Null, Constant::Null) => true,
            (Self::Text(text), Constant::Text(other)) => text == other.as_bytes(),
            _ => self.order(constant) == Ok(Some(Ordering::Equal)),
        }
    }

    /// Compares the value with a constant. Returns `None` for NaN, with which each comparison is false.
    /// Comparing values of different types fails, except for numbers.
    pub(super) fn order(self, constant: &Constant) -> Result<Option<Ordering>, NoResult> {
        let order = match (self, constant) {
            (Self::Bool(left), Constant::Bool(right)) => left.partial_cmp(right),
            (Self::Int(left), Constant::Int(right)) => left.partial_cmp(right),
            (Self::Int(left), Constant::Float(right)) => (left as f64).partial_cmp(right),
            (Self::Float(left), Constant::Int(right)) => left.partial_cmp(&(*right as f64)),
            (Self::Float(left), Constant::Float(right)) => left.partial_cmp(right),
            (Self::Text(left), Constant::Text(right)) => {
                let left = std::str::from_utf8(left).map_err(|_| NoResult::NeedsInterpreter)?;
                left.partial_cmp(right.as_str())
            }
            _ => return Err(NoResult::Fails),
        };
        Ok(order)
    }

    pub(super) fn convert(self, conversion: Conversion) -> Result<Self, NoResult> {
        let converted = match (self, conversion) {
            (Self::Int(_), Conversion::Int) | (Self::Float(_), Conversion::Float) => Some(self),
            (Self::Int(number), Conversion::Float) => Some(Self::Float(number as f64)),
            (Self::Int(number), Conversion::Remainder(divisor)) => number.checked_rem(divisor).map(Self::Int),
            (Self::Float(number), Conversion::Int) => {
                (number.abs() < i64::MAX as f64).then_some(Self::Int(number as i64))
            }
            (Self::Text(text), Conversion::Int) => parse(text).map(Self::Int),
            (Self::Text(text), Conversion::Float) => parse(text).map(Self::Float),
            _ => None,
        };
        converted.ok_or(NoResult::Fails)
    }
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
