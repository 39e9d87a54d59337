//! Protobuf as values of CEL. A message is a map by the names of its fields, and an enum is its name.

use std::collections::HashMap;

use cel::Value;
use cel::objects::Key;
use prost_reflect::{
    DynamicMessage, FileDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage as _, Value as Field,
};
use protox::Compiler;
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::Reference;
use crate::batch::varint;
use crate::predicate::fields::unsigned;

/// The name under which the schema itself is compiled.
const MAIN: &str = "(schema)";
/// Fields that a value may have besides one for each of its bytes. An empty message takes two bytes, and has all defaults.
const MAX_DEFAULTS: usize = 1 << 20;
/// The files that the schemas of Kafka Connect import. A registry has them built in, so no reference names them.
const BUILT_IN: [(&str, &str); 4] = [
    (
        "confluent/meta.proto",
        r#"package confluent; import "google/protobuf/descriptor.proto";
           message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
           extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
           extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }
           extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
           extend google.protobuf.FileOptions { Meta file_meta = 1088; }
           extend google.protobuf.MessageOptions { Meta message_meta = 1088; }"#,
    ),
    (
        "confluent/type/decimal.proto",
        "package confluent.type; message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    ),
    (
        "google/type/date.proto",
        "package google.type; message Date { int32 year = 1; int32 month = 2; int32 day = 3; }",
    ),
    (
        "google/type/timeofday.proto",
        "package google.type;
         message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    ),
];

/// Reads the messages of one file.
pub(super) struct Reader(FileDescriptor);

/// The files that a schema can import: its references, [`BUILT_IN`], and Google's well-known types. None is read from disk.
struct Files(Vec<Reference>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if let Some(file) = self.0.iter().find(|file| file.name == name) {
            return File::from_source(name, &file.text);
        }
        match BUILT_IN.iter().find(|(known, _)| *known == name) {
            Some((_, text)) => File::from_source(name, &format!(r#"syntax = "proto3"; {text}"#)),
            None => GoogleFileResolver::new().open_file(name),
        }
    }
}

impl Reader {
    pub(super) fn new(text: &str, references: &[Reference]) -> Result<Self, String> {
        let main = Reference { name: MAIN.to_owned(), text: text.to_owned() };
        let mut compiler = Compiler::with_file_resolver(Files([&[main], references].concat()));
        compiler.open_file(MAIN).map_err(|error| error.to_string())?;
        Ok(Self(compiler.descriptor_pool().get_file_by_name(MAIN).ok_or("the schema is empty")?))
    }

    pub(super) fn decode(&self, mut data: &[u8]) -> Option<Value> {
        let descriptor = self.message_type(&mut data)?;
        let decoded = DynamicMessage::decode(descriptor, data).ok()?;
        (count_fields(&decoded) <= MAX_DEFAULTS + data.len()).then(|| message(&decoded))
    }

    /// Reads the list of indexes in front of a message. `[1, 0]` is the first message inside the second one of the file, and an empty
    /// list stands for `[0]`.
    fn message_type(&self, data: &mut &[u8]) -> Option<MessageDescriptor> {
        let mut number = || usize::try_from(varint(data)?).ok();
        let depth = number()?;
        let mut found = self.0.messages().nth(if depth == 0 { 0 } else { number()? })?;
        for _ in 1..depth {
            // Indexes count the messages in the text, without those that the compiler adds for maps.
            let inner = found.child_messages().filter(|inner| !inner.is_map_entry()).nth(number()?)?;
            found = inner;
        }
        Some(found)
    }
}

/// Counts the fields of a message and of all messages in it, also those that are not set.
fn count_fields(message: &DynamicMessage) -> usize {
    let inner = |field: &Field| field.as_message().map_or(0, count_fields);
    let nested = message.fields().map(|(_, field)| match field {
        Field::List(items) => items.iter().map(inner).sum(),
        Field::Map(entries) => entries.values().map(inner).sum(),
        other => inner(other),
    });
    message.descriptor().fields().len() + nested.sum::<usize>()
}

/// Converts a message. A field that is not set has its default, unless Protobuf can tell that it is missing.
fn message(message: &DynamicMessage) -> Value {
    let descriptor = message.descriptor();
    let fields = descriptor.fields().filter(|field| !field.supports_presence() || message.has_field(field));
    let fields =
        fields.map(|field| (field.name().to_owned(), value(&message.get_field(&field), &field.kind())));
    fields.collect::<HashMap<_, _>>().into()
}

fn value(field: &Field, kind: &Kind) -> Value {
    match field {
        Field::Bool(truth) => Value::Bool(*truth),
        Field::I32(number) => Value::Int((*number).into()),
        Field::I64(number) => Value::Int(*number),
        Field::U32(number) => Value::Int((*number).into()),
        Field::U64(number) => unsigned(*number),
        Field::F32(number) => Value::Float((*number).into()),
        Field::F64(number) => Value::Float(*number),
        Field::String(text) => text.as_str().into(),
        Field::Bytes(bytes) => bytes.to_vec().into(),
        Field::EnumNumber(number) => {
            let known = kind.as_enum().and_then(|names| names.get_value(*number));
            known.map_or(Value::Int((*number).into()), |known| known.name().into())
        }
        Field::Message(inner) => message(inner),
        Field::List(items) => items.iter().map(|item| value(item, kind)).collect::<Vec<_>>().into(),
        Field::Map(entries) => {
            let inner = kind.as_message().map(|entry| entry.map_entry_value_field().kind());
            let kind = inner.as_ref().unwrap_or(kind);
            entries
                .iter()
                .map(|(name, item)| (key(name), value(item, kind)))
                .collect::<HashMap<_, _>>()
                .into()
        }
    }
}

fn key(key: &MapKey) -> Key {
    match key {
        MapKey::Bool(truth) => (*truth).into(),
        MapKey::I32(number) => (*number).into(),
        MapKey::I64(number) => (*number).into(),
        MapKey::U32(number) => (*number).into(),
        MapKey::U64(number) => (*number).into(),
        MapKey::String(text) => text.as_str().into(),
    }
}
