//! Values as the serializers of a schema registry write them: a zero, the schema's id in four bytes, and JSON, Avro or Protobuf.

mod avro;
mod protobuf;

use std::collections::HashMap;
use std::sync::Arc;

use cel::Value;

use crate::predicate::fields;

/// Schemas by their ids. `None` for an id that the registry does not know.
pub type Schemas = HashMap<u32, Option<Arc<Schema>>>;

/// A compiled schema.
pub struct Schema(Format);

enum Format {
    Json,
    Avro(avro::Reader),
    Protobuf(protobuf::Reader),
}

/// A schema that another one refers to.
#[derive(Clone, Debug)]
pub struct Reference {
    /// The name of a type in Avro, or of an imported file in Protobuf.
    pub name: String,
    /// The schema.
    pub text: String,
}

/// The text is no schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NoSchema(String);

/// Splits a value into the id of its schema and the rest. `None` if it has no id.
pub fn split(value: &[u8]) -> Option<(u32, &[u8])> {
    let (id, rest) = value.strip_prefix(&[0])?.split_first_chunk()?;
    Some((u32::from_be_bytes(*id), rest))
}

impl Schema {
    /// Compiles a schema of the kind `AVRO`, `PROTOBUF` or `JSON`. `references` has all that it refers to, directly or not.
    ///
    /// # Errors
    /// If the kind is another one, or the text cannot be compiled.
    pub fn compile(kind: &str, text: &str, references: &[Reference]) -> Result<Self, NoSchema> {
        let format = match kind {
            "JSON" => Ok(Format::Json),
            "AVRO" => avro::Reader::new(text, references).map(Format::Avro),
            "PROTOBUF" => protobuf::Reader::new(text, references).map(Format::Protobuf),
            _ => Err(format!("schemas of the kind {kind} are not known")),
        };
        format.map(Self).map_err(NoSchema)
    }

    /// Decodes the bytes behind the id. `None` if they do not fit the schema, or would become a huge value.
    pub(crate) fn decode(&self, data: &[u8]) -> Option<Value> {
        match &self.0 {
            Format::Json => fields::read(data),
            Format::Avro(reader) => reader.decode(data),
            Format::Protobuf(reader) => reader.decode(data),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use base64::prelude::*;
    use proptest::prelude::*;
    use prost_reflect::prost::Message as _;
    use prost_reflect::prost_types::FileDescriptorProto;

    use super::*;
    use crate::batch::Filter as _;
    use crate::{Predicate, Record};

    static SCHEMAS: LazyLock<Schemas> = LazyLock::new(|| {
        let schema = |kind, text, name: &str, other: &str| {
            let reference = Reference { name: name.to_owned(), text: other.to_owned() };
            Some(Arc::new(Schema::compile(kind, text, &[reference]).unwrap()))
        };
        let avro = schema(
            "AVRO",
            r#"{"type": "record", "name": "Click", "namespace": "shop", "fields": [{"name": "status", "type": "int"},
                {"name": "level", "type": "Level"}, {"name": "tags", "type": {"type": "array", "items": ["null", "string"]}}]}"#,
            "shop.Level",
            r#"{"type": "enum", "name": "shop.Level", "symbols": ["INFO", "ERROR"]}"#,
        );
        let protobuf = schema(
            "PROTOBUF",
            r#"syntax = "proto3"; import "level.proto"; message Empty { int32 count = 1; }
               message Shop { map<string, int32> stock = 1;
                              message Click { uint32 status = 1; Level level = 2; repeated string tags = 3; } }"#,
            "level.proto",
            r#"syntax = "proto3"; enum Level { INFO = 0; ERROR = 1; }"#,
        );
        [(1, avro), (2, protobuf), (3, schema("JSON", "{}", "", "")), (4, None)].into()
    });

    /// Returns whether a value matches, the ids that are missing, and why it cannot be decoded.
    fn outcome(text: &str, schemas: Option<&Schemas>, id: u8, data: &[u8]) -> (bool, Vec<u32>, String) {
        let (predicate, value) = (Predicate::compile(text).unwrap(), [&[0, 0, 0, 0, id], data].concat());
        let matcher = predicate.matcher().with_schemas(schemas);
        let is_kept = matcher.keeps(Record { value: Some(&value), ..Record::default() });
        let notes = matcher.into_notes();
        (is_kept, notes.missing.into_iter().collect(), notes.undecodable.unwrap_or_default())
    }

    #[test]
    fn one_predicate_fits_all_formats() {
        let text = "value.status == 503 && value.level == 'ERROR' && value.tags == ['a']";
        let json = br#"{"status": 503, "level": "ERROR", "tags": ["a"]}"#;
        let (avro, protobuf) = (b"\xee\x07\x02\x02\x02\x02a\0", b"\x04\x02\0\x08\xf7\x03\x10\x01\x1a\x01a");
        for (id, data) in [(1, &avro[..]), (2, protobuf), (3, json)] {
            assert_eq!(outcome(text, Some(&SCHEMAS), id, data), (true, vec![], String::new()), "{id}");
            assert!(!outcome("value.status < 500", Some(&SCHEMAS), id, data).0);
        }
        assert!(outcome(text, None, 3, json).0);
        assert!(outcome("value.count == 0", Some(&SCHEMAS), 2, b"\0").0);
    }

    #[test]
    fn values_that_cannot_be_decoded_are_explained() {
        let outcome = |schemas, id| outcome("value.status >= 500", schemas, id, b"\xee");
        assert!(outcome(None, 1).2.contains("`schema_registry`"));
        assert_eq!(outcome(Some(&SCHEMAS), 1).2, "a value does not fit its schema, 1");
        assert_eq!(outcome(Some(&SCHEMAS), 4).2, "the registry has no schema 4");
        assert_eq!(outcome(Some(&SCHEMAS), 5).1, [5]);
    }

    #[test]
    fn few_bytes_of_protobuf_do_not_become_a_huge_value() {
        let fields: String = (2..=1000).map(|number| format!("int32 f{number} = {number};")).collect();
        let text = format!(r#"syntax = "proto3"; message A {{ repeated A items = 1; {fields} }}"#);
        let schema = Schema::compile("PROTOBUF", &text, &[]).unwrap();
        let is_read = |items| schema.decode(&[vec![0], b"\x0a\0".repeat(items)].concat()).is_some();
        assert_eq!([10, 1100].map(is_read), [true, false]);
    }

    #[test]
    fn protobuf_imports_the_types_of_connect_without_references() {
        let text = r#"syntax = "proto3"; import "confluent/meta.proto"; import "confluent/type/decimal.proto";
            import "google/type/date.proto"; import "google/type/timeofday.proto";
            message Row {
              google.type.Date born = 1; google.type.TimeOfDay wakes = 2;
              confluent.type.Decimal pay = 3 [(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }];
            }"#;
        let schemas = [(1, Some(Arc::new(Schema::compile("PROTOBUF", text, &[]).unwrap())))].into();
        assert!(outcome("value.born.month == 5", Some(&schemas), 1, b"\0\x0a\x02\x10\x05").0);
    }

    #[test]
    fn protobuf_imports_all_common_types_of_google() {
        let names = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text money month
                     phone_number postal_address quaternion timeofday";
        let imports: String =
            names.split_whitespace().map(|name| format!("import 'google/type/{name}.proto';")).collect();
        let text = format!(
            "syntax = 'proto3'; {imports} import 'confluent/types/decimal.proto'; import 'confluent/type/variant.proto';
             message Sale {{ google.type.Money price = 1; google.type.Month month = 2; confluent.type.Decimal tax = 3; }}"
        );
        let schemas = [(1, Some(Arc::new(Schema::compile("PROTOBUF", &text, &[]).unwrap())))].into();
        let text = "value.price.units == 9 && value.month == 'MAY'";
        assert!(outcome(text, Some(&schemas), 1, b"\0\x0a\x02\x10\x09\x10\x05").0);
    }

    fn descriptor() -> FileDescriptorProto {
        let text = "syntax = 'proto3'; message Shop { map<int32, int32> stock = 1; message Click { int32 status = 1; } }";
        protox::file::File::from_source("shop.proto", text).unwrap().file_descriptor_proto().clone()
    }

    fn compile_descriptor(bytes: &[u8]) -> Result<Schema, NoSchema> {
        Schema::compile("PROTOBUF", &BASE64_STANDARD.encode(bytes), &[])
    }

    #[test]
    fn protobuf_may_be_a_descriptor() {
        let schemas =
            [(1, Some(Arc::new(compile_descriptor(&descriptor().encode_to_vec()).unwrap())))].into();
        assert!(outcome("value.status == 5", Some(&schemas), 1, b"\x04\0\x02\x08\x05").0);
        let (mut editions, mut keyless) = (descriptor(), descriptor());
        editions.syntax = Some("editions".to_owned());
        keyless.message_type[0].nested_type[0].field.remove(0);
        for (file, reason) in [(editions, "use proto2 or proto3"), (keyless, "no valid entry of a map")] {
            assert!(
                compile_descriptor(&file.encode_to_vec()).is_err_and(|error| error.0.contains(reason)),
                "{reason}"
            );
        }
    }

    proptest! {
        #[test]
        fn a_damaged_descriptor_causes_no_panic(place: prop::sample::Index, byte in prop_oneof![0..20_u8, any::<u8>()]) {
            let mut bytes = FileDescriptorProto { source_code_info: None, ..descriptor() }.encode_to_vec();
            *place.get_mut(&mut bytes) = byte;
            let value = compile_descriptor(&bytes).ok().and_then(|schema| schema.decode(b"\0\x0a\x02\x08\x01"));
            prop_assert!(matches!(value, None | Some(Value::Map(_))));
        }

        #[test]
        fn any_bytes_are_decoded_without_a_panic(data in prop::collection::vec(prop_oneof![0..5_u8, any::<u8>()], 0..24)) {
            for id in [1, 2] {
                let value = SCHEMAS[&id].as_ref().unwrap().decode(&data);
                prop_assert!(matches!(value, None | Some(Value::Map(_))));
            }
        }
    }
}
