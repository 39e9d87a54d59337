//! The body of a reply with a range of a folder's file.

use std::ops::Range;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use fabric_content::read::{Intent, Reader};
use fabric_content::{FetchedFrom, OriginError};
use futures_util::{StreamExt as _, stream};
use naming::NameRef;

use crate::folder::files::{Files, Found};
use crate::folder::origin;
use crate::peer::wire::{Failure, File};
use crate::reply::frame;

struct Sending {
    files: Arc<Files>,
    reader: Reader,
    with_sources: bool,
}

/// Returns the body, and the source of its first bytes. These are read now, so that a failure can still become a response.
pub(super) async fn body(
    files: &Arc<Files>,
    name: NameRef<'_>,
    file: File,
    range: Range<u64>,
    with_sources: bool,
) -> Result<(FetchedFrom, Body), Failure> {
    let object = origin::object(name, file).map_err(Failure::gone)?;
    if let Some(bytes) = files.content.lend(&object, &range) {
        return Ok((FetchedFrom::Memory, deliver(files, FetchedFrom::Memory, bytes, with_sources).into()));
    }
    Ok(Box::pin(streamed(files, files.open(name, file)?, range, with_sources)).await?)
}

/// Like [`body`], for a range that is not in one chunk in memory.
async fn streamed(
    files: &Arc<Files>,
    found: Found,
    range: Range<u64>,
    with_sources: bool,
) -> Result<(FetchedFrom, Body), OriginError> {
    let intent = if range == (0..found.object.length) { Intent::Whole } else { Intent::Range };
    let mut reader = files.content.read(&(found as _), range, intent);
    let first = reader.next().await.map_err(OriginError::from);
    let (from, first) = first.inspect_err(|error| _ = files.forget_changed(reader.object(), error))?;
    let first = deliver(files, from, first, with_sources);
    let rest = stream::try_unfold(Sending { files: Arc::clone(files), reader, with_sources }, Sending::next);
    Ok((from, Body::from_stream(stream::iter([Ok(first)]).chain(rest))))
}

impl Sending {
    /// An error cuts the connection, so that nobody takes a part for the whole.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, OriginError> {
        if self.reader.rest().is_empty() {
            return Ok(None);
        }
        let (from, bytes) = self.reader.next().await.map_err(OriginError::from).inspect_err(|error| {
            tracing::warn!(name = %self.reader.object().name, %error, "a reader gets only a part of a file");
            self.files.note_cut(self.reader.object(), error);
        })?;
        Ok(Some((deliver(&self.files, from, bytes, self.with_sources), self)))
    }
}

/// Counts bytes of the body, and returns them as the client gets them.
fn deliver(files: &Files, from: FetchedFrom, bytes: Bytes, with_sources: bool) -> Bytes {
    files.served_bytes.add(bytes.len() as u64);
    if with_sources { frame(from, bytes) } else { bytes }
}
