//! Protobuf as values of CEL. A message is a map by the names of its fields, and an enum is its name.

mod built_in;

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cel::Value;
use cel::objects::Key;
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::FileDescriptorProto;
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

/// Reads the messages of one file.
pub(super) struct Reader {
    file: FileDescriptor,
    /// Whether the indexes of messages count those that the compiler adds for maps. A descriptor has them, and a text does not.
    counts_maps: bool,
}

/// The files that a schema can import: its references, those in [`built_in`], and Google's well-known types. None is read from disk.
struct Files(Vec<Reference>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if let Some(file) = self.0.iter().find(|file| file.name == name) {
            return parse(name, &file.text);
        }
        match built_in::source(name) {
            Some(text) => File::from_source(name, &text),
            None => GoogleFileResolver::new().open_file(name),
        }
    }
}

/// Reads a file from its text, or from its descriptor.
fn parse(name: &str, text: &str) -> Result<File, protox::Error> {
    let Some(file) = descriptor(text) else { return File::from_source(name, text) };
    // The crate `prost-reflect` panics on another syntax.
    if !matches!(file.syntax.as_deref(), None | Some("proto2" | "proto3")) {
        return Err(protox::Error::new(format!("its syntax is `{}`; use proto2 or proto3", file.syntax())));
    }
    Ok(File::from_file_descriptor_proto(FileDescriptorProto { name: Some(name.to_owned()), ..file }))
}

/// Decodes a descriptor in base64. Confluent's serializer for Python registers this form, and Apicurio Registry returns it unchanged.
fn descriptor(text: &str) -> Option<FileDescriptorProto> {
    FileDescriptorProto::decode(&*STANDARD.decode(text).ok()?).ok()
}

/// Returns whether an entry of a map has a key and a value. The crate `prost-reflect` relies on it, but does not check it.
fn is_pair(entry: &MessageDescriptor) -> bool {
    let [key, value] =
        [1, 2].map(|number| entry.get_field(number).filter(|field| !field.is_list() && !field.is_map()));
    let is_key =
        |kind| !matches!(kind, Kind::Double | Kind::Float | Kind::Bytes | Kind::Message(_) | Kind::Enum(_));
    key.is_some_and(|key| is_key(key.kind())) && value.is_some()
}

impl Reader {
    pub(super) fn new(text: &str, references: &[Reference]) -> Result<Self, String> {
        let main = Reference { name: MAIN.to_owned(), text: text.to_owned() };
        let mut compiler = Compiler::with_file_resolver(Files([&[main], references].concat()));
        compiler.open_file(MAIN).map_err(|error| error.to_string())?;
        let pool = compiler.descriptor_pool();
        if let Some(entry) = pool.all_messages().find(|entry| entry.is_map_entry() && !is_pair(entry)) {
            return Err(format!("`{}` is no valid entry of a map", entry.full_name()));
        }
        let file = pool.get_file_by_name(MAIN).ok_or("the schema is empty")?;
        Ok(Self { file, counts_maps: descriptor(text).is_some() })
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
        let mut found = self.file.messages().nth(if depth == 0 { 0 } else { number()? })?;
        for _ in 1..depth {
            let inner = found
                .child_messages()
                .filter(|inner| self.counts_maps || !inner.is_map_entry())
                .nth(number()?)?;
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
