//! Starts the server's task and threads, and ends the server if one of them panics. The server also ends if
//! the node [must not begin](crate::beginning), but only until that refusal is lifted.
//!
//! A failed write is a problem of the disk, and the server tries again. A panic is a problem of the program.
//! Its memory may be wrong, and executing the log again may lead to the same panic. So the server closes the
//! store and reports the panic. The disk has everything that was acknowledged, so the node can be started
//! again.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use futures_util::FutureExt as _;
use tokio::sync::watch;

use crate::beginning::Refused;
use crate::driver::Shared;

/// A panic in a thread of the server. The server has ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the thread `{thread}` of the name directory panicked: {message}; what was acknowledged is on the disk: start the node again, \
     and if it panics every time, remove it from its groups and add another node in its place"
)]
pub struct Panicked {
    /// The name of the thread.
    pub thread: &'static str,
    /// The message of the panic.
    pub message: String,
}

/// The reason why a server ended by itself. Its store is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ended {
    /// A thread panicked.
    #[error(transparent)]
    Panicked(#[from] Panicked),
    /// The node must not take part in the directory.
    #[error(transparent)]
    Refused(#[from] Refused),
}

/// The reason why the server ended by itself, once it has. The first reason counts.
#[derive(Debug, Default)]
pub(crate) struct EndSignal(watch::Sender<Option<Ended>>);

impl EndSignal {
    pub(crate) fn is_set(&self) -> bool {
        self.0.borrow().is_some()
    }

    pub(crate) fn get(&self) -> Option<Ended> {
        self.0.borrow().clone()
    }

    /// Waits for the reason. Never returns if the server does not end by itself.
    pub(crate) async fn wait(&self) -> Ended {
        let mut end = self.0.subscribe();
        match end.wait_for(Option::is_some).await.map(|ended| ended.clone()) {
            Ok(Some(ended)) => ended,
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    pub(crate) fn set(&self, ended: Ended) {
        self.0.send_if_modified(|end| end.is_none() && end.replace(ended).is_none());
    }

    /// Withdraws a refusal. A panic stays.
    pub(crate) fn lift_refusal(&self) {
        self.0.send_if_modified(|end| end.take_if(|ended| matches!(ended, Ended::Refused(_))).is_some());
    }
}

impl Shared {
    /// Starts a thread of the server. A panic is reported after everything that the thread owned was dropped.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        thread: &'static str,
        body: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<JoinHandle<()>> {
        let shared = Arc::clone(self);
        std::thread::Builder::new().name(thread.to_owned()).spawn(move || {
            // Nobody else sees the state of the thread, so a panic cannot leave it broken.
            if let Err(panic) = catch_unwind(AssertUnwindSafe(body)) {
                shared.panicked(thread, &*panic);
            }
        })
    }

    /// Runs the task of the server. A panic is reported after everything that the task owned was dropped.
    pub(crate) async fn watch(self: Arc<Self>, task: &'static str, body: impl Future<Output = ()>) {
        // As in `spawn`, nobody else sees the state of the task.
        let outcome = AssertUnwindSafe(body).catch_unwind().await;
        if let Err(panic) = outcome {
            self.panicked(task, &*panic);
        }
    }

    fn panicked(&self, thread: &'static str, panic: &(dyn Any + Send)) {
        let message = message(panic);
        tracing::error!(thread, panic = message, "a thread of the directory panicked; the directory ends");
        self.end.set(Panicked { thread, message }.into());
        self.queue.stop();
    }
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("no message").to_owned()
}
