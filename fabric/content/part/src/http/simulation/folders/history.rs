//! Checks the responses of a run against the store's log. It knows files and folders only as the store does.

use axum::http::{Method, StatusCode};
use tokio::time::Instant;

use super::{Call, IMMUTABLE_LIFETIME, Login, REMEMBER};
use crate::http::simulation::object_store::{Contents, Object};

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
    fn precedes(&self, hit: &Self, store: &Contents) -> bool {
        self.call.method == Method::GET
            && self.status.is_success()
            && self.has_reader_of(hit)
            && self.allowed_at(store).is_some_and(|time| time <= hit.ended && hit.began < time + REMEMBER)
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
            && !hit.path.ends_with("/latest")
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

/// Panics if a client has got a file that it should not have. Returns the number of signed requests that the store has not seen.
pub(super) fn check(history: &[Exchange], store: &Contents) -> usize {
    let mut signed_hits = 0;
    for read in history {
        let Exchange { id, call, status, .. } = read;
        if !matches!(*status, StatusCode::OK | StatusCode::PARTIAL_CONTENT) {
            let is_of_store = store.log.get(id).is_some_and(|log| log.iter().any(|(sent, _)| sent == status));
            assert!(is_of_store, "request {id} gets {status}, which the store has not sent: {call:?}");
            continue;
        }
        let replaced = store.ended.get(&read.version.unwrap());
        if read.allowed_at(store).is_some() {
            assert!(replaced.is_none_or(|time| *time >= read.began), "request {id} is outdated: {call:?}");
            continue;
        }
        let is_permitted = history.iter().any(|earlier| {
            earlier.precedes(read, store)
                && (earlier.permits_url(read) || earlier.permits_folder(read, history))
        });
        assert!(is_permitted, "request {id} is a hit without a permission: {call:?}");
        let is_recent = replaced.is_none_or(|time| read.began < *time + IMMUTABLE_LIFETIME);
        assert!(is_recent, "request {id} gets a version that is older than `immutable_s`: {call:?}");
        assert!(!history.iter().any(|write| write.outdates(read)), "request {id} misses a write: {call:?}");
        signed_hits += usize::from(call.login == Login::Signed);
    }
    signed_hits
}
