//! The URLs of a Hugging Face hub, and the one form in which the node requests each of them for all clients.

use http::StatusCode;
use http::header::{self, HeaderMap, HeaderValue};

use crate::fields::words;
use crate::{Record, Request};

/// The header with the commit that a revision stands for.
pub(crate) const COMMIT: &str = "x-repo-commit";
/// The hub redirects small files to paths that begin so.
const SMALL_FILES: &str = "/api/resolve-cache/";

/// A path of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'p> {
    /// What the path stands for.
    pub kind: Kind,
    /// `models`, `datasets` or `spaces`.
    section: &'p str,
    /// `OWNER/NAME`, or only `NAME`.
    pub repository: &'p str,
    /// A branch, a tag or a commit.
    pub revision: &'p str,
    /// The path in the repository. It is empty, or begins with a slash.
    rest: &'p str,
}

/// The kinds of paths that a download needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The description of a revision, which has its commit.
    Revision,
    /// A list of files.
    Tree,
    /// A file, or the redirect to it.
    File,
}

impl<'p> Resource<'p> {
    /// Returns the resource of a request, if its origin is a hub.
    pub fn of(request: &'p Request) -> Option<Self> {
        if request.rules.is_hub { Self::parse(&request.path) } else { None }
    }

    /// Reads a path. Returns `None` if no download needs it.
    pub fn parse(path: &'p str) -> Option<Self> {
        let (kind, section, repository, rest) = if let Some(path) = path.strip_prefix(SMALL_FILES) {
            let (section, path) = split_section(path)?;
            let (end, _) = path.match_indices('/').nth(1)?;
            (Kind::File, section, &path[..end], &path[end + 1..])
        } else if let Some(path) = path.strip_prefix("/api/") {
            let (section, path) = split_section(path)?;
            match split_repository(path, &["revision", "tree"]) {
                Some((repository, "tree", rest)) => (Kind::Tree, section, repository, rest),
                Some((repository, _, rest)) => (Kind::Revision, section, repository, rest),
                None if !path.is_empty() && path.split('/').count() <= 2 => {
                    (Kind::Revision, section, path, "main")
                }
                None => return None,
            }
        } else {
            let path = path.strip_prefix('/')?;
            let (section, path) = split_section(path).unwrap_or(("models", path));
            let (repository, _, rest) = split_repository(path, &["resolve"])?;
            (Kind::File, section, repository, rest)
        };
        let (revision, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        Some(Self { kind, section, repository, revision, rest })
    }

    /// Whether the revision is a commit, which never changes.
    pub fn has_commit(&self) -> bool {
        self.revision.len() == 40 && self.revision.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    /// Returns the path of the description of a revision of this repository.
    pub fn revision_path(&self, revision: &str) -> String {
        format!("/api/{}/{}/revision/{revision}", self.section, self.repository)
    }

    /// Returns the path of the same resource at another revision.
    pub fn path_at(&self, revision: &str) -> String {
        let Self { kind, section, repository, rest, .. } = *self;
        match (kind, section) {
            (Kind::Revision, _) => self.revision_path(revision),
            (Kind::Tree, _) => format!("/api/{section}/{repository}/tree/{revision}{rest}"),
            (Kind::File, "models") => format!("/{repository}/resolve/{revision}{rest}"),
            (Kind::File, _) => format!("/{section}/{repository}/resolve/{revision}{rest}"),
        }
    }

    /// Gives a request the form whose response suits all clients.
    ///
    /// Some clients accept Xet's description in place of a file, and would then read past the node. A compressed file has neither its
    /// length nor a strong `ETag`. The node itself reads the description of a revision.
    pub fn normalize_request(&self, request: &mut HeaderMap) {
        request.insert(header::ACCEPT, HeaderValue::from_static("*/*"));
        if self.kind != Kind::Tree {
            request.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        }
    }
}

/// Removes `Accept` from the `Vary` of a response whose request was [normalized](Resource::normalize_request).
pub fn normalize_response(response: &mut HeaderMap) {
    let varied: Vec<_> =
        words(response, header::VARY).filter(|name| !name.eq_ignore_ascii_case("accept")).collect();
    match HeaderValue::try_from(varied.join(", ")) {
        Ok(varied) if !varied.is_empty() => response.insert(header::VARY, varied),
        _ => response.remove(header::VARY),
    };
}

/// Returns the query of a small file without the URL that has redirected to it, and without its `ETag`. The path has the commit.
pub fn without_referrer(path: &str, query: &str) -> Option<String> {
    let is_referrer = |part: &str| part.starts_with("%2F") || part.starts_with("etag=");
    (path.starts_with(SMALL_FILES) && query.split('&').any(is_referrer))
        .then(|| query.split('&').filter(|part| !is_referrer(part)).collect::<Vec<_>>().join("&"))
}

/// Whether a public record also holds for a client with a token. A 404 without a commit may hide a private repository.
pub fn holds_for_all(record: &Record) -> bool {
    record.is_public && (record.status != StatusCode::NOT_FOUND || record.headers.contains_key(COMMIT))
}

/// Whether a response has the status, the version and the commit of a record.
pub fn agrees(record: &Record, status: StatusCode, response: &HeaderMap) -> bool {
    match record.status {
        StatusCode::OK => {
            matches!(status.as_u16(), 200 | 206 | 304)
                && record.has_validator()
                && record.has_validators_of(response)
        }
        _ => status == record.status && record.headers.get(COMMIT) == response.get(COMMIT),
    }
}

fn split_section(path: &str) -> Option<(&str, &str)> {
    path.split_once('/').filter(|(section, _)| matches!(*section, "models" | "datasets" | "spaces"))
}

/// Splits `[OWNER/]NAME/VERB/REST` at one of the `verbs`.
fn split_repository<'p>(path: &'p str, verbs: &[&str]) -> Option<(&'p str, &'p str, &'p str)> {
    [1, 0].into_iter().find_map(|slashes| {
        let (end, _) = path.match_indices('/').nth(slashes)?;
        let (verb, rest) = path[end + 1..].split_once('/')?;
        verbs.contains(&verb).then_some((&path[..end], verb, rest))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_the_paths_of_a_download_are_resources() {
        for (path, expected) in [
            ("/gpt2/resolve/main/a/b", Some("/gpt2/resolve/c0/a/b")),
            ("/api/resolve-cache/datasets/a/b/c1/tree/x", Some("/datasets/a/b/resolve/c0/tree/x")),
            ("/api/models/a/b", Some("/api/models/a/b/revision/c0")),
            ("/api/models", None),
            ("/api/whoami-v2", None),
            ("/api/models/a/b/xet-read-token/main", None),
            ("/a/b/blob/main/resolve/x", None),
        ] {
            assert_eq!(Resource::parse(path).map(|found| found.path_at("c0")).as_deref(), expected, "{path}");
        }
    }

    proptest! {
        #[test]
        fn names_that_users_choose_are_not_taken_for_verbs(
            kind in prop::sample::select(vec![Kind::Tree, Kind::File]),
            section in "models|datasets",
            [owner, name, revision, folder] in ["é|tree|resolve|revision"; 4],
        ) {
            let (repository, rest) = (format!("{owner}/{name}"), format!("/{folder}/a"));
            let resource = Resource { kind, section: &section, repository: &repository, revision: &revision, rest: &rest };
            let path = resource.path_at(&revision);
            prop_assert_eq!(Resource::parse(&path), Some(resource));
        }
    }
}
