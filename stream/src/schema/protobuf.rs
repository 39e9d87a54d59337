//! Protobuf schemas, and the message that a value has by its indexes.

mod built_in;
mod values;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cel::Value;
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor};
use protox::Compiler;
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::Reference;
use crate::batch::varint;
use crate::predicate::Usage;

/// The name under which the schema itself is compiled.
const MAIN: &str = "(schema)";

/// Reads the messages of one file.
pub(super) struct Reader {
    file: FileDescriptor,
    /// The messages that indexes count: those that the schema spells out, as the serializer registered it.
    written: Vec<DescriptorProto>,
}

/// The files that a schema can import: its references, those in [`built_in`], and Google's well-known types. None is read from disk.
struct Files(Vec<Reference>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if let Some(file) = self.0.iter().find(|file| file.name == name) {
            let file = parse(name, &file.text)?;
            return check_maps(&file.file_descriptor_proto().message_type).map(|()| file);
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

/// Checks that each entry of a map has a key and a value. The crate `prost-reflect` panics otherwise, even while it compiles options.
fn check_maps(messages: &[DescriptorProto]) -> Result<(), protox::Error> {
    for message in messages {
        let is_entry = message.options.as_ref().is_some_and(|options| {
            let mut names = options.uninterpreted_option.iter().flat_map(|option| &option.name);
            options.map_entry() || names.any(|name| name.name_part == "map_entry")
        });
        if is_entry && !is_pair(message) {
            return Err(protox::Error::new(format!("`{}` is not a valid map entry", message.name())));
        }
        check_maps(&message.nested_type)?;
    }
    Ok(())
}

fn is_pair(entry: &DescriptorProto) -> bool {
    let [key, value] = [1, 2].map(|number| {
        entry.field.iter().find(|field| field.number() == number && field.label() != Label::Repeated)
    });
    let no_keys = [Type::Double, Type::Float, Type::Bytes, Type::Message, Type::Group, Type::Enum];
    key.is_some_and(|key| key.type_name().is_empty() && !no_keys.contains(&key.r#type())) && value.is_some()
}

impl Reader {
    pub(super) fn new(text: &str, references: &[Reference]) -> Result<Self, String> {
        let main = Reference { name: MAIN.to_owned(), text: text.to_owned() };
        let mut compiler = Compiler::with_file_resolver(Files([&[main], references].concat()));
        compiler.open_file(MAIN).map_err(|error| error.to_string())?;
        let file = compiler.descriptor_pool().get_file_by_name(MAIN).ok_or("the schema is empty")?;
        let parsed = parse(MAIN, text).map_err(|error| error.to_string())?;
        let mut written = parsed.file_descriptor_proto().message_type.clone();
        if descriptor(text).is_none() {
            remove_generated(&mut written);
        }
        Ok(Self { file, written })
    }

    pub(super) fn decode(&self, mut data: &[u8], usage: &Usage) -> Option<Value> {
        let descriptor = self.message_type(&mut data)?;
        let decoded = DynamicMessage::decode(descriptor, data).ok()?;
        values::convert(&decoded, data.len(), usage)
    }

    /// Reads the list of indexes in front of a message. `[1, 0]` is the first message inside the second one of the file, and an empty
    /// list stands for `[0]`.
    fn message_type(&self, data: &mut &[u8]) -> Option<MessageDescriptor> {
        let mut number = || usize::try_from(varint(data)?).ok();
        let depth = number()?;
        let mut written = self.written.get(if depth == 0 { 0 } else { number()? })?;
        let mut found = self.file.messages().find(|message| message.name() == written.name())?;
        for _ in 1..depth {
            written = written.nested_type.get(number()?)?;
            let inner = found.child_messages().find(|message| message.name() == written.name())?;
            found = inner;
        }
        Some(found)
    }
}

/// Removes the entries that the parser generates for `map<K, V>`. The serializer for Java spells entries out, unless it normalizes schemas;
/// their option `map_entry` is not interpreted yet.
fn remove_generated(messages: &mut Vec<DescriptorProto>) {
    messages.retain(|message| !message.options.as_ref().is_some_and(|options| options.map_entry()));
    messages.iter_mut().for_each(|message| remove_generated(&mut message.nested_type));
}
