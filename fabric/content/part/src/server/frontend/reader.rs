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
use crate::responses::Responses;

/// The way in which the bytes of a body reach one client.
pub(super) struct Delivery {
    /// The counters of the folder.
    pub(super) responses: Arc<Responses>,
    /// Whether the client has asked for the source of each piece.
    pub(super) with_sources: bool,
}

struct Sending {
    files: Arc<Files>,
    reader: Reader,
    delivery: Delivery,
}

/// Returns the body, and the source of its first bytes. These are read now, so that a failure can still become a response.
pub(super) async fn body(
    files: &Arc<Files>,
    name: NameRef<'_>,
    file: File,
    range: Range<u64>,
    delivery: Delivery,
) -> Result<(FetchedFrom, Body), Failure> {
    let object = origin::object(name, file).map_err(Failure::gone)?;
    if let Some((from, bytes)) = files.content.lend(&object, &range) {
        return Ok((from, delivery.deliver(from, bytes).into()));
    }
    Ok(Box::pin(streamed(files, files.open(name, file)?, range, delivery)).await?)
}

/// Like [`body`], for a range that is not in one chunk in memory.
async fn streamed(
    files: &Arc<Files>,
    found: Found,
    range: Range<u64>,
    delivery: Delivery,
) -> Result<(FetchedFrom, Body), OriginError> {
    let intent = if range == (0..found.object.length) { Intent::Whole } else { Intent::Range };
    let mut reader = files.content.read(&(found as _), range, intent);
    let first = reader.next().await.map_err(OriginError::from);
    let (from, first) = first.inspect_err(|error| _ = files.forget_changed(reader.object(), error))?;
    let first = delivery.deliver(from, first);
    let rest = stream::try_unfold(Sending { files: Arc::clone(files), reader, delivery }, Sending::next);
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
        Ok(Some((self.delivery.deliver(from, bytes), self)))
    }
}

impl Delivery {
    /// Counts bytes of the body, and returns them as the client gets them.
    fn deliver(&self, from: FetchedFrom, bytes: Bytes) -> Bytes {
        self.responses.count_bytes(from, bytes.len());
        if self.with_sources { frame(from, bytes) } else { bytes }
    }
}
