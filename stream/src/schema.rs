//! Keys and values as the serializers of a schema registry write them: JSON, Avro or Protobuf, with the id of the schema in front or in
//! a header.

mod avro;
mod framing;
mod protobuf;

use std::collections::HashMap;
use std::sync::Arc;

use cel::Value;

pub use self::framing::Id;
pub(crate) use self::framing::{Framed, Side};
use crate::predicate::{Usage, fields};

/// Schemas by their ids. `None` for an id that the registry does not know.
pub type Schemas = HashMap<Id, Option<Arc<Schema>>>;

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
    pub(crate) fn decode(&self, data: &[u8], usage: &Usage) -> Option<Value> {
        match &self.0 {
            Format::Json => fields::read(data),
            Format::Avro(reader) => reader.decode(data),
            Format::Protobuf(reader) => reader.decode(data, usage),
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
    use crate::predicate::OnError;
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
        let by_guid =
            [(Id::Guid(1), avro.clone()), (Id::Guid(2), protobuf.clone()), (Id::Key(7), avro.clone())];
        let values = [(1, avro), (2, protobuf), (3, schema("JSON", "{}", "", "")), (4, None)];
        values.into_iter().map(|(id, schema)| (Id::Value(id), schema)).chain(by_guid).collect()
    });

    /// Returns whether a value matches, the ids that are missing, and why it cannot be decoded.
    fn outcome(text: &str, schemas: Option<&Schemas>, id: u8, data: &[u8]) -> (bool, Vec<Id>, String) {
        let (predicate, value) = (Predicate::compile(text).unwrap(), [&[0, 0, 0, 0, id], data].concat());
        let matcher = predicate.matcher().with_schemas(schemas).on_error(OnError::Drop, 0);
        let is_kept = matcher.keeps(Record { value: Some(&value), ..Record::default() });
        let notes = matcher.into_notes();
        (is_kept, notes.missing.into_iter().collect(), notes.failures.reason.unwrap_or_default().to_string())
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

    /// Returns the headers of a record that has one.
    fn header(name: &str, value: &[u8]) -> Vec<u8> {
        [&[2, 2 * name.len() as u8], name.as_bytes(), &[2 * value.len() as u8], value].concat()
    }

    #[test]
    fn keys_and_values_have_their_ids_in_front_or_in_headers() {
        let guid = |guid: u128, indexes: &[u8]| [&[1], &guid.to_be_bytes()[..], indexes].concat();
        let (avro, protobuf) = (&b"\xee\x07\x02\0"[..], &b"\x08\xf7\x03\x10\x01"[..]);
        for (side, headers, data) in [
            ("value", header("__value_schema_id", &guid(1, b"")), avro),
            ("value", header("__value_schema_id", &guid(2, b"\x04\x02\0")), protobuf),
            ("value", header("__value_schema_id", b"\0\0\0\0\x01"), avro),
            ("key", header("__key_schema_id", &guid(1, b"")), avro),
            ("key", header("__value_schema_id", &guid(2, b"")), &[b"\0\0\0\0\x07", avro].concat()),
        ] {
            let predicate =
                Predicate::compile(&format!("{side}.status == 503 && {side}.level == 'ERROR'")).unwrap();
            let record =
                Record { key: Some(data), value: Some(data), headers: &headers, ..Record::default() };
            assert!(predicate.matcher().with_schemas(Some(&SCHEMAS)).keeps(record), "{side} {headers:?}");
        }
    }

    #[test]
    fn a_key_is_text_if_it_is_searched_or_only_looks_framed() {
        for (key, text) in [
            (&b"\0\0\0\0\x07\x02\0\x02\x02\x04eu\0"[..], "key.contains('eu')"),
            (b"\0\0\0\0\x07\0\0\x01", "key != null"),
            (&5_u64.to_be_bytes(), "key != null"),
        ] {
            let (predicate, record) =
                (Predicate::compile(text).unwrap(), Record { key: Some(key), ..Record::default() });
            let matcher = predicate.matcher().with_schemas(Some(&SCHEMAS));
            assert!(matcher.keeps(record) && matcher.into_notes().missing.is_empty(), "{text}");
        }
    }

    fn protobuf_matches(schema: &str, text: &str, data: &[u8]) -> bool {
        let schema = Schema::compile("PROTOBUF", &format!("syntax = 'proto3'; {schema}"), &[]).unwrap();
        outcome(text, Some(&[(Id::Value(1), Some(Arc::new(schema)))].into()), 1, data).0
    }

    #[test]
    fn indexes_count_the_entries_of_maps_that_the_schema_spells_out() {
        let spelled =
            "repeated E labels = 1; message E { option map_entry = true; string key = 1; string value = 2; }";
        for (map, index) in [(spelled, 2), ("map<string, string> labels = 1;", 0)] {
            let schema =
                format!("message A {{ {map} message B {{ int32 b = 1; }} message C {{ int32 c = 1; }} }}");
            assert!(protobuf_matches(&schema, "value.b == 3", &[4, 0, index, 8, 3]), "{map}");
        }
    }

    #[test]
    fn well_known_types_are_those_of_cel() {
        let any = b"\x0a\x03x/A\x12\x02\x10\x05";
        for (file, kind, data, text) in [
            (
                "timestamp",
                "Timestamp",
                &b"\x08\x3c\x10\x01"[..],
                "value.a == timestamp('1970-01-01T00:01:00.000000001Z')",
            ),
            ("duration", "Duration", b"\x08\x3c", "value.a == duration('1m')"),
            ("wrappers", "StringValue", b"", "value.a == ''"),
            (
                "wrappers",
                "UInt64Value",
                b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
                "value.a == 18446744073709551615u",
            ),
            ("struct", "Struct", b"\x0a\x08\x0a\x01k\x12\x03\x1a\x01v", "value.a == {'k': 'v'}"),
            ("struct", "ListValue", b"\x0a\x02\x08\0\x0a\x02\x20\x01", "value.a == [null, true]"),
            ("any", "Any", any, "value.a.b == 5"),
            // They stay messages if the predicate selects their fields, or if they are not valid.
            ("timestamp", "Timestamp", b"\x08\x3c", "value.a.seconds == 60"),
            ("wrappers", "StringValue", b"\x0a\x01v", "value.a.value == 'v'"),
            (
                "struct",
                "Struct",
                b"\x0a\x08\x0a\x01k\x12\x03\x1a\x01v",
                "value.a.fields['k'].string_value == 'v'",
            ),
            ("timestamp", "Timestamp", b"\x08\xff\xff\xff\xff\xff\x7f", "value.b == 0"),
            ("any", "Any", b"\x0a\x03x/A\x12\x01\x10", "value.b == 0"),
        ] {
            let schema = format!(
                "import 'google/protobuf/{file}.proto'; message A {{ google.protobuf.{kind} a = 1; int32 b = 2; }}"
            );
            assert!(
                protobuf_matches(&schema, text, &[&[0, 0x0a, data.len() as u8], data].concat()),
                "{kind}"
            );
            assert!(protobuf_matches(&schema, "!has(value.a)", b"\0"), "{kind}");
        }
    }

    #[test]
    fn well_known_types_that_are_not_set_are_null_or_empty() {
        for (file, kind, text) in [
            ("wrappers", "StringValue", "value.a == null && value.a != ''"),
            ("wrappers", "Int32Value", "(has(value.a) ? value.a : 7) == 7"),
            ("timestamp", "Timestamp", "value.a == timestamp('1970-01-01T00:00:00Z')"),
            ("duration", "Duration", "value.a == duration('0s')"),
            ("struct", "Struct", "!has(value.a.k)"),
            ("struct", "Value", "value.a == null"),
        ] {
            let schema = format!(
                "import 'google/protobuf/{file}.proto'; message A {{ google.protobuf.{kind} a = 1; }}"
            );
            assert!(protobuf_matches(&schema, text, b"\0"), "{kind}");
        }
    }

    #[test]
    fn values_that_cannot_be_decoded_are_explained() {
        let outcome = |schemas, id| outcome("value.status >= 500", schemas, id, b"\xee");
        assert!(outcome(None, 1).2.contains("`schema_registry`"));
        assert_eq!(outcome(Some(&SCHEMAS), 1).2, "a value does not match its schema, 1");
        assert_eq!(outcome(Some(&SCHEMAS), 4).2, "the registry has no schema 4");
        assert_eq!(outcome(Some(&SCHEMAS), 5).1, [Id::Value(5)]);
    }

    #[test]
    fn few_bytes_of_protobuf_do_not_become_a_huge_value() {
        let fields: String = (2..=1000).map(|number| format!("int32 f{number} = {number};")).collect();
        let text = format!(r#"syntax = "proto3"; message A {{ repeated A items = 1; {fields} }}"#);
        let schema = Schema::compile("PROTOBUF", &text, &[]).unwrap();
        let is_read =
            |items| schema.decode(&[vec![0], b"\x0a\0".repeat(items)].concat(), &Usage::default()).is_some();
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
        let schemas =
            [(Id::Value(1), Some(Arc::new(Schema::compile("PROTOBUF", text, &[]).unwrap())))].into();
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
        let schemas =
            [(Id::Value(1), Some(Arc::new(Schema::compile("PROTOBUF", &text, &[]).unwrap())))].into();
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
            [(Id::Value(1), Some(Arc::new(compile_descriptor(&descriptor().encode_to_vec()).unwrap())))]
                .into();
        assert!(outcome("value.status == 5", Some(&schemas), 1, b"\x04\0\x02\x08\x05").0);
        let (mut editions, mut keyless) = (descriptor(), descriptor());
        editions.syntax = Some("editions".to_owned());
        keyless.message_type[0].nested_type[0].field.remove(0);
        for (file, reason) in [(editions, "use proto2 or proto3"), (keyless, "not a valid map entry")] {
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
            let value = compile_descriptor(&bytes).ok().and_then(|schema| schema.decode(b"\0\x0a\x02\x08\x01", &Usage::default()));
            prop_assert!(matches!(value, None | Some(Value::Map(_))));
        }

        #[test]
        fn any_header_is_read_without_a_panic(id in prop::collection::vec(0..3_u8, 0..24)) {
            let headers = header("__value_schema_id", &id);
            let record = Record { value: Some(b"a"), headers: &headers, ..Record::default() };
            let is_whole = matches!((id.first(), id.len()), (Some(0), 5..) | (Some(1), 17..));
            prop_assert_eq!(Framed::of(record, Side::Value).is_some(), is_whole);
        }

        #[test]
        fn any_bytes_are_decoded_without_a_panic(data in prop::collection::vec(prop_oneof![0..5_u8, any::<u8>()], 0..24)) {
            for id in [1, 2] {
                let value = SCHEMAS[&Id::Value(id)].as_ref().unwrap().decode(&data, &Usage::default());
                prop_assert!(matches!(value, None | Some(Value::Map(_))));
            }
        }
    }
}
