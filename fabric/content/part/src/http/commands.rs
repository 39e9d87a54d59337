//! Implements the commands `smartswitch where`, `ls` and `forget` for HTTP origins, and finds the objects to pin.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::http::{Method, StatusCode};
use fabric_content::extents::Extent;
use fabric_content::{Object, Store};
use fabric_web::body::Validator;
use fabric_web::hub::{Kind, Resource};
use fabric_web::purge::{PurgeTiming, Scope};
use fabric_web::{Part, Record, name, record};
use naming::{Component, Digest, Name, NameRef};
use percent_encoding::percent_decode;
use serde::{Deserialize, Serialize};

use super::earlier::all_keys;
use super::message::rate_limit::LastRateLimit;
use super::{ClientRequest, Web};

/// The number of name components in a cache key.
const KEY: usize = 4;
/// The number of leading components of a cache key that identify the origin.
const ORIGIN: usize = 2;
/// The number of leading components of a cache key that identify the origin and the path.
const PATH: usize = 3;

/// A cached file, or the sum of the cached files in a folder.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct CachedEntry {
    /// The name of the file or folder. A folder's name ends with a slash.
    pub(crate) name: String,
    /// The full size in bytes, including the parts that are not cached. For a folder, the sum over its cached files.
    pub(crate) size: u64,
    /// Bytes cached at this node.
    pub(crate) cached: u64,
    /// The Unix time in seconds at which the pin expires; for a folder, the earliest among its files. `None` if any file is not pinned.
    pub(crate) pinned_until: Option<u64>,
}

impl ClientRequest {
    /// Returns the shared slot that holds the last rate limit of this request's origin.
    pub(crate) fn last_rate_limit(&self) -> Arc<LastRateLimit> {
        Arc::clone(&self.origin.state.last_rate_limit)
    }
}

impl Web {
    /// Returns the cached object that serves a request, and the name prefixes of the records through which a lookup finds that object.
    pub(crate) async fn stored(&self, request: &ClientRequest) -> Option<(Object, Vec<Name>)> {
        let record = self.cache.records.lookup(&request.http).await?;
        let digest = record.body.digest();
        let keys = [
            Some(request.http.key.clone()),
            digest.and_then(|digest| request.http.key_by_digest(digest)),
            request.origin.digest_name(digest),
        ];
        let mut records: Vec<_> = keys.iter().flatten().filter_map(|key| record::prefix(key).ok()).collect();
        if Resource::of(&request.http).is_some_and(|resource| resource.kind != Kind::File) {
            // For a model hub's listing, cover everything below the key instead of one object's records. A listing has a separate body for each user,
            // and a new one whenever its download count changes.
            records = vec![request.http.key.clone()];
        }
        Some((self.source(request, record).await.object.clone(), records))
    }

    /// Whether the URL counts as an index, which is a body without a strong validator.
    /// A URL without a record counts too, because the record of an index is stored only after its last byte has arrived.
    pub(crate) async fn is_index(&self, request: &ClientRequest) -> bool {
        self.cache
            .records
            .lookup(&request.http)
            .await
            .is_none_or(|record| record.body.validator == Validator::Weak)
    }

    /// Returns the record whose object holds the body. That is another URL's record if a verified body with the same digest is cached under that URL,
    /// and otherwise `record`.
    async fn source(&self, request: &ClientRequest, record: Arc<Record>) -> Arc<Record> {
        match self
            .cache
            .locator
            .verified(request, record.body.digest())
            .await
            .filter(|_| self.placement(request).is_none())
        {
            Some(verified) if verified.body == record.body => {
                let Ok(first) = verified.object.chunk(0) else { return record };
                if self.cache.store.lacks(first.as_name()).await { record } else { verified }
            }
            _ => record,
        }
    }

    /// Lists what is cached at the request's path: the file with that path, and the entries of the folder with that path.
    /// Returns `None` if the disk does not respond.
    pub(crate) async fn list(&self, store: &dyn Store, request: &ClientRequest) -> Option<Vec<CachedEntry>> {
        let (cache, folder) = (&self.cache, name::plain(request.http.path.trim_end_matches('/')));
        let origin = request.http.key.as_name().prefix(ORIGIN);
        let mut names = names_in_folder(store, origin, &folder).await?;
        if let Ok(own) = origin.child(Component::generic(folder.as_bytes())) {
            names.extend(store.names_below(own.as_name()).await?);
        }
        let keys: BTreeSet<NameRef<'_>> = names.iter().map(|name| name.as_name().prefix(KEY)).collect();
        let mut entries = BTreeMap::<String, CachedEntry>::new();
        for &key in &keys {
            let Some(name) = entry_name(name::path_of(key), &folder) else { continue };
            let is_listed = |record: &Arc<Record>| record.status == StatusCode::OK;
            let Some(record) = cache.records.all(&key.to_name()).await.find(is_listed) else { continue };
            let object = &self.source(request, record).await.object;
            let cached = match keys.contains(&object.name.as_name().prefix(KEY)) {
                true => cached_bytes(object, &names),
                false => cached_bytes(object, &store.names_below(object.name.as_name()).await?),
            };
            let pinned_until = store.pinned_until(object.name.as_name());
            let entry = entries.entry(name.clone()).or_insert(CachedEntry {
                name,
                pinned_until,
                ..Default::default()
            });
            entry.size = entry.size.saturating_add(object.length);
            entry.cached += cached;
            entry.pinned_until = entry.pinned_until.min(pinned_until);
        }
        Some(entries.into_values().filter(|entry| entry.cached > 0).collect())
    }

    /// Returns the object under which the URL's body is or would be cached. Sends a `HEAD` to the origin if the URL has no record.
    pub(crate) async fn object(&self, request: &ClientRequest) -> Option<Object> {
        let (cache, http) = (&self.cache, &request.http);
        if let Some(record) = cache.records.all(&http.key).await.next() {
            return Some(
                cache.locator.verified(request, record.body.digest()).await.unwrap_or(record).object.clone(),
            );
        }
        let response = cache.upstream.send(request, Method::HEAD, http.headers.clone()).await.ok()?;
        let (status, headers) = (response.status(), response.headers());
        Some(Record::new(http, Part::of(status, headers).ok()?.body, status, headers).ok()?.object)
    }

    /// Purges the request's path: a file with all its queries and variants, a folder with everything below it, or the whole origin.
    /// Returns the number of removed chunks, or `None` if the disk does not respond.
    pub(crate) async fn forget(
        &self,
        store: &dyn Store,
        request: &ClientRequest,
        timing: PurgeTiming,
    ) -> Option<u64> {
        let cache = &self.cache;
        let own = || all_keys(request, &request.http.path, request.http.query());
        let begin = |key: &Name| cache.records.begin_purge(Scope::of(key), timing);
        let mut running = Vec::from_iter(own().map(|key| begin(&key)));
        request.origin.permits.invalidate();
        let keys = keys_below(store, request).await?;
        let mut prefixes: BTreeSet<Name> = keys.clone();
        if matches!(request.http.path.as_str(), "" | "/") {
            prefixes.extend(own().map(|key| key.as_name().prefix(ORIGIN).to_name()));
        }
        let scope = Scope::of(&request.http.key);
        let mut digests = vec![request.http.digest()];
        for key in &keys {
            for record in cache.records.all(key).await {
                prefixes.insert(record.object.name.clone());
                if let Some(key) = record.body.digest().and_then(|digest| request.http.key_by_digest(digest))
                {
                    if !scope.covers(&key) {
                        running.push(begin(&key));
                    }
                    prefixes.insert(key);
                }
                digests.push(record.body.digest());
            }
        }
        for digest in digests {
            prefixes.extend(
                cache.locator.verified(request, digest).await.map(|verified| verified.object.name.clone()),
            );
            prefixes.extend(request.origin.digest_name(digest));
        }
        let removed = store.remove_all_below(&prefixes).await;
        // Drop the records from memory explicitly. Ending the purge drops only records that are keyed by URL, not those keyed by digest.
        prefixes.iter().for_each(|key| cache.records.forget(key));
        removed
    }

    /// Removes all chunks from the store, and all records from memory. Returns `None` if the disk does not answer.
    pub(crate) async fn forget_everything(&self, timing: PurgeTiming) -> Option<u64> {
        let _running = self.cache.records.begin_purge(Scope::everything(), timing);
        let removed = self.cache.store.remove_below(Name::root().as_name()).await;
        self.cache.records.forget_all();
        removed
    }
}

/// Returns the cache keys of the request's path.
/// Also returns the keys in the folder of that name if the path is empty, ends with a slash, or has nothing cached itself.
async fn keys_below(store: &dyn Store, request: &ClientRequest) -> Option<BTreeSet<Name>> {
    let path = &request.http.path;
    let own_keys = Vec::from_iter(all_keys(request, path, request.http.query()));
    let own = || own_keys.iter().map(Name::as_name);
    let key = |name: &Name| name.as_name().prefix(KEY).to_name();
    let mut keys = BTreeSet::new();
    for own in own() {
        keys.extend(store.names_below(own.prefix(PATH)).await?.iter().map(key));
    }
    if keys.is_empty() || path.is_empty() || path.ends_with('/') {
        let folder = name::plain(path.trim_end_matches('/'));
        for own in own() {
            let origin = own.prefix(ORIGIN);
            keys.extend(names_in_folder(store, origin, &folder).await?.iter().map(key));
            // A very long path is keyed by a hash of the path, which does not show its folder. Include all such paths, since any may be in this one.
            for path in digest_paths(store, origin).await? {
                keys.extend(store.names_below(path.as_name()).await?.iter().map(key));
            }
        }
    }
    keys.extend(own().map(NameRef::to_name));
    Some(keys)
}

/// Returns the names of all chunks whose paths begin with `folder` and a slash. An empty `folder` is the whole origin.
async fn names_in_folder(store: &dyn Store, origin: NameRef<'_>, folder: &str) -> Option<BTreeSet<Name>> {
    if folder.is_empty() {
        return store.names_below(origin).await;
    }
    // `0` follows `/` in ASCII, so this range has exactly the paths that begin with `folder/`.
    let [low, high] = ['/', '0'].map(|last| format!("{folder}{last}"));
    let mut names = BTreeSet::new();
    for path in store.children(origin, low.as_bytes(), Some(high.as_bytes())).await? {
        names.extend(store.names_below(path.as_name()).await?);
    }
    Some(names)
}

/// Returns the key prefixes of paths so long that their key holds a hash of the path. They are recognized by not beginning with a slash.
async fn digest_paths(store: &dyn Store, origin: NameRef<'_>) -> Option<Vec<Name>> {
    let mut low = [0; Digest::LEN];
    let mut paths = store.children(origin, &low, Some(b"/")).await?;
    low[0] = b'0';
    paths.extend(store.children(origin, &low, None).await?);
    Some(paths)
}

/// Returns the name of `path` in the listing of `folder`, or `None` if it is neither `folder` itself nor below it.
/// For example, `/a/b/c` is listed as `b/` in the folder `/a`.
fn entry_name(path: &[u8], folder: &str) -> Option<String> {
    let name = match path.strip_prefix(folder.as_bytes())? {
        b"" => path.rsplit(|byte| *byte == b'/').next()?,
        b"/" => b".",
        rest => rest.strip_prefix(b"/")?.split_inclusive(|byte| *byte == b'/').next()?,
    };
    Some(percent_decode(name).decode_utf8_lossy().into_owned())
}

/// Returns the number of cached bytes of `object`, given the `names` of the stored extents. Overlapping extents count once.
fn cached_bytes(object: &Object, names: &BTreeSet<Name>) -> u64 {
    let below = names
        .range(object.name.clone()..)
        .take_while(|name| name.as_name().starts_with(object.name.as_name()));
    let mut ranges: Vec<_> =
        below.filter_map(|name| Some(Extent::parse(object, name.as_name())?.range)).collect();
    ranges.sort_by_key(|range| range.start);
    let add = |(bytes, end): (u64, u64), range: std::ops::Range<u64>| {
        (bytes + range.end.saturating_sub(range.start.max(end)), end.max(range.end))
    };
    ranges.into_iter().fold((0, 0), add).0
}
