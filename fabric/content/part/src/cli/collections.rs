//! Expands an image, a model, a folder or a prefix of a bucket into its files, with the operator's credentials.
//!
//! The lists are read through the node, as any client reads them. Nodes get what they get from other clients: tokens, signatures, and
//! the password of a registry that has no tokens. The secret key for S3 stays in the command.

mod bucket;
mod folder;
mod image;
mod model;

use std::io::Read as _;
use std::time::Duration;

use axum::http::{HeaderMap, Method, StatusCode};
use fabric_web::Place;
use node_part::BoxError;
use node_part::terminal::say_error;
use percent_encoding::utf8_percent_encode;

use super::client::{Client, Headers};
use super::{GetOptions, Location, encode, refusal};
use crate::UNRESERVED;
use crate::jobs::describe::Description;

/// Files and folders of one collection, at most.
const MAX_FILES: usize = 1_000_000;
/// Pages of one list, at most.
const MAX_PAGES: usize = 100_000;
/// Bytes of one page, at most. A folder with a million entries has less.
const MAX_PAGE: u64 = 256 << 20;
/// How long a page may take.
const TIMEOUT: Duration = Duration::from_secs(120);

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
    /// The lists by which clients find the files. Nodes fetch them too, but they do not count as files.
    pub(super) lists: Vec<File>,
    pub(super) credentials: Box<dyn Credentials>,
}

impl Collection {
    fn new(files: Vec<File>, credentials: impl Credentials + 'static) -> Self {
        Self { files, lists: Vec::new(), credentials: Box::new(credentials) }
    }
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
struct OriginClient {
    client: Client,
    /// `/NAME`
    front: String,
    /// The headers that the operator has given.
    headers: Headers,
}

struct Response {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl OriginClient {
    fn new(options: &GetOptions, name: &str) -> Result<Self, BoxError> {
        let node = options.node.url_for_credentials().map_err(|error| error.to_string())?;
        let client = Client::for_lists(node, TIMEOUT)?;
        Ok(Self { client, front: encode(name), headers: options.given_headers() })
    }

    /// Returns the `Authorization` that the operator has given.
    fn authorization(&self) -> Option<&str> {
        self.headers.iter().find(|(name, _)| name == "authorization").map(|(_, value)| value.as_str())
    }

    /// Sends a request for `target`, a path at the node with its query.
    fn send(
        &self,
        method: Method,
        target: &str,
        credentials: &dyn Credentials,
    ) -> Result<Response, BoxError> {
        let response =
            self.client.send(&method, target, |target| credentials.headers(method.as_str(), target))?;
        let (status, headers, mut body) = (response.status(), response.headers().clone(), Vec::new());
        if response.take(MAX_PAGE + 1).read_to_end(&mut body)? as u64 > MAX_PAGE {
            return Err(format!("a page of the origin's list has more than {} MiB", MAX_PAGE >> 20).into());
        }
        Ok(Response { status, headers, body })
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
            status => refusal(status, &response.headers, &String::from_utf8_lossy(&response.body)),
        };
        Err(format!("{}: {reason}", target.split('?').next().unwrap_or_default()).into())
    }
}

/// Returns the files that the path of a command stands for.
pub(super) fn expand(
    options: &GetOptions,
    location: &Location,
    description: Option<Description>,
) -> Result<Collection, BoxError> {
    let (name, path) = split(&location.path);
    let origin = || OriginClient::new(options, name);
    let collection = match description {
        Some(Description::Folder) => Some(folder::expand(&origin()?, path)?),
        // A URL with a query stands for one response.
        Some(Description::Http(_)) if location.query.is_some() => None,
        Some(Description::Http(server)) => match server.kind.as_str() {
            "registry" if image::is_image(path) => {
                Some(image::expand(origin()?, server.url.parse::<Place>()?, path, &options.platforms)?)
            }
            "huggingface" if model::is_model(path) => Some(model::expand(&origin()?, path)?),
            "s3" => Some(bucket::expand(&origin()?, &server.url.parse()?, path)?),
            _ => None,
        },
        Some(Description::File) | None => None,
    };
    let files = vec![File { path: location.target(), length: None }];
    let collection = collection.unwrap_or_else(|| Collection::new(files, options.given_headers()));
    if collection.files.is_empty() {
        return Err(format!("{} has no files", location.path).into());
    }
    Ok(collection)
}

/// Returns the paths that `forget` purges for the path of a command.
pub(super) fn prefixes(whole: &str, description: Option<Description>) -> Result<Vec<String>, String> {
    let ((name, path), Some(Description::Http(server))) = (split(whole), description) else {
        return Ok(vec![whole.to_owned()]);
    };
    if server.url.is_empty() {
        say_error(
            "warning: no node tells the kind of this origin, so the path is not read as an image or a model",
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

/// Returns an environment variable that is not empty.
pub(super) fn variable(name: &str) -> Option<String> {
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
