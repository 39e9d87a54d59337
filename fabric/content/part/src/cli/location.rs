//! The PATH argument of the commands: `ORIGIN/PATH`, the URL of a file at a node, or its URL at the origin.

use std::error::Error;

use node_part::admin::Admin;
use reqwest::Url;

use super::encode;

/// A file or a folder.
pub(super) struct Location {
    /// `ORIGIN/PATH`. It may contain percent escapes.
    pub(super) path: String,
    /// The query, if the argument was a URL. It may contain a signature.
    pub(super) query: Option<String>,
}

impl Location {
    /// Returns the best location for an argument.
    pub(super) fn find(admin: &Admin, argument: &str) -> Result<Self, Box<dyn Error>> {
        Ok(Self::find_all(admin, argument)?.into_iter().next().ok_or("the URL belongs to no origin")?)
    }

    /// Returns all locations for an argument, the best one first. A URL may belong to several origins.
    pub(super) fn find_all(admin: &Admin, argument: &str) -> Result<Vec<Self>, Box<dyn Error>> {
        let Some(url) = parse_url(argument) else {
            return Ok(vec![Self { path: argument.to_owned(), query: None }]);
        };
        let without_secrets = url.origin().ascii_serialization() + url.path();
        let paths: Vec<String> = admin.get("/api/content/locate", &[("url", without_secrets)])?;
        Ok(paths.into_iter().map(|path| Self { path, query: url.query().map(str::to_owned) }).collect())
    }

    /// Returns the path and the query for a request to a node.
    pub(super) fn target(&self) -> String {
        let path = encode(&self.path);
        self.query.as_ref().map_or_else(|| path.clone(), |query| format!("{path}?{query}"))
    }
}

/// Returns the argument as a URL, if it is one. The name of an origin may contain a colon, as `registry:5000` does.
pub(super) fn parse_url(argument: &str) -> Option<Url> {
    Url::parse(argument)
        .ok()
        .filter(|url| argument.contains("://") && matches!(url.scheme(), "http" | "https"))
}
