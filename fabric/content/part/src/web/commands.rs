//! `smartswitch where` and `smartswitch forget` for HTTP origins.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::http::Method;
use fabric_content::Object;
use fabric_web::{Part, Record, name};
use naming::{Name, NameRef};

use super::{Request, Web};

/// The number of components in a cache key, and in its prefixes for the origin and for the path.
const KEY: usize = 4;
const ORIGIN: usize = 2;
const PATH: usize = 3;

impl Web {
    /// Returns the object with the body of a URL.
    pub(crate) async fn object(&self, request: &Request) -> Option<Object> {
        let (cache, http) = (&self.cache, &request.http);
        if let Some(record) = cache.records.all(&http.key).await.next() {
            return Some(
                cache.verified(request, record.body.digest()).await.unwrap_or(record).object.clone(),
            );
        }
        let response =
            cache.upstream.send(request, Method::HEAD, http.headers.clone(), Body::empty()).await.ok()?;
        let (status, headers) = (response.status(), response.headers());
        Some(Record::new(http, Part::of(status, headers).ok()?.body, status, headers).ok()?.object)
    }

    /// Removes a path with all its queries and variants, or a folder with all below it. Returns the number of chunks, or `None` if
    /// the disk does not answer.
    pub(crate) async fn forget(&self, request: &Request) -> Option<u64> {
        let cache = &self.cache;
        let keys = self.keys_below(request).await?;
        let mut prefixes: BTreeSet<Name> = keys.clone();
        let mut digests = vec![request.http.digest()];
        for key in &keys {
            for record in cache.records.all(key).await {
                prefixes.insert(record.object.name.clone());
                prefixes.extend(record.body.digest().and_then(|digest| request.http.key_by_digest(digest)));
                digests.push(record.body.digest());
            }
        }
        for digest in digests {
            prefixes
                .extend(cache.verified(request, digest).await.map(|verified| verified.object.name.clone()));
            prefixes.extend(request.site.digest_name(digest));
        }
        request.site.permits.invalidate();
        let removed = cache.store.remove_all_below(&prefixes).await;
        cache.records.forget(|key| prefixes.contains(key));
        removed
    }

    /// Returns the cache keys of a path. If the path ends with a slash, or nothing is cached for it, it also counts as a folder.
    async fn keys_below(&self, request: &Request) -> Option<BTreeSet<Name>> {
        let (store, path) = (&self.cache.store, &request.http.path);
        let own = || [&request.http.key].into_iter().chain(&request.former_key).map(Name::as_name);
        let key = |name: &Name| name.as_name().prefix(KEY).to_name();
        let mut keys = BTreeSet::new();
        for own in own() {
            keys.extend(store.names_below(own.prefix(PATH)).await?.iter().map(key));
        }
        if keys.is_empty() || path.ends_with('/') {
            let folder = name::plain(path.trim_end_matches('/')) + "/";
            let is_inside = |name: NameRef<'_>| {
                name.components().nth(ORIGIN).is_some_and(|path| path.value().starts_with(folder.as_bytes()))
            };
            for own in own() {
                keys.extend(
                    store
                        .names_below(own.prefix(ORIGIN))
                        .await?
                        .iter()
                        .filter(|name| is_inside(name.as_name()))
                        .map(key),
                );
            }
        }
        keys.extend(own().map(NameRef::to_name));
        Some(keys)
    }
}
