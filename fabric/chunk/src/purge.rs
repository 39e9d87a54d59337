//! Removes all chunks below some prefixes from one drive. The real store and the simulated one share this code.

use std::collections::BTreeSet;

use naming::{Name, NameRef};

/// A drive whose removals wait in a queue.
pub trait Drive: Sync {
    /// Returns the names below `prefix` that are on the drive or wait for it. `None` if the drive does not answer.
    fn names(&self, prefix: NameRef<'_>) -> impl Future<Output = Option<Vec<Name>>> + Send;
    /// Queues the removal of a chunk, and hides the chunk from readers. Returns `false` if the queue is full.
    fn queue_removal(&self, name: &Name) -> bool;
    /// Lets the drive work off its queue, at least until the `removals` are written. `None` if the drive cannot write them.
    fn flush(&self, removals: Vec<&Name>) -> impl Future<Output = Option<()>> + Send;
}

/// Removes the chunks that a drive has below `prefixes`, and returns their names. `None` if the drive fails.
///
/// The drive is listed once. Readers may fetch the same names again at once, so a listing need never become empty.
pub async fn purge(drive: &impl Drive, prefixes: &[Name]) -> Option<BTreeSet<Name>> {
    let mut names = BTreeSet::new();
    for prefix in prefixes {
        names.extend(drive.names(prefix.as_name()).await?);
    }
    let mut rest = names.iter().peekable();
    while rest.peek().is_some() {
        let mut queued = Vec::new();
        while let Some(name) = rest.next_if(|name| drive.queue_removal(name)) {
            queued.push(name);
        }
        drive.flush(queued).await?;
    }
    Some(names)
}
