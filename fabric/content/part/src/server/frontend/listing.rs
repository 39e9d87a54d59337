//! Listings of folders: a page for people, or JSON for scripts that ask for it.

use std::iter::once;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::body::Body;
use axum::http::header;
use axum::http::request::Parts;
use axum::response::{Html, IntoResponse as _, Response};
use futures_util::stream;
use httpdate::fmt_http_date;
use indicatif::HumanBytes;
use percent_encoding::{percent_decode_str, percent_encode};
use serde::{Deserialize, Serialize};

use crate::UNRESERVED;
use crate::peer::wire::{Entry, Thing};

/// Entries that are written at a time. The page of a million entries has over 100 MB.
const BATCH: usize = 1024;

/// An entry as JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Listed {
    /// Ends with a slash if it is a folder.
    pub(crate) name: String,
    /// Bytes; absent for folders.
    pub(crate) size: Option<u64>,
    /// Seconds since 1970, if known.
    pub(crate) modified: Option<u64>,
}

impl From<&Entry> for Listed {
    fn from(entry: &Entry) -> Self {
        let slash = if entry.is_folder { "/" } else { "" };
        Self {
            name: format!("{}{slash}", String::from_utf8_lossy(&entry.name)),
            size: (!entry.is_folder).then_some(entry.length),
            modified: (entry.modified > 0).then_some(entry.modified),
        }
    }
}

/// Answers with the entries of a folder.
pub(super) fn listing(request: &Parts, folder: Arc<Thing>) -> Response {
    let accepts = request.headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    if accepts.is_some_and(|accepts| accepts.contains("application/json")) {
        let json = |entry: &Entry| serde_json::to_string(&Listed::from(entry)).unwrap_or_default();
        return ([(header::CONTENT_TYPE, "application/json")], body(folder, "[".to_owned(), json, ",", "]"))
            .into_response();
    }
    let path = escaped(&percent_decode_str(request.uri.path()).decode_utf8_lossy());
    let up = if path == "/" { "" } else { "<tr><td><a href=\"../\">../</a></td><td></td><td></td></tr>\n" };
    let start = format!(
        "<!doctype html>\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{path}</title>\n\
         <style>body{{font:15px system-ui;margin:2em}}td{{padding:.15em 2em .15em 0}}td+td{{color:#777}}</style>\n\
         <h1>{path}</h1>\n<table>\n{up}"
    );
    Html(body(folder, start, row, "", "</table>\n")).into_response()
}

/// Writes the entries while the client reads them, with a text `between` each two.
fn body(
    folder: Arc<Thing>,
    start: String,
    write: fn(&Entry) -> String,
    between: &'static str,
    end: &str,
) -> Body {
    let batches = (0..folder.entries.len()).step_by(BATCH).map(move |first| {
        let entries: Vec<String> = folder.entries[first..].iter().take(BATCH).map(write).collect();
        [if first == 0 { "" } else { between }, &entries.join(between)].concat()
    });
    Body::from_stream(stream::iter(once(start).chain(batches).chain(once(end.to_owned())).map(Ok::<_, !>)))
}

fn row(entry: &Entry) -> String {
    let listed = Listed::from(entry);
    let slash = if entry.is_folder { "/" } else { "" };
    let link = percent_encode(&entry.name, UNRESERVED);
    let size = listed.size.map(|size| HumanBytes(size).to_string()).unwrap_or_default();
    let date = |seconds| fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds));
    let modified = listed.modified.map(date).unwrap_or_default();
    let name = escaped(&listed.name);
    format!("<tr><td><a href=\"{link}{slash}\">{name}</a></td><td>{modified}</td><td>{size}</td></tr>\n")
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
