//! The node's way to other nodes. It opens as soon as the certificate and the address allow it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::MutexGuard;

use crate::{Directory, Fabric, OpenError};

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_secs(2);

/// A `[fabric]` that cannot be used yet, and the reason.
pub(super) type Unconnected = Option<(Fabric, String)>;

impl Directory {
    /// Waits until the node has an [endpoint](Self::endpoint).
    pub async fn connected(&self) {
        // The sender lives as long as the directory.
        _ = self.fabric.subscribe().wait_for(Option::is_some).await;
    }

    /// Takes on a `[fabric]` where there was none, new peers, and the certificate that is in its files now. An error changes nothing.
    /// A node that already waits for its `[fabric]` gets no error, and waits for the new one.
    pub(super) fn connect(&self, fabric: &Fabric) -> Result<(), OpenError> {
        let mut unconnected = self.unconnected();
        *unconnected = match self.link_up(fabric) {
            Ok(()) => None,
            Err(error) if unconnected.is_some() => Some((fabric.clone(), error.explain(fabric))),
            Err(error) => return Err(error),
        };
        Ok(())
    }

    /// Tries the `[fabric]` that could not be used, or one whose certificate has expired since.
    fn reconnect(&self) {
        let mut unconnected = self.unconnected();
        let has_expired =
            self.endpoint().is_some_and(|endpoint| endpoint.certificate_expires() < SystemTime::now());
        let expired = || self.fabric.borrow().clone().filter(|_| has_expired);
        if let Some(fabric) = unconnected.take().map(|(fabric, _)| fabric).or_else(expired) {
            *unconnected = self.link_up(&fabric).err().map(|error| (fabric.clone(), error.explain(&fabric)));
        }
    }

    fn link_up(&self, fabric: &Fabric) -> Result<(), OpenError> {
        let _on = self.thread.enter();
        self.link.connect(&fabric.place, &self.revocations.nodes())?;
        self.fabric.send_if_modified(|running| running.replace(fabric.clone()).as_ref() != Some(fabric));
        Ok(())
    }

    pub(super) fn unconnected(&self) -> MutexGuard<'_, Unconnected> {
        self.unconnected.lock()
    }
}

pub(super) async fn keep(directory: Arc<Directory>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        let directory = Arc::clone(&directory);
        // A panic has said why.
        _ = tokio::task::spawn_blocking(move || directory.reconnect()).await;
    }
}
