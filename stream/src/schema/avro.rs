//! Avro as values of CEL. A union is the value in it, and an enum is its name.

use cel::Value;
use cel::objects::Key;
use serde::de::DeserializeSeed as _;
use serde_avro_fast::Schema;
use serde_avro_fast::de::read::SliceRead;
use serde_avro_fast::de::{DeserializerConfig, DeserializerState};

use super::Reference;
use crate::predicate::fields::AnyValue;

/// Reads values of one schema.
///
/// The parser takes one text. So a schema with references becomes the last field of a record, behind an empty array of each
/// referenced type.
pub(super) struct Reader {
    schema: Schema,
    /// The empty arrays in Avro: a zero for each.
    prefix: Vec<u8>,
}

impl Reader {
    pub(super) fn new(text: &str, references: &[Reference]) -> Result<Self, String> {
        let array = |(index, Reference { text, .. }): (usize, &Reference)| {
            format!(r#"{{"name": "r{index}", "type": {{"type": "array", "items": {text}}}}},"#)
        };
        let schema: Result<Schema, _> = if references.is_empty() {
            text.parse()
        } else {
            let arrays: String = references.iter().enumerate().map(array).collect();
            let fields = format!(r#"[{arrays} {{"name": "value", "type": {text}}}]"#);
            format!(r#"{{"type": "record", "name": "_References", "fields": {fields}}}"#).parse()
        };
        Ok(Self { schema: schema.map_err(|error| error.to_string())?, prefix: vec![0; references.len()] })
    }

    pub(super) fn decode(&self, data: &[u8]) -> Option<Value> {
        if self.prefix.is_empty() {
            return self.read(data);
        }
        let Value::Map(outer) = self.read(&[&self.prefix, data].concat())? else { return None };
        outer.map.get(&Key::from("value")).cloned()
    }

    fn read(&self, data: &[u8]) -> Option<Value> {
        let mut config = DeserializerConfig::new(&self.schema);
        // A null takes no bytes, so five bytes could be an array of a billion.
        config.max_seq_size = data.len();
        let mut state = DeserializerState::with_config(SliceRead::new(data), config);
        AnyValue.deserialize(state.deserializer()).ok()
    }
}
