//! Avro's binary encoding as values of CEL. A union is the value in it, an enum is its name, and a decimal is a double.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Buf as _;
use cel::Value;
use serde_json::Value as Json;

use super::Reference;
use crate::batch::varint;

/// Types inside each other in a value, at most. A schema may be recursive.
const MAX_DEPTH: usize = 128;
/// Parts of a value for each of its bytes, at most. A null takes no bytes, so five bytes could be an array of a billion.
const PARTS_PER_BYTE: usize = 64;
/// A long value has a lower limit: this many parts, and four for each byte.
const SPARE_PARTS: usize = 1 << 20;

/// Reads values of one schema.
pub(super) struct Reader {
    root: Type,
    named: HashMap<String, Type>,
}

enum Type {
    Null,
    Boolean,
    /// `int` or `long`.
    Integer,
    Float,
    Double,
    String,
    /// `bytes`, or `fixed` if there is a size. With a scale, they are a decimal.
    Bytes {
        size: Option<usize>,
        scale: Option<i32>,
    },
    Enum(Vec<Arc<String>>),
    Array(Box<Type>),
    Map(Box<Type>),
    Union(Vec<Type>),
    Record(Vec<(Arc<String>, Type)>),
    /// A record, enum or `fixed` by its full name.
    Named(String),
}

impl Reader {
    pub(super) fn new(text: &str, references: &[Reference]) -> Result<Self, String> {
        let mut names = Names::default();
        let mut compile = |text: &str| {
            let json =
                serde_json::from_str(text).map_err(|error| format!("it is not valid JSON: {error}"))?;
            names.compile(&json, "").ok_or_else(|| "it is not a valid Avro schema".to_owned())
        };
        references.iter().try_for_each(|reference| compile(&reference.text).map(drop))?;
        let root = compile(text)?;
        match names.used.iter().find(|name| find(&names.defined, name).is_none()) {
            Some(name) => Err(format!("the type `{name}` is not defined")),
            None => Ok(Self { root, named: names.defined }),
        }
    }

    pub(super) fn decode(&self, data: &[u8]) -> Option<Value> {
        // Confluent's serializers write a schema of only `bytes` without the length.
        if matches!(self.root, Type::Bytes { size: None, scale: None }) {
            return Some(data.to_vec().into());
        }
        let parts_left = ((data.len() + 1) * PARTS_PER_BYTE).min(SPARE_PARTS + 4 * data.len());
        let mut input = Input { rest: data, parts_left, named: &self.named };
        input.value(&self.root, MAX_DEPTH).filter(|_| input.rest.is_empty())
    }
}

/// The named types of a schema while it is compiled.
#[derive(Default)]
struct Names {
    defined: HashMap<String, Type>,
    used: Vec<String>,
}

impl Names {
    fn compile(&mut self, schema: &Json, namespace: &str) -> Option<Type> {
        if let Some(branches) = schema.as_array() {
            return branches
                .iter()
                .map(|branch| self.compile(branch, namespace))
                .collect::<Option<_>>()
                .map(Type::Union);
        }
        Some(match schema.as_str().or(schema["type"].as_str())? {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" | "long" => Type::Integer,
            "float" => Type::Float,
            "double" => Type::Double,
            "string" => Type::String,
            "bytes" => Type::Bytes { size: None, scale: scale(schema) },
            "array" if schema.is_object() => Type::Array(self.compile(&schema["items"], namespace)?.into()),
            "map" if schema.is_object() => Type::Map(self.compile(&schema["values"], namespace)?.into()),
            kind @ ("record" | "error" | "enum" | "fixed") if schema.is_object() => {
                self.define(kind, schema, namespace)?
            }
            name => {
                let name = full_name(name, namespace);
                self.used.push(name.clone());
                Type::Named(name)
            }
        })
    }

    fn define(&mut self, kind: &str, schema: &Json, outer: &str) -> Option<Type> {
        let name = full_name(schema["name"].as_str()?, schema["namespace"].as_str().unwrap_or(outer));
        let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        let text = |text: &Json| Some(Arc::new(text.as_str()?.to_owned()));
        let field = |field: &Json| Some((text(&field["name"])?, self.compile(&field["type"], namespace)?));
        let defined = match kind {
            "enum" => Type::Enum(schema["symbols"].as_array()?.iter().map(text).collect::<Option<_>>()?),
            "fixed" => {
                Type::Bytes { size: Some(schema["size"].as_u64()?.try_into().ok()?), scale: scale(schema) }
            }
            _ => Type::Record(schema["fields"].as_array()?.iter().map(field).collect::<Option<_>>()?),
        };
        self.defined.insert(name.clone(), defined);
        Some(Type::Named(name))
    }
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() { name.to_owned() } else { format!("{namespace}.{name}") }
}

/// Finds a type by its full name, or else among those without a namespace.
fn find<'t>(named: &'t HashMap<String, Type>, name: &str) -> Option<&'t Type> {
    named.get(name).or_else(|| named.get(name.rsplit_once('.')?.1))
}

/// Returns the number of digits behind the point, if the schema is that of a decimal.
fn scale(schema: &Json) -> Option<i32> {
    (schema["logicalType"] == "decimal").then(|| schema["scale"].as_u64().unwrap_or(0).try_into().ok())?
}

/// Converts a decimal, whose digits are one number in two's complement with the highest byte first. Up to 38 digits are rounded as a
/// literal is, so that `value.price == 19.99` holds.
fn decimal(digits: &[u8], scale: i32) -> Option<f64> {
    let (high, low) = digits.split_first()?;
    let high = high.cast_signed();
    let exact =
        low.iter().try_fold(i128::from(high), |sum, byte| Some(sum.checked_mul(256)? + i128::from(*byte)));
    match exact {
        Some(exact) => format!("{exact}e-{scale}").parse().ok(),
        None => Some(
            low.iter().fold(f64::from(high), |sum, byte| sum * 256.0 + f64::from(*byte)) / 10_f64.powi(scale),
        ),
    }
}

/// The rest of a value.
struct Input<'a> {
    rest: &'a [u8],
    parts_left: usize,
    named: &'a HashMap<String, Type>,
}

impl<'a> Input<'a> {
    fn value(&mut self, kind: &Type, depth_left: usize) -> Option<Value> {
        let depth = depth_left.checked_sub(1)?;
        self.parts_left = self.parts_left.checked_sub(1)?;
        Some(match kind {
            Type::Null => Value::Null,
            Type::Boolean => Value::Bool(self.rest.try_get_u8().ok()? == 1),
            Type::Integer => Value::Int(varint(&mut self.rest)?),
            Type::Float => Value::Float(self.rest.try_get_f32_le().ok()?.into()),
            Type::Double => Value::Float(self.rest.try_get_f64_le().ok()?),
            Type::String => self.text()?.into(),
            Type::Bytes { size, scale: None } => self.bytes(*size)?.to_vec().into(),
            Type::Bytes { size, scale: Some(scale) } => Value::Float(decimal(self.bytes(*size)?, *scale)?),
            Type::Enum(symbols) => Value::String(Arc::clone(symbols.get(self.unsigned()?)?)),
            Type::Array(item) => self.blocks(|input| input.value(item, depth))?.into(),
            Type::Map(item) => {
                let entries = self.blocks(|input| Some((input.text()?, input.value(item, depth)?)))?;
                entries.into_iter().collect::<HashMap<_, _>>().into()
            }
            Type::Union(branches) => {
                let branch = branches.get(self.unsigned()?)?;
                self.value(branch, depth)?
            }
            Type::Record(fields) => {
                let fields =
                    fields.iter().map(|(name, kind)| Some((Arc::clone(name), self.value(kind, depth)?)));
                fields.collect::<Option<HashMap<_, _>>>()?.into()
            }
            Type::Named(name) => self.value(find(self.named, name)?, depth)?,
        })
    }

    /// Reads the items of an array or a map. They come in blocks, each behind its count. A negative count is followed by a size.
    fn blocks<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        loop {
            let count = varint(&mut self.rest)?;
            match count {
                0 => return Some(items),
                ..0 => _ = self.unsigned()?,
                _ => {}
            }
            for _ in 0..count.unsigned_abs() {
                items.push(item(self)?);
            }
        }
    }

    fn unsigned(&mut self) -> Option<usize> {
        varint(&mut self.rest)?.try_into().ok()
    }

    /// Reads `size` bytes, or bytes behind their length.
    fn bytes(&mut self, size: Option<usize>) -> Option<&'a [u8]> {
        let len = size.or_else(|| self.unsigned())?;
        self.rest.split_off(..len)
    }

    fn text(&mut self) -> Option<String> {
        Some(String::from_utf8_lossy(self.bytes(None)?).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(schema: &str, data: &[u8]) -> Option<Value> {
        Reader::new(schema, &[]).unwrap().decode(data)
    }

    /// The bytes are those that fastavro writes.
    #[test]
    fn each_type_is_decoded() {
        assert_eq!(decode(r#""boolean""#, b"\x01"), Some(Value::from(true)));
        assert_eq!(decode(r#""long""#, b"\xff\xc7\xaf\xa0\x25"), Some(Value::from(-5_000_000_000_i64)));
        assert_eq!(decode(r#""float""#, b"\x00\x00\xc0\x3f"), Some(Value::from(1.5)));
        assert_eq!(decode(r#""double""#, b"\x9a\x99\x99\x99\x99\x99\xb9\xbf"), Some(Value::from(-0.1)));
        assert_eq!(decode(r#""bytes""#, b"ab"), Some(Value::from(b"ab".to_vec())));
        assert_eq!(decode(r#"["bytes"]"#, b"\0\x04\x61\x62"), Some(Value::from(b"ab".to_vec())));
        assert_eq!(
            decode(r#"{"type": "fixed", "name": "F", "size": 2}"#, b"\x61\x62"),
            Some(Value::from(b"ab".to_vec()))
        );
        assert_eq!(
            decode(
                r#"{"type": "bytes", "logicalType": "decimal", "precision": 6, "scale": 2}"#,
                b"\x04\xf8\x31"
            ),
            Some(Value::from(-19.99))
        );
        assert_eq!(
            decode(r#"{"type": "map", "values": ["null", "string"]}"#, b"\x02\x02\x61\x02\x02\x62\x00"),
            Some(Value::from(HashMap::from([("a", "b")])))
        );
    }

    #[test]
    fn a_decimal_equals_the_literal_with_its_digits() {
        let schema = r#"{"type": "fixed", "name": "D", "size": 16, "logicalType": "decimal", "scale": 18}"#;
        for cents in (-99_999_999..99_999_999).step_by(999_983) {
            let digits = i128::from(cents) * 10_i128.pow(16);
            assert_eq!(decode(schema, &digits.to_be_bytes()), Some(Value::from(f64::from(cents) / 100.0)));
        }
    }

    #[test]
    fn a_long_value_has_few_parts_for_each_byte() {
        // Two million nulls in one array, and 32,768 arrays of one null.
        let data = [&b"\x02\x80\x80\x80\x02\0"[..], &b"\x02\x02\0".repeat(1 << 15), b"\0"].concat();
        let schema = r#"{"type": "array", "items": {"type": "array", "items": "null"}}"#;
        assert_eq!([&data[..], &data[6..]].map(|data| decode(schema, data).is_some()), [false, true]);
    }

    #[test]
    fn a_block_may_tell_its_size() {
        assert_eq!(
            decode(r#"{"type": "array", "items": "int"}"#, b"\x01\x02\x06\x02\x08\0"),
            Some(vec![3_i64, 4].into())
        );
    }

    #[test]
    fn endless_values_and_unknown_types_are_refused() {
        assert_eq!(decode(r#"{"type": "array", "items": "null"}"#, b"\xfe\xff\xff\xff\x7f\0"), None);
        assert_eq!(
            decode(
                r#"{"type": "record", "name": "A", "fields": [{"name": "a", "type": "A"}]}"#,
                &[0; 100_000]
            ),
            None
        );
        assert_eq!(Reader::new(r#"["null", "B"]"#, &[]).err().unwrap(), "the type `B` is not defined");
    }
}
