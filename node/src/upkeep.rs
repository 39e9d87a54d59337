//! The chores of a running node: tries waiting parts again, asks running ones for their troubles, warns of certificates, and follows
//! the shared configuration.

use std::sync::Arc;
use std::time::Duration;

use node_part::Part;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::certificates::Certificate;
use crate::reload::Reloader;
use crate::sharing::follow;

/// The pause between two attempts to open a part, and between two questions for its troubles.
const PAUSE: Duration = Duration::from_secs(3);
/// The pause between two warnings of a certificate that ends soon.
const REMINDER: Duration = Duration::from_secs(3600);

/// The tasks for the chores. They end when this is dropped.
pub(crate) struct Upkeep {
    reloader: Arc<Reloader>,
    tasks: JoinSet<()>,
}

impl Upkeep {
    pub(crate) fn begin(reloader: Arc<Reloader>) -> Self {
        let mut upkeep = Self { reloader, tasks: JoinSet::new() };
        upkeep.tasks.spawn(follow::start(Arc::clone(&upkeep.reloader)));
        upkeep.repeat(PAUSE, PAUSE, Reloader::retry);
        upkeep.repeat(PAUSE, PAUSE, |node| {
            node.registry.certificates().iter_mut().for_each(Certificate::refresh)
        });
        upkeep.repeat(REMINDER, REMINDER, |node| {
            node.registry.certificates().iter().for_each(Certificate::log)
        });
        upkeep
    }

    /// Keeps the troubles of a part up to date.
    pub(crate) fn watch(&mut self, name: &'static str, part: &Arc<dyn Part>) {
        let part = Arc::clone(part);
        self.repeat(Duration::ZERO, PAUSE, move |node| {
            // The part may have recovered by a new certificate, which the metrics must show.
            if node.registry.set_troubles(name, part.troubles()) {
                node.renew();
            }
        });
    }

    /// Does a chore after the time `first`, and then after each `pause` and each reload. A chore that blocks holds up no other.
    fn repeat(
        &mut self,
        first: Duration,
        pause: Duration,
        chore: impl Fn(&Reloader) + Clone + Send + 'static,
    ) {
        let (reloader, mut reloaded) = (Arc::clone(&self.reloader), self.reloader.reloaded.subscribe());
        self.tasks.spawn(async move {
            sleep(first).await;
            loop {
                let (reloader, chore) = (Arc::clone(&reloader), chore.clone());
                // A panic has said why.
                _ = spawn_blocking(move || chore(&reloader)).await;
                _ = timeout(pause, reloaded.changed()).await;
            }
        });
    }
}
