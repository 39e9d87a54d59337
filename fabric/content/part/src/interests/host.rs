//! Answers the question of a worker from a folder or from the HTTP cache.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use fabric_interests::host::TIMEOUT;
use fabric_interests::request::Form;
use fabric_interests::{Answer, Chunk, Known, Question, Wanted};
use naming::NameRef;
use percent_encoding::percent_encode;
use tokio::time::timeout;

use super::Station;
use super::folders::Folders;
use super::servers::Servers;
use crate::UNRESERVED;
use crate::peer::neighbours::Neighbours;
use crate::server::frontend::Frontend;

/// How long workers use an answer, and how long forwarders may take a packet for the newest version.
const LIFETIME: Duration = Duration::from_secs(1);
/// The freshness of a packet that must not be used again. With zero, some forwarders would not even deliver it.
const MOMENT: Duration = Duration::from_millis(1);

/// A chunk of a version of a file.
pub(super) struct Read {
    /// The version in NDN names.
    pub(super) version: u64,
    pub(super) file_length: u64,
    pub(super) data: Bytes,
    /// Whether later Interests may get it without the origin's permission.
    pub(super) is_reusable: bool,
}

pub(super) struct Host {
    frontend: Arc<Frontend>,
    folders: Folders,
    servers: Servers,
}

impl Host {
    pub(super) fn new(frontend: Arc<Frontend>, neighbours: Arc<Neighbours>, station: Station) -> Self {
        let folders = Folders::new(Arc::clone(&frontend.files), neighbours, station);
        Self { servers: Servers::new(Arc::clone(&frontend)), folders, frontend }
    }

    pub(super) async fn answer(&self, question: &Question<'_>) -> Answer {
        // After a timeout the fetch goes on, and the next Interest joins it.
        let found =
            timeout(TIMEOUT, self.find(question)).await.unwrap_or(Some((Known::Nothing, Duration::ZERO)));
        let (known, lifetime) = found.unwrap_or((Known::Nothing, LIFETIME));
        question.answer(known, lifetime)
    }

    async fn find(&self, question: &Question<'_>) -> Option<(Known, Duration)> {
        // An Interest cannot show a certificate.
        if self.frontend.demands_certificates.load(Ordering::Relaxed) {
            return None;
        }
        let wanted = question.subject.wanted()?;
        let path = url_path(wanted.file.strip_prefix(self.frontend.files.root().as_name())?)?;
        if self.is_of_server(&path).await {
            return known(&wanted, self.servers.read(&path, &wanted, question.client).await?);
        }
        // Only a name without a version is passed on. A neighbour may know other versions, or none of this release.
        if question.may_pass_on
            && wanted.form == Form::Whole
            && let Some(mac) = self.folders.neighbour_with(wanted.file).await
        {
            return Some((Known::Neighbour(mac), LIFETIME));
        }
        let read = self.folders.read(&wanted).await?;
        // The directory may have told of an HTTP origin meanwhile. Only the HTTP cache may answer for it.
        if self.is_of_server(&path).await { None } else { known(&wanted, read) }
    }

    /// Whether a path belongs to an HTTP origin.
    async fn is_of_server(&self, path: &str) -> bool {
        let Frontend { files, web, .. } = &*self.frontend;
        let Ok(uri) = path.parse() else { return false };
        let is_folder = |name: &str| files.is_folder(name);
        web.origins.by_path(&uri, is_folder).is_some()
            || files.is_cut_off() && web.origins.by_note(&uri, is_folder).await.is_some()
    }
}

fn known(wanted: &Wanted<'_>, read: Read) -> Option<(Known, Duration)> {
    let Read { version, file_length, data, is_reusable } = read;
    let (lifetime, freshness) = if is_reusable { (LIFETIME, LIFETIME) } else { (Duration::ZERO, MOMENT) };
    Some((wanted.answer(version, Chunk { index: wanted.chunk, data, file_length, freshness })?, lifetime))
}

/// Returns `/ORIGIN/PATH` as a URL has it. `None` if there is no path, or if it could leave the origin.
fn url_path(name: NameRef<'_>) -> Option<String> {
    let parts = || name.components().map(|part| part.value());
    let is_inside = parts().next() != Some(b"") && parts().all(|part| !matches!(part, b"." | b".."));
    let encoded = parts().map(|part| format!("/{}", percent_encode(part, UNRESERVED)));
    (name.len() >= 2 && is_inside).then(|| encoded.collect())
}

#[cfg(test)]
mod tests {
    use naming::{Component, Name};

    use super::*;

    #[test]
    fn a_name_stays_inside_its_origin() {
        let path = |parts: &[&str]| {
            url_path(
                Name::of(parts.iter().map(|part| Component::generic(part.as_bytes()))).unwrap().as_name(),
            )
        };
        assert_eq!(path(&["web", "a b", "c?d/e"]).unwrap(), "/web/a%20b/c%3Fd%2Fe");
        for parts in [&["web"][..], &["web", "..", "other", "a"], &["web", "."], &["", "web", "a"]] {
            assert_eq!(path(parts), None, "{parts:?}");
        }
    }
}
