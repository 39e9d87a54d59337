//! Opens what earlier releases have stored: records under former cache keys, and the `objects` of 0.1.0.
//!
//! Releases up to 0.2.0 used other keys for an origin whose `url` has credentials, for a `Host` of the form `BUCKET.HOST`, and for a query with
//! `x-id`. Releases up to 0.8.0 used other keys for a `Host` of the form `BUCKET.NAME`, where `NAME` is one of the `node_names`.
//!
//! A migration at startup would have to scan the whole cache, and to ask the origin about each object.
//! Instead, a request calls [`migrate`] and [`adopt_object`] after a miss.

mod objects;

use std::sync::Arc;

use fabric_content::Store;
use fabric_web::{Record, name, record};
use naming::Name;

use super::records::Records;
use super::request::{ClientRequest, cache_key, host_of, key_in_bucket, virtual_host};
pub(super) use objects::adopt as adopt_object;

/// Moves a URL's records from the cache key of an earlier release to the current key. Returns the request's record if there is one afterwards.
pub(super) async fn migrate(
    store: &dyn Store,
    records: &Records,
    request: &ClientRequest,
) -> Option<Arc<Record>> {
    records.move_all(&former_key_with_records(store, request).await?, &request.http.key).await;
    records.lookup(&request.http).await
}

/// Removes the URL's cached object if the origin had decrypted it with a client's encryption key. Earlier releases cached such objects.
/// It is enough to load the URL's records, because [`Records`] removes such an object when it decodes its record.
pub(super) async fn remove_decrypted(store: &dyn Store, records: &Records, request: &ClientRequest) {
    let former = former_key_with_records(store, request).await;
    _ = records.all(former.as_ref().unwrap_or(&request.http.key)).await;
}

/// Returns each key under which a URL at the host of `request` may have records. An invalidation must reach them all.
pub(super) fn all_keys(
    request: &ClientRequest,
    path: &str,
    query: &str,
) -> impl Iterator<Item = Name> + use<> {
    let key = cache_key(&request.origin, host_of(&request.http), path, query);
    let former = former_keys(request, key.as_ref(), path, query);
    // Return the current key last, because a concurrent lookup may move a record from a former key to it.
    former.into_iter().chain(key)
}

/// Returns the newest of the request's [`former_keys`] under which the store has a record.
/// It lists the store directly, so that unused keys take no space in the in-memory table of [`Records`].
async fn former_key_with_records(store: &dyn Store, request: &ClientRequest) -> Option<Name> {
    let http = &request.http;
    for former in former_keys(request, Some(&http.key), &http.path, http.query()) {
        if !store.list(record::prefix(&former).ok()?.as_name(), 1).await?.is_empty() {
            return Some(former);
        }
    }
    None
}

/// Returns the cache keys that releases 0.8.0 and 0.2.0 used for a URL, in that order. Omits those that equal the current `key`.
fn former_keys(request: &ClientRequest, key: Option<&Name>, path: &str, query: &str) -> Vec<Name> {
    let origin = &request.origin;
    let host = host_of(&request.http);
    let virtual_host = virtual_host(origin, host);
    let bucket = virtual_host.and_then(|host| origin.server.as_ref()?.place.bucket(host));
    let of_0_8 = key_in_bucket(origin, bucket, host, path, query);
    let of_0_2 = name::of_url(&origin.former_identity, virtual_host, path, query).ok();
    let mut keys = Vec::from_iter(of_0_8.into_iter().chain(of_0_2).filter(|former| Some(former) != key));
    keys.dedup();
    keys
}
