//! Notices origins whose folder is missing. That is a fault, and fails no health check, because the other origins still serve.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::files::OwnOrigins;

/// The pause between two probes of all folders.
const PAUSE: Duration = Duration::from_secs(3);

/// Keeps the `fault` of each origin up to date.
pub(crate) async fn probe_forever(mut origins: watch::Receiver<OwnOrigins>) {
    loop {
        let current = origins.borrow_and_update().clone();
        for (name, own) in current {
            let probed = Arc::clone(&own);
            let Ok(outcome) = spawn_blocking(move || probed.place.probe()).await else { continue };
            let fault = outcome.err();
            if own.fault.send_replace(fault.clone()) == fault {
                continue;
            }
            match fault {
                Some(fault) => tracing::warn!(origin = name, "{fault}"),
                None => tracing::info!(origin = name, "the origin's folder is back"),
            }
        }
        if let Ok(Err(_)) = timeout(PAUSE, origins.changed()).await {
            return;
        }
    }
}
