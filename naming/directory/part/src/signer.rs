//! Renews the certificate of a node with `[fabric.signer]`: after a third of its lifetime, and when a file of the CA changes.
//!
//! The contents are compared, because Kubernetes replaces a mounted Secret by switching a symbolic link, and sends no signal.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use fabric_quic::Files;
use naming::Digest;
use tokio::task::spawn_blocking;

use crate::Directory;

/// The pause between two reads of the files.
const PAUSE: Duration = Duration::from_secs(2);

/// The time of a renewal, and the digests that the files had just before it.
#[derive(Clone, Copy)]
struct Renewal {
    at: SystemTime,
    files: [Option<Digest>; 3],
}

pub(super) async fn keep(directory: Arc<Directory>) {
    let mut last = None;
    // The sender lives as long as the directory.
    _ = directory
        .fabric
        .subscribe()
        .wait_for(|fabric| fabric.as_ref().is_some_and(|fabric| fabric.place.signs_for.is_some()))
        .await;
    loop {
        let directory = Arc::clone(&directory);
        last = spawn_blocking(move || renew_if_due(&directory, last)).await.ok().flatten();
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the renewal that is in force, or `None` if the next call must try again.
fn renew_if_due(directory: &Directory, last: Option<Renewal>) -> Option<Renewal> {
    let place = directory.fabric.borrow().as_ref()?.place.clone();
    let (Files { ca, certificate, key }, lifetime) = (&place.files, place.signs_for?);
    let files = [ca, certificate, key]
        .map(|path| node_budget::small_file::read(path).ok().map(|bytes| Digest::of(&bytes)));
    // `elapsed` fails if the clock was set back. The certificate may then not be valid yet.
    if last.is_some_and(|last| last.files == files && last.at.elapsed().is_ok_and(|age| age < lifetime / 3)) {
        return last;
    }
    let _on = directory.thread.enter();
    if let Err(error) = directory.link.connect(&place, &directory.revocations.nodes()) {
        directory.signer_fault.send_replace(Some(format!("this node cannot renew its certificate: {error}")));
        return None;
    }
    directory.signer_fault.send_replace(None);
    tracing::info!(ca = %certificate.display(), "the node has signed a new certificate for itself");
    Some(Renewal { at: SystemTime::now(), files })
}
