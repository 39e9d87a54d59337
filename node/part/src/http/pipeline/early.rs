//! Runs a request before its turn, and holds its response.
//!
//! An unread body may hold a cache lock, or a connection that its origin closes when it is idle. It may even keep the origin from
//! answering an earlier request. So a short body is read into memory, and a longer one waits only for a limited time.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use axum::response::Response;
use hyper::StatusCode;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::prefix::Prefix;
use crate::limits::Place;

/// A request that has started before its turn. Dropping it cancels the request.
pub(in crate::http) struct Early {
    /// The one task of the request.
    task: JoinSet<Option<Response>>,
    turn: oneshot::Sender<()>,
    /// Until its turn, the request counts as a connection of its client.
    place: Place,
}

impl Early {
    /// Starts a request. If it gives up, it cancels `give_up`, and so ends the other unfinished early requests. An origin that serves
    /// one request at a time would otherwise be blocked by each of them in turn.
    pub(super) fn start(
        response: impl Future<Output = Result<Response, Infallible>> + Send + 'static,
        is_head: bool,
        max_wait: fn(&Response) -> Duration,
        give_up: CancellationToken,
        place: Place,
    ) -> Self {
        let (turn, has_turn) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let response = run(response, is_head, max_wait, has_turn, &give_up).await;
            if response.is_none() {
                give_up.cancel();
            }
            response
        });
        Self { task, turn, place }
    }

    /// Gives the request its turn, and returns its response. Returns `None` if the request must run again.
    pub(in crate::http) async fn finish(self) -> Option<Response> {
        let Self { mut task, turn, place } = self;
        drop(place);
        _ = turn.send(());
        task.join_next().await?.ok()?
    }
}

/// Returns the response once it is wholly in memory, or has its turn. Returns `None` if it is given up.
async fn run(
    response: impl Future<Output = Result<Response, Infallible>>,
    is_head: bool,
    max_wait: fn(&Response) -> Duration,
    mut turn: oneshot::Receiver<()>,
    give_up: &CancellationToken,
) -> Option<Response> {
    let mut response = pin!(response);
    let response = tokio::select! {
        biased;
        _ = &mut turn => return unless_overloaded(response.await),
        () = give_up.cancelled() => return None,
        result = &mut response => unless_overloaded(result)?,
    };
    if is_head {
        return Some(response);
    }
    let max_wait = max_wait(&response);
    let mut prefix = Prefix::new(response);
    let is_usable = tokio::select! {
        biased;
        _ = turn => true,
        () = give_up.cancelled() => false,
        result = timeout(max_wait, prefix.read_to_end()) => matches!(result, Ok(Ok(()))),
    };
    if is_usable { Some(prefix.into_response()) } else { None }
}

/// Drops a refusal that the early start may have caused, because origins limit the concurrent requests of a client.
fn unless_overloaded(result: Result<Response, Infallible>) -> Option<Response> {
    let Ok(response) = result;
    match response.status() {
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => None,
        _ => Some(response),
    }
}
