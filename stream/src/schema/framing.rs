//! Finds the id of a schema as Confluent's `DualSchemaIdDeserializer` does: in a header, or else in front of the key or value.
//!
//! An id is a zero and four bytes. A header may also have a one and a GUID. The indexes of a Protobuf message follow the id.

use std::borrow::Cow;
use std::fmt;

use crate::Record;
use crate::batch::KEY_SCHEMA_HEADER;

/// The id of a schema. Each context of a registry numbers its schemas anew, and keys and values have subjects of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Id {
    /// The number of a key's schema.
    Key(u32),
    /// The number of a value's schema.
    Value(u32),
    /// A GUID, which is the same in all contexts.
    Guid(u128),
}

/// A part of a record that may have a schema.
#[derive(Clone, Copy)]
pub(crate) enum Side {
    Key,
    Value,
}

/// A key or value with the id of its schema.
#[derive(Clone, Copy)]
pub(crate) struct Framed<'a> {
    pub(crate) id: Id,
    pub(crate) side: Side,
    /// The rest of the header behind the id.
    indexes: &'a [u8],
    /// The key or value, without an id in front.
    pub(crate) data: &'a [u8],
}

impl<'a> Framed<'a> {
    /// Returns `None` if the key or value is missing, or has no id.
    pub(crate) fn of(record: Record<'a>, side: Side) -> Option<Self> {
        let (data, name, numbered): (_, &[u8], fn(u32) -> Id) = match side {
            Side::Key => (record.key?, KEY_SCHEMA_HEADER, Id::Key),
            Side::Value => (record.value?, b"__value_schema_id", Id::Value),
        };
        let number = |bytes: &'a [u8]| {
            let (id, rest) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
            Some((numbered(u32::from_be_bytes(*id)), rest))
        };
        let guid = |bytes: &'a [u8]| {
            let (id, rest) = bytes.strip_prefix(&[1])?.split_first_chunk()?;
            Some((Id::Guid(u128::from_be_bytes(*id)), rest))
        };
        match record.each_header().filter(|(found, _)| *found == name).last().and_then(|(_, value)| value) {
            Some(header) => {
                number(header).or(guid(header)).map(|(id, indexes)| Self { id, side, indexes, data })
            }
            None => number(data).map(|(id, data)| Self { id, side, indexes: &[], data }),
        }
    }

    /// Returns the bytes that a schema decodes.
    pub(crate) fn body(self) -> Cow<'a, [u8]> {
        if self.indexes.is_empty() { self.data.into() } else { [self.indexes, self.data].concat().into() }
    }
}

/// Writes the id as the URLs of a registry have it.
impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(number) | Self::Value(number) => number.fmt(f),
            Self::Guid(guid) => {
                let hex = format!("{guid:032x}");
                f.write_str(&[0..8, 8..12, 12..16, 16..20, 20..32].map(|digits| &hex[digits]).join("-"))
            }
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key => "key",
            Self::Value => "value",
        })
    }
}
