//! Derives the version of a file from its HTTP headers. Release 0.1.0 has stored objects under this version, and NDN clients may
//! still request names that contain it. The `ETag`, or else `Last-Modified`, tells versions apart.

use std::time::SystemTime;

use axum::http::header::{ETAG, HeaderMap};
use headers::{HeaderMapExt as _, LastModified};
use naming::Digest;
use node_budget::unix_time;

use crate::peer::wire::File;

/// A server that sends neither `ETag` nor `Last-Modified` gets a new version each minute: nobody can tell whether the file has
/// changed.
pub(crate) fn describe(headers: &HeaderMap, length: u64) -> File {
    let modified = headers.typed_get::<LastModified>().map(|modified| unix_time(modified.into()).as_secs());
    let mut identity = length.to_le_bytes().to_vec();
    match (headers.get(ETAG), modified) {
        (Some(tag), _) => identity.extend_from_slice(tag.as_bytes()),
        (None, Some(modified)) => identity.extend_from_slice(&modified.to_le_bytes()),
        (None, None) => {
            identity.extend_from_slice(&(unix_time(SystemTime::now()).as_secs() / 60).to_le_bytes())
        }
    }
    let digest = Digest::of(&identity);
    let version = digest.as_bytes().first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
    File { version, length, modified: modified.unwrap_or(0), number: 0 }
}
