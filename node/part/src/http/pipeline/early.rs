//! Runs a request before its turn, and holds its response.
//!
//! An unread body may hold a cache lock, or a connection that its origin closes when it is idle. It may even keep the origin from
//! answering an earlier request. So a short body is read into memory, and a longer one waits only for a limited time.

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

/// An extension of a request that runs again, because its first response was a success but could not wait for its turn.
#[derive(Clone, Copy, Debug)]
pub struct Repeated;

/// The reason why a request must run again at its turn.
pub(in crate::http) enum GivenUp {
    /// The request was cancelled or refused before it had a successful response.
    Unanswered,
    /// The request succeeded, but its response could not wait for the earlier ones, and was dropped.
    Dropped,
}

/// A request that has started before its turn. Dropping it cancels the request.
pub(in crate::http) struct Early {
    /// The one task of the request.
    task: JoinSet<Result<Response, GivenUp>>,
    turn: oneshot::Sender<()>,
    /// Until its turn, the request counts as a connection of its client.
    place: Place,
}

impl Early {
    /// Starts a request. If it gives up, it cancels `give_up`, and so ends the other unfinished early requests. An origin that serves
    /// one request at a time would otherwise be blocked by each of them in turn.
    pub(super) fn start(
        response: impl Future<Output = Result<Response, !>> + Send + 'static,
        is_head: bool,
        max_wait: fn(&Response) -> Duration,
        give_up: CancellationToken,
        place: Place,
    ) -> Self {
        let (turn, has_turn) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let response = run(response, is_head, max_wait, has_turn, &give_up).await;
            if response.is_err() {
                give_up.cancel();
            }
            response
        });
        Self { task, turn, place }
    }

    /// Gives the request its turn, and returns its response.
    pub(in crate::http) async fn finish(self) -> Result<Response, GivenUp> {
        let Self { mut task, turn, place } = self;
        drop(place);
        _ = turn.send(());
        task.join_next().await.and_then(Result::ok).unwrap_or(Err(GivenUp::Unanswered))
    }
}

/// Returns the response once it is wholly in memory, or has its turn.
async fn run(
    response: impl Future<Output = Result<Response, !>>,
    is_head: bool,
    max_wait: fn(&Response) -> Duration,
    mut turn: oneshot::Receiver<()>,
    give_up: &CancellationToken,
) -> Result<Response, GivenUp> {
    let mut response = pin!(response);
    let response = tokio::select! {
        biased;
        _ = &mut turn => return unless_overloaded(response.await),
        () = give_up.cancelled() => return Err(GivenUp::Unanswered),
        result = &mut response => unless_overloaded(result)?,
    };
    if is_head {
        return Ok(response);
    }
    let given_up = if response.status().is_success() { GivenUp::Dropped } else { GivenUp::Unanswered };
    let max_wait = max_wait(&response);
    let mut prefix = Prefix::new(response);
    let is_usable = tokio::select! {
        biased;
        _ = turn => true,
        () = give_up.cancelled() => false,
        result = timeout(max_wait, prefix.read_to_end()) => matches!(result, Ok(Ok(()))),
    };
    if is_usable { Ok(prefix.into_response()) } else { Err(given_up) }
}

/// Drops a refusal that the early start may have caused, because origins limit the concurrent requests of a client.
fn unless_overloaded(result: Result<Response, !>) -> Result<Response, GivenUp> {
    let Ok(response) = result;
    match response.status() {
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => Err(GivenUp::Unanswered),
        _ => Ok(response),
    }
}
