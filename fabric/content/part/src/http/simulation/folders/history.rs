//! Checks the responses of a run against the store's log. It knows files and folders only as the store does.

use std::time::Duration;

use axum::http::{Method, StatusCode};
use tokio::time::Instant;

use super::{Call, LIST, Login, RANDOM_NAME};
use crate::http::simulation::object_store::{Contents, Object};

#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub(super) remember: Duration,
    /// The value of `immutable_s`.
    pub(super) lifetime: Duration,
    /// Whether `remember_s` is set, and `immutable_paths` covers all files but `latest`.
    pub(super) has_all_keys: bool,
}

/// All that has happened in a run.
pub(super) struct Run<'a> {
    pub(super) history: &'a [Exchange],
    pub(super) store: &'a Contents,
    /// The nodes that were restarted, with the times.
    pub(super) restarts: Vec<(usize, Instant)>,
    pub(super) settings: Settings,
}

/// A request with its response.
pub(super) struct Exchange {
    pub(super) id: u64,
    pub(super) call: Call,
    /// The path as the store reads it, and the file that was there when the request began.
    pub(super) path: String,
    pub(super) object: Option<Object>,
    pub(super) began: Instant,
    pub(super) ended: Instant,
    pub(super) status: StatusCode,
    /// The version in the response. After a write, the version that the store has.
    pub(super) version: Option<u64>,
}

impl Exchange {
    /// Returns the time at which the store has last allowed this request.
    fn allowed_at(&self, store: &Contents) -> Option<Instant> {
        let (status, time) = store.log.get(&self.id)?.last()?;
        (status.is_success() || *status == StatusCode::NOT_MODIFIED).then_some(*time)
    }

    /// Returns the folder, if this request may give or use its permission.
    fn folder(&self) -> Option<&str> {
        let Call { login, query, header, .. } = &self.call;
        let has_passed_proxy = header.is_some_and(|(name, _)| name != "range");
        let has_reader = match login {
            Login::Signed | Login::Forged => !has_passed_proxy,
            Login::Bearer => true,
            Login::Presigned | Login::Anonymous => false,
        };
        let folder = self.object?.folder;
        // The operator's pattern also fits `/sets/a/` at the host `lake.HOST`, whatever the store makes of it.
        let is_listed =
            folder.starts_with("/lake/sets/") || self.call.is_virtual_hosted && folder == "/sets/a/";
        (has_reader && is_listed && !query.contains("versionId")).then_some(folder)
    }

    fn has_reader_of(&self, other: &Self) -> bool {
        let [own, other] = [&self.call, &other.call];
        let is_same_client = match (own.login, other.login) {
            (Login::Bearer, Login::Bearer) => own.connection.node == other.connection.node,
            (Login::Signed | Login::Forged, Login::Signed | Login::Forged) => {
                own.connection == other.connection
            }
            _ => false,
        };
        is_same_client && (own.user, own.session) == (other.user, other.session)
    }

    /// Whether this is a `GET` that the store has allowed to the reader of a `hit`, within `remember_s` before it.
    fn precedes(&self, hit: &Self, store: &Contents, remember: Duration) -> bool {
        self.call.method == Method::GET
            && self.status.is_success()
            && self.has_reader_of(hit)
            && self.allowed_at(store).is_some_and(|time| time <= hit.ended && hit.began < time + remember)
    }

    /// Whether the permit of this request's own URL covers a `hit`.
    fn permits_url(&self, hit: &Self) -> bool {
        hit.call.login == Login::Bearer
            && (&self.path, self.call.query, self.version) == (&hit.path, hit.call.query, hit.version)
    }

    /// Whether this request has given a permission that covers a `hit`, and no refusal has ended it.
    fn permits_folder(&self, hit: &Self, history: &[Self]) -> bool {
        let kms_key = |exchange: &Self| exchange.object.and_then(|object| object.kms_key);
        // The node need not see that other spellings of a path, or other headers, belong to the same reader and folder.
        let is_plain = |call: &Call| !call.path.contains(['+', '.']) && !call.path.contains("%2e");
        let is_refusal = |other: &Self| {
            other.status == StatusCode::FORBIDDEN
                && other.call.method.is_safe()
                && (self.ended < other.began && other.ended < hit.began)
                && other.has_reader_of(hit)
                && other.folder() == hit.folder()
                && other.call.is_virtual_hosted == hit.call.is_virtual_hosted
                && [other, hit].iter().all(|one| one.call.header.is_none_or(|(name, _)| name == "range"))
                && is_plain(&other.call)
        };
        hit.folder().is_some()
            && self.folder() == hit.folder()
            && kms_key(self) == kms_key(hit)
            && !history.iter().any(is_refusal)
    }

    /// Whether this is a write through the node of a `read`, which has replaced the version of that read before it began.
    fn outdates(&self, read: &Self) -> bool {
        let url = |call: &Call| (call.connection.node, call.is_virtual_hosted, call.path.clone(), call.query);
        self.status == StatusCode::NO_CONTENT
            && self.ended < read.began
            && url(&self.call) == url(&read.call)
            && self.object.map(|object| object.file.version) >= read.version
    }
}

impl Run<'_> {
    /// Panics if a client has got a file that it should not have. Returns the number of signed requests that the store has not seen.
    pub(super) fn check(&self) -> usize {
        let Self { history, store, settings, .. } = *self;
        let mut signed_hits = 0;
        for read in history.iter().filter(|read| !read.call.query.starts_with(LIST)) {
            let Exchange { id, call, status, .. } = read;
            if !matches!(*status, StatusCode::OK | StatusCode::PARTIAL_CONTENT) {
                let is_of_store =
                    store.log.get(id).is_some_and(|log| log.iter().any(|(sent, _)| sent == status));
                assert!(is_of_store, "request {id} gets {status}, which the store has not sent: {call:?}");
                continue;
            }
            assert!(
                call.if_match.is_none_or(|version| Some(version) == read.version),
                "request {id} ignores `If-Match`"
            );
            let replaced = store.ended.get(&read.version.unwrap());
            if read.allowed_at(store).is_some() {
                assert!(
                    replaced.is_none_or(|time| *time >= read.began),
                    "request {id} is outdated: {call:?}"
                );
                continue;
            }
            let is_permitted = history.iter().any(|earlier| {
                earlier.precedes(read, store, settings.remember)
                    && (settings.has_all_keys && earlier.permits_url(read)
                        || earlier.permits_folder(read, history))
            });
            assert!(is_permitted, "request {id} is a hit without a permission: {call:?}");
            // The node finds no folder for an ambiguous path, so there the permit of the URL is enough.
            let is_in_folder = read.folder().is_some()
                && !call.path.contains('+')
                && !call.path.contains("..")
                && !call.path.contains("%2e");
            assert!(
                !is_in_folder || self.is_known_as_current(read),
                "request {id} is a hit without evidence: {call:?}"
            );
            let is_recent = replaced.is_none_or(|time| read.began < *time + settings.lifetime);
            assert!(is_recent, "request {id} gets a version that is older than `immutable_s`: {call:?}");
            assert!(
                !history.iter().any(|write| write.outdates(read)),
                "request {id} misses a write: {call:?}"
            );
            signed_hits += usize::from(call.login == Login::Signed);
        }
        signed_hits
    }

    /// Whether there is evidence for the version of a hit, and the reader's last list does not contradict it.
    fn is_known_as_current(&self, hit: &Exchange) -> bool {
        let lists = self.lists_before(hit);
        // A list that was under way during the hit may count or not.
        let last = |is_readable: bool| {
            let done = lists
                .iter()
                .filter(|(list, _)| list.ended < hit.began && (list.call.query == LIST) == is_readable);
            done.map(|(list, _)| list.began).max()
        };
        let [last_readable, last_garbled] = [true, false].map(last);
        let shows_version = |(list, version): &&(&Exchange, u64)| {
            list.call.query == LIST && Some(list.began) >= last_readable && Some(*version) == hit.version
        };
        let agreeing = Vec::from_iter(lists.iter().filter(shows_version));
        let is_listed = agreeing.iter().any(|(list, _)| {
            Some(list.began) >= last_garbled && hit.began < list.began + self.settings.remember
        });
        let is_declared = self.settings.has_all_keys && !hit.path.ends_with("/latest");
        let has_other_evidence =
            is_declared || hit.path.ends_with(RANDOM_NAME) || hit.call.if_match.is_some();
        is_listed || has_other_evidence && (last_readable.is_none() || !agreeing.is_empty())
    }

    /// Returns the lists with the file of a hit that its reader has requested from the same process, each with the file's version.
    fn lists_before(&self, hit: &Exchange) -> Vec<(&Exchange, u64)> {
        let node = hit.call.connection.node;
        let started =
            self.restarts.iter().rfind(|(restarted, time)| *restarted == node && *time <= hit.began);
        let reader =
            |call: &Call| (call.connection.node, call.user, call.session, call.login == Login::Bearer);
        // The key in a list is that of the path style.
        let path = if hit.call.is_virtual_hosted && !self.store.has_virtual_hosts {
            format!("/lake{}", hit.path)
        } else {
            hit.path.clone()
        };
        let is_before = |list: &&Exchange| {
            reader(&list.call) == reader(&hit.call)
                && list.began <= hit.ended
                && started.is_none_or(|(_, time)| *time <= list.began)
        };
        let lists = self.history.iter().filter(is_before);
        lists.filter_map(|list| Some((list, *self.store.lists.get(&list.id)?.get(&path)?))).collect()
    }
}
