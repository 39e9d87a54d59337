//! Names as the keys of ordered tables. All names below a prefix follow each other there, so finding them needs no scan.

use std::ops::Bound;
use std::sync::Arc;

use naming::{Name, NameRef};

/// The bytes of a name that is the key of several tables.
pub(crate) type SharedName = Arc<[u8]>;

/// Returns the name that a [`SharedName`] was made of.
pub(crate) fn to_name(bytes: &[u8]) -> Name {
    NameRef::from_bytes(bytes).unwrap_or_default().to_name()
}

/// Returns the range of all keys from `start` on.
pub(crate) fn from(start: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Included(start), Bound::Unbounded)
}
