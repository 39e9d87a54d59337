//! Expands an image, a model, a folder or a prefix of a bucket into its files, with the operator's credentials.
//!
//! The lists are read through the node, as any client reads them. Nodes get what they get from other clients: tokens, signatures, and
//! the password of a registry that has no tokens. The secret key for S3 stays in the command.

mod bucket;
mod folder;
mod image;
mod model;

use std::time::Duration;

use axum::http::{HeaderMap, Method, StatusCode, header};
use fabric_web::Place;
use node_part::BoxError;
use percent_encoding::utf8_percent_encode;

use super::{GetOptions, encode, refusal};
use crate::UNRESERVED;
use crate::describe::Description;

/// Files and folders of one collection, at most.
const MAX_FILES: usize = 1_000_000;
/// Pages of one list, at most.
const MAX_PAGES: usize = 100_000;
/// Bytes of one page, at most. A folder with a million entries has less.
const MAX_PAGE: u64 = 256 << 20;
/// Redirects of one request, at most.
const MAX_REDIRECTS: usize = 10;
const ELSEWHERE: &str =
    "the origin redirects to another host: if that host has its files, add it to `follow`";
/// How long a page may take.
const TIMEOUT: Duration = Duration::from_secs(120);

type Headers = Vec<(String, String)>;

/// A file that nodes are to fetch.
pub(super) struct File {
    /// `/ORIGIN/PATH`, encoded as in a URL.
    pub(super) path: String,
    /// Bytes, if a list has told them.
    pub(super) length: Option<u64>,
}

/// The files of a job. There is at least one.
pub(super) struct Collection {
    pub(super) files: Vec<File>,
    pub(super) credentials: Box<dyn Credentials>,
}

/// The source of the headers for each request.
pub(super) trait Credentials: Sync {
    /// Returns the headers for `target`, a path at the node with its query.
    fn headers(&self, method: &str, target: &str) -> Result<Headers, BoxError>;

    /// Whether the headers hold only for some minutes.
    fn expire(&self) -> bool {
        false
    }
}

impl Credentials for Headers {
    fn headers(&self, _: &str, _: &str) -> Result<Headers, BoxError> {
        Ok(self.clone())
    }
}

/// An origin as the command reaches it.
struct Origin {
    /// `http://NODE:PORT`
    node: String,
    /// `/NAME`
    front: String,
    /// The headers that the operator has given.
    headers: Headers,
    agent: ureq::Agent,
}

struct Response {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Origin {
    fn new(options: &GetOptions, name: &str) -> Result<Self, BoxError> {
        let node = options.node.url_for_credentials().map_err(|error| error.to_string())?;
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).max_redirects(0);
        let agent = config.timeout_global(Some(TIMEOUT)).build().into();
        Ok(Self { node, front: encode(name), headers: given(options), agent })
    }

    /// Returns the `Authorization` that the operator has given.
    fn authorization(&self) -> Option<&str> {
        self.headers.iter().find(|(name, _)| name == "authorization").map(|(_, value)| value.as_str())
    }

    /// Sends a request for `target`, a path at the node with its query. Follows redirects only within the node, because of the credentials.
    fn send(
        &self,
        method: Method,
        target: &str,
        credentials: &dyn Credentials,
    ) -> Result<Response, BoxError> {
        let mut target = target.to_owned();
        for _ in 0..MAX_REDIRECTS {
            let response = self.send_once(method.clone(), &target, credentials)?;
            let location =
                response.headers.get(header::LOCATION).filter(|_| response.status.is_redirection());
            let Some(location) = location else { return Ok(response) };
            target = within(&self.node, &target, location.to_str()?).ok_or(ELSEWHERE)?;
        }
        Err("the origin redirects too often".into())
    }

    fn send_once(
        &self,
        method: Method,
        target: &str,
        credentials: &dyn Credentials,
    ) -> Result<Response, BoxError> {
        let headers = credentials.headers(method.as_str(), target)?;
        let request = ureq::http::Request::builder().method(method).uri(format!("{}{target}", self.node));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        let failed = |error| {
            format!("no answer from {}: {error}; is this machine in `clients` of [content]?", self.node)
        };
        let (head, mut body) = self.agent.run(request.body(())?).map_err(failed)?.into_parts();
        let body = body.with_config().limit(MAX_PAGE).read_to_vec()?;
        Ok(Response { status: head.status, headers: head.headers, body })
    }

    /// Gets a page. `hint` says how to give credentials. Some servers answer 404 without them.
    fn get(&self, target: &str, credentials: &dyn Credentials, hint: &str) -> Result<Response, BoxError> {
        let response = self.send(Method::GET, target, credentials)?;
        let reason = match response.status {
            StatusCode::OK => return Ok(response),
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND)
                if !hint.is_empty() =>
            {
                format!("the origin answers {status}: {hint}")
            }
            status => refusal(status, &String::from_utf8_lossy(&response.body)),
        };
        Err(format!("{}: {reason}", target.split('?').next().unwrap_or_default()).into())
    }
}

/// Returns the path and the query of a redirect from `target`, if it stays at `node`.
fn within(node: &str, target: &str, location: &str) -> Option<String> {
    let from = reqwest::Url::parse(&format!("{node}{target}")).ok()?;
    let to = from.join(location).ok().filter(|to| to.origin() == from.origin())?;
    Some(to.query().map_or_else(|| to.path().to_owned(), |query| format!("{}?{query}", to.path())))
}

/// Returns the files that the path of a command stands for.
pub(super) fn expand(options: &GetOptions, description: Option<Description>) -> Result<Collection, BoxError> {
    let (name, path) = split(&options.path);
    let origin = || Origin::new(options, name);
    let collection = match description {
        Some(Description::Folder) => Some(folder::expand(&origin()?, path)?),
        Some(Description::Http(server)) => match server.kind.as_str() {
            "registry" if image::is_image(path) => {
                Some(image::expand(origin()?, server.url.parse::<Place>()?, path, &options.platforms)?)
            }
            "huggingface" if model::is_model(path) => Some(model::expand(&origin()?, path)?),
            "s3" => bucket::expand(origin, &server.url.parse()?, path)?,
            _ => None,
        },
        Some(Description::File) | None => None,
    };
    let files = vec![File { path: encode(&options.path), length: None }];
    let collection =
        collection.unwrap_or_else(|| Collection { files, credentials: Box::new(given(options)) });
    if collection.files.is_empty() {
        return Err(format!("{} has no files", options.path).into());
    }
    Ok(collection)
}

/// Returns the paths that `forget` purges for the path of a command.
pub(super) fn prefixes(whole: &str, description: Option<Description>) -> Result<Vec<String>, String> {
    let ((name, path), Some(Description::Http(server))) = (split(whole), description) else {
        return Ok(vec![whole.to_owned()]);
    };
    if server.url.is_empty() {
        eprintln!(
            "warning: no node tells the kind of this origin, so the path is not read as an image or a model"
        );
    }
    let more = match server.kind.as_str() {
        "registry" if image::is_image(path) => image::prefixes(&server.url, path)?,
        "huggingface" if model::is_model(path) => model::prefixes(path)?,
        _ => Vec::new(),
    };
    Ok([whole.to_owned()].into_iter().chain(more.iter().map(|path| format!("{name}/{path}"))).collect())
}

/// Splits `ORIGIN/PATH`.
fn split(path: &str) -> (&str, &str) {
    let path = path.trim_start_matches('/');
    path.split_once('/').unwrap_or((path, ""))
}

fn given(options: &GetOptions) -> Headers {
    options.headers.iter().map(|(name, value)| (name.to_string(), value.clone())).collect()
}

/// Returns an environment variable that is not empty.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Encodes all but unreserved characters and slashes. A name from a list may have `%` in it.
fn encode_name(name: &str) -> String {
    name.split('/').map(encode_part).collect::<Vec<_>>().join("/")
}

fn encode_part(part: &str) -> String {
    utf8_percent_encode(part, UNRESERVED).to_string()
}

/// Fails if a collection has grown too large.
fn check_count(count: usize) -> Result<(), BoxError> {
    if count > MAX_FILES {
        Err(format!("it has more than {MAX_FILES} files: give a part of it").into())
    } else {
        Ok(())
    }
}

/// Collects the files of all pages of a list. `page` gets the token that the page before has returned.
fn paginate(
    mut page: impl FnMut(Option<&str>) -> Result<(Vec<File>, Option<String>), BoxError>,
) -> Result<Vec<File>, BoxError> {
    let (mut files, mut token) = (Vec::new(), None);
    for _ in 0..MAX_PAGES {
        let (more, next) = page(token.as_deref())?;
        files.extend(more);
        check_count(files.len())?;
        match next {
            None => return Ok(files),
            next if next == token => break,
            next => token = next,
        }
    }
    Err("the origin's list does not end".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_follow_a_redirect_only_within_the_node() {
        for (location, expected) in [
            ("/hub/b?c=d", Some("/hub/b?c=d")),
            ("b", Some("/hub/b")),
            ("http://10.0.0.1:9340/hub/b", Some("/hub/b")),
            ("http://10.0.0.1:9341/hub/b", None),
            ("http://10.0.0.1:9340@other.example/", None),
            ("//other.example/hub/b", None),
        ] {
            assert_eq!(within("http://10.0.0.1:9340", "/hub/a", location).as_deref(), expected);
        }
    }
}
