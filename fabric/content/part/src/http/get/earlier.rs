//! Objects that version 0.1.0 has stored. It named them by origin and path, and by what a `HEAD` said: `/files/ORIGIN/PATH/v=VERSION`.

use std::sync::Arc;

use axum::http::{HeaderMap, Method};
use fabric_web::{Part, Record};

use crate::folder::origin;
use crate::http::cache::Cache;
use crate::http::file_version::describe;
use crate::http::request::ClientRequest;
use crate::http::sites::Site;

/// Makes a record for such an object, if the origin still has the same version.
pub(super) async fn adopt(cache: &Cache, request: &ClientRequest) -> Option<()> {
    let http = &request.http;
    if http.query.is_some()
        || http.path.ends_with('/')
        || !has_objects(cache, &request.site).await?
        || cache.records.all(&http.key).await.next().is_some()
    {
        return None;
    }
    let file = origin::name(&format!("/{}{}", request.site.name, http.path)).ok()?;
    cache.store.list(file.as_name(), 1).await?.first()?;
    // That version read without a client's credentials, too.
    let anonymous = fabric_web::Request { headers: HeaderMap::new(), ..http.clone() };
    let response = cache.upstream.send(request, Method::HEAD, HeaderMap::new()).await.ok()?;
    let status = response.status();
    let headers = response.headers();
    let mut record = Record::new(&anonymous, Part::of(status, headers).ok()?.body, status, headers).ok()?;
    record.object = origin::object(file.as_name(), describe(headers, record.body.length)).ok()?;
    if !cache.store.has(record.object.chunk(0).ok()?.as_name()).await {
        return None;
    }
    cache.records.insert(&anonymous, &Arc::new(record), request.began).await;
    Some(())
}

/// Whether the disk has such objects of an origin. It is asked once, because no later version stores any. `None` if it does not answer.
async fn has_objects(cache: &Cache, site: &Site) -> Option<bool> {
    let list = async || {
        let folder = origin::name(&format!("/{}", site.name)).map_err(drop)?;
        let first = cache.store.list(folder.as_name(), 1).await.ok_or(())?;
        Ok::<_, ()>(!first.is_empty())
    };
    site.state.has_earlier_objects.get_or_try_init(list).await.ok().copied()
}
