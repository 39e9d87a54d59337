//! Reuses the objects that release 0.1.0 has stored. Their names are `/files/ORIGIN/PATH/v=VERSION`, where `VERSION` is derived from the headers of
//! the origin's response to a `HEAD`.

use std::sync::Arc;

use axum::http::{HeaderMap, Method, header};
use fabric_content::Store;
use fabric_web::{Part, Record};
use headers::{HeaderMapExt as _, LastModified};
use naming::Digest;
use node_budget::unix_time;

use crate::folder::origin;
use crate::http::origins::HttpOrigin;
use crate::http::request::ClientRequest;
use crate::http::upstream::Forwarder;
use crate::peer::wire::File;

/// Creates a record for the object that release 0.1.0 stored for this URL, if the origin still has the same version.
pub(in crate::http) async fn adopt(
    store: &dyn Store,
    upstream: &Forwarder,
    request: &ClientRequest,
) -> Option<()> {
    let http = &request.http;
    if http.method != Method::GET
        || http.query.is_some()
        || http.path.ends_with('/')
        || !has_objects(store, &request.origin).await?
        || upstream.records.all(&http.key).await.next().is_some()
    {
        return None;
    }
    let file = origin::name(&format!("/{}{}", request.origin.name, http.path)).ok()?;
    store.list(file.as_name(), 1).await?.first()?;
    // Release 0.1.0 fetched without the client's credentials, so the `HEAD` and the record are anonymous too.
    let anonymous = fabric_web::Request { headers: HeaderMap::new(), ..http.clone() };
    let response = upstream.send(request, Method::HEAD, HeaderMap::new()).await.ok()?;
    let status = response.status();
    let headers = response.headers();
    let mut record = Record::new(&anonymous, Part::of(status, headers).ok()?.body, status, headers).ok()?;
    record.object = origin::object(file.as_name(), describe(headers, record.body.length)?).ok()?;
    if !store.has(record.object.chunk(0).ok()?.as_name()).await {
        return None;
    }
    upstream.records.insert(&anonymous, &Arc::new(record), request.began).await;
    Some(())
}

/// Whether the disk has objects of release 0.1.0 for an origin. Returns `None` if the disk does not answer.
/// The result is cached, because the current release never stores such objects.
async fn has_objects(store: &dyn Store, origin: &HttpOrigin) -> Option<bool> {
    let list = async || {
        let folder = origin::name(&format!("/{}", origin.name)).map_err(drop)?;
        let first = store.list(folder.as_name(), 1).await.ok_or(())?;
        Ok::<_, ()>(!first.is_empty())
    };
    origin.state.has_earlier_objects.get_or_try_init(list).await.ok().copied()
}

/// Returns the version that release 0.1.0 derived from the `ETag`, or else from `Last-Modified`.
fn describe(headers: &HeaderMap, length: u64) -> Option<File> {
    let modified = headers.typed_get::<LastModified>().map(|modified| unix_time(modified.into()).as_secs());
    let validator = match headers.get(header::ETAG) {
        Some(tag) => tag.as_bytes(),
        None => &modified?.to_le_bytes(),
    };
    let digest = Digest::of(&[&length.to_le_bytes(), validator].concat());
    let version = u64::from_le_bytes(*digest.as_bytes().first_chunk()?);
    Some(File { version, length, modified: modified.unwrap_or(0), number: 0 })
}
