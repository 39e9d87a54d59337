//! Asks a registry whether a manifest or a blob is public, by requesting it with an anonymous token.
//!
//! Each manifest is checked separately. The result for one blob is reused for the other blobs that the same client token reads in that repository. A
//! pull therefore costs few checks, and an image that was pushed after its repository became private is not taken for public.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use fabric_web::{Access, Freshness, Record, decision, fields, registry};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

use super::message::response::discard;
use super::origin_client::client::STALL;
use super::origin_client::exchange::{PublicCheck, Sender, Server};
use super::records::Records;
use super::request::ClientRequest;

/// Maximum time that a client waits for a check. A nearby registry answers in time, so the image is marked public before the pull ends.
const WAIT: Duration = Duration::from_millis(50);
/// How long the result of a check for public access is reused before the registry or hub is asked again.
pub(crate) const RECHECK: Duration = Duration::from_secs(60);

/// Whether a public record has no TTL left, and a successful check for public access would give it a new one.
pub(crate) fn has_expired(request: &ClientRequest, record: &Record) -> bool {
    let now = request.origin.clock.now();
    record.freshness.and_then(|freshness| freshness.at(now)).is_none_or(Freshness::is_due)
        && Freshness::after_check(&request.http, record, now).is_some()
}

/// Checks whether anonymous clients can read a record that the registry has just served, and marks the record public or private.
pub(crate) async fn check(
    records: &Arc<Records>,
    request: &Arc<ClientRequest>,
    record: &Arc<Record>,
) -> Option<()> {
    if record.is_public && (request.http.is_anonymous() || !has_expired(request, record)) {
        return None;
    }
    let checks = &request.origin.server.as_ref()?.checks;
    let pull = request.http.repository_fingerprint()?;
    let new = new_check(record)?;
    let is_manifest = request.http.manifest_of().is_some();
    checks.remove_if(&(pull, is_manifest), |last| {
        last.began.elapsed() >= RECHECK
            || is_manifest && last.digest != new.digest
            || last.is_public.get() == Some(&None)
    });
    let check = checks.get_or_insert_with(&(pull, is_manifest), || Ok::<_, ()>(new)).ok()?;
    apply(records, request, record, check).await
}

/// Checks whether anonymous clients can still read a record that the registry has just refused to `request`, and marks it public again if so.
/// The refusal may have been about that client's token only.
pub(crate) async fn recheck(records: &Arc<Records>, request: &Arc<ClientRequest>) -> Option<()> {
    let record = records.lookup(&request.http).await?;
    apply(records, request, &record, new_check(&record)?).await
}

/// Requests one record's body anonymously, and renews or ends the record's TTL by the response. An outage changes nothing.
/// The result is not shared with other records, because the registry may have deleted just this one.
pub(super) async fn renew(records: &Records, request: &ClientRequest, record: &Record) {
    let Some(server) = &request.origin.server else { return };
    let access = match probe(server, request, record).await {
        Finding::Public(response) => {
            let control = fields::only(&response, |name, _| name == header::CACHE_CONTROL);
            Access::Public(Freshness::of(&request.http, record, &control, request.arrival()))
        }
        Finding::Refused => Access::Private,
        Finding::Unclear => return records.expire(&request.http.key, record).await,
        Finding::Unavailable => return,
    };
    records.set_access(&request.http, record, access, request.began).await;
}

fn new_check(record: &Record) -> Option<Arc<PublicCheck>> {
    Some(Arc::new(PublicCheck {
        began: Instant::now(),
        digest: record.body.digest()?,
        is_public: OnceCell::new(),
    }))
}

/// Marks a record public or private by the result of `check`. This runs in a background task, which is awaited for a limited time.
/// Requests may share one `check`. Only the first of them sends it to the registry.
async fn apply(
    records: &Arc<Records>,
    request: &Arc<ClientRequest>,
    record: &Arc<Record>,
    check: Arc<PublicCheck>,
) -> Option<()> {
    let repository = registry::repository(&request.http)?.to_owned();
    if request.origin.server.as_ref()?.private.get(&repository).is_some_and(|at| at.elapsed() < RECHECK) {
        return None;
    }
    // A prefetch waits up to `STALL`, so that its image is marked public by the time it ends. So does any request if the check already has its
    // result, because only the record remains to be written.
    let wait = if request.caller.is_this_node() || check.is_public.initialized() {
        STALL
    } else {
        WAIT.saturating_sub(check.began.elapsed())
    };
    let records = Arc::clone(records);
    let request = Arc::clone(request);
    let record = Arc::clone(record);
    let task = async move {
        let server = request.origin.server.as_ref()?;
        let http = &request.http;
        let run = async { timeout(STALL, probe(server, &request, &record)).await.ok()?.is_public() };
        if (*check.is_public.get_or_init(|| run).await)? {
            let freshness =
                Freshness::after_check(http, &record, request.origin.clock.now() - check.began.elapsed());
            records.set_access(http, &record, Access::Public(freshness), request.began).await;
        } else {
            server.private.insert(repository, check.began);
            records.set_access(http, &record, Access::Private, request.began).await;
        }
        Some(())
    };
    timeout(wait, tokio::spawn(task)).await.ok()?.ok()?
}

/// Requests the body of a record as an anonymous client.
async fn probe(server: &Server, request: &ClientRequest, record: &Record) -> Finding {
    let send = async |method: Method| {
        let mut headers = fields::only(&request.http.headers, |name, _| name == header::ACCEPT);
        if method == Method::GET {
            headers.insert(header::RANGE, HeaderValue::from_static("bytes=0-0"));
        }
        let sender = Sender { logs_in: true, ..request.sender() };
        match server.exchange(&request.http, sender, method, headers, Body::empty()).await {
            Ok(response) => Finding::of(record, response.status(), discard(response).await),
            Err(_) => Finding::Unavailable,
        }
    };
    if request.http.manifest_of().is_some() {
        return send(Method::HEAD).await;
    }
    // Try `HEAD` first, because the registry answers it itself, whereas it may redirect a `GET`. Fall back to a one-byte `GET`.
    if !server.refuses_head.load(Ordering::Relaxed)
        && let public @ Finding::Public(_) = send(Method::HEAD).await
    {
        return public;
    }
    let finding = send(Method::GET).await;
    server.refuses_head.fetch_or(finding.is_public() == Some(true), Ordering::Relaxed);
    finding
}

/// The registry's answer to an anonymous request.
enum Finding {
    /// The registry serves the body without a login, with these headers.
    Public(HeaderMap),
    Refused,
    /// The registry sends something else, such as a login page.
    Unclear,
    Unavailable,
}

impl Finding {
    fn of(record: &Record, status: StatusCode, headers: HeaderMap) -> Self {
        if decision::is_refusal(status) || status.is_redirection() {
            Self::Refused
        } else if decision::is_unavailable(status) {
            Self::Unavailable
        } else if record.has_body_of(status, &headers) {
            Self::Public(headers)
        } else {
            Self::Unclear
        }
    }

    fn is_public(&self) -> Option<bool> {
        match self {
            Self::Public(_) => Some(true),
            Self::Refused => Some(false),
            Self::Unclear | Self::Unavailable => None,
        }
    }
}
