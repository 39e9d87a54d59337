//! Keeps the directory's records, the node's mirror and its file equal.

use std::sync::Arc;
use std::time::Duration;

use naming_directory::catalog::records;
use naming_directory_client::client::records_in;
use naming_directory_client::watch::Seen;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::{Known, RecordError, Records, SAVE_TIMEOUT, by_key, file};
use crate::Directory;

/// The time without a message after which the records count as outdated. A replica that hears its leader sends one each second.
const SILENCE: Duration = Duration::from_millis(2500);
/// Maximum number of unread messages of the watch. A further one ends the watch, and a new listing follows.
const MAX_UNREAD: usize = 64;
/// The pause before a failed write to the disk or to the directory is repeated.
const RETRY: Duration = Duration::from_secs(5);

pub(crate) async fn keep(directory: Arc<Directory>) {
    let records = directory.records();
    tokio::join!(records.follow(), records.keep_seeded(), records.keep_saved());
}

impl Records {
    /// Watches the records. After an interruption only a linearizable listing proves them current, so the watch begins again.
    async fn follow(&self) {
        let (name, mut heard) = (records::name(), Instant::now());
        loop {
            let (sender, mut messages) = mpsc::channel(MAX_UNREAD);
            if let Err(error) =
                self.client.watch(name.clone(), move |seen| sender.try_send(seen).is_ok()).await
            {
                tracing::debug!(%error, "the directory does not list its records yet");
            }
            while let Ok(Some(seen)) = timeout(SILENCE, messages.recv()).await {
                heard = Instant::now();
                match seen {
                    Seen::Listing { from, events, .. } if from == name => {
                        let listed = records_in(events);
                        self.merge(&listed);
                        self.set_current(true);
                        if !self.missing_from(&listed).is_empty() {
                            self.needs_seeding.notify_one();
                        }
                    }
                    Seen::Listing { .. } => {}
                    Seen::Changes { events, .. } => self.merge(&records_in(events)),
                }
            }
            self.set_current(false);
            sleep(self.client.backoff(heard)).await;
        }
    }

    fn set_current(&self, is_current: bool) {
        self.known
            .send_if_modified(|known| std::mem::replace(&mut known.is_current, is_current) != is_current);
    }

    async fn keep_seeded(&self) {
        loop {
            self.needs_seeding.notified().await;
            tracing::info!("the directory lacks records that this node has; writing them back");
            let began = Instant::now();
            while let Err(error) = self.seed(None).await {
                // A conflict means that another node does the same. An unavailable directory has a fault of its own.
                if !matches!(error, RecordError::Conflict | RecordError::Unavailable(_)) {
                    let fault =
                        format!("the directory has lost records, and refuses this node's copies: {error}");
                    self.seeding_fault.send_replace(Some(fault));
                    sleep(RETRY).await;
                }
                sleep(self.client.backoff(began)).await;
            }
            self.seeding_fault.send_replace(None);
        }
    }

    /// Saves each change, and then shows it to the node's parts. A disk that fails or hangs does not hold a change back.
    async fn keep_saved(&self) {
        let (mut changes, mut written) = (self.known.subscribe(), self.saved.borrow().clone());
        loop {
            let known = changes.borrow_and_update().clone();
            let records = by_key(&known.mirror);
            if records != written || (known.is_current && self.file_fault.borrow().is_some()) {
                let before = self.saved.borrow().clone();
                let outcome = tokio::select! {
                    outcome = file::write(&self.path, &known.mirror) => outcome,
                    never = self.publish_unsaved() => match never {},
                };
                written = records;
                self.file_fault.send_replace(outcome.err().map(|error| {
                    format!("the fleet's records are not saved for the next start: {error}; check the disk of `data`")
                }));
                // A later state may have been published meanwhile.
                if *self.saved.borrow() != before {
                    continue;
                }
            }
            self.publish(&known);
            let has_failed = self.file_fault.borrow().is_some();
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep(RETRY), if has_failed => {}
            }
        }
    }

    /// Publishes changes while a write takes too long.
    async fn publish_unsaved(&self) -> ! {
        loop {
            sleep(SAVE_TIMEOUT).await;
            let known = self.known.borrow().clone();
            self.publish(&known);
        }
    }

    fn publish(&self, known: &Known) {
        let records = by_key(&known.mirror);
        if *self.saved.borrow() != records {
            self.saved.send_replace(records);
        }
        if *self.is_current.borrow() != known.is_current {
            self.is_current.send_replace(known.is_current);
        }
    }
}
