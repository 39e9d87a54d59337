//! Expands an image, a model, a folder or a prefix of a bucket into its files, with the operator's credentials.
//!
//! The lists are read page by page through the node, as any client reads them. Nodes get what they get from other clients: tokens, signatures, and
//! the password of a registry that has no tokens. The secret key for S3 stays in the command.

mod bucket;
mod folder;
mod image;
mod listed;
mod model;

use std::io::Read as _;
use std::iter;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::http::{HeaderMap, Method, StatusCode};
use fabric_web::rate_limit::RateLimit;
use fabric_web::{Place, decision};
use node_part::BoxError;
use node_part::terminal::say_error;
use percent_encoding::utf8_percent_encode;

use super::client::{Client, Headers};
use super::pacer::{Limited, Pacer, Stopped};
use super::retries;
use super::{Location, NodeOptions, encode, refusal};
use crate::UNRESERVED;
use crate::jobs::describe::Description;

/// Maximum number of pages of one list. S3 has a thousand files on each.
const MAX_PAGES: usize = 100_000;
/// Bytes of one page, at most. A folder with a million entries has less.
const MAX_PAGE: u64 = 256 << 20;
/// How long a page may take.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The options of a command that decide how a collection is listed.
pub(super) struct ExpandOptions<'a> {
    pub(super) node: &'a NodeOptions,
    /// The headers that the operator has given.
    pub(super) headers: Headers,
    /// The wanted platforms of an image. Empty for this machine's platform.
    pub(super) platforms: &'a [String],
    /// A file with paths, which is read in place of the origin's list.
    pub(super) files_from: Option<&'a Path>,
    pub(super) pacer: Arc<Pacer>,
}

/// A file of a collection.
pub(super) struct File {
    /// `/ORIGIN/PATH`, encoded as in a URL.
    pub(super) path: String,
    /// Bytes, if a list has told them.
    pub(super) length: Option<u64>,
}

/// A part of a collection.
#[derive(Default)]
pub(super) struct Page {
    pub(super) files: Vec<File>,
    /// The lists by which clients find the files. Nodes fetch them too, but they do not count as files.
    pub(super) lists: Vec<File>,
}

impl From<Vec<File>> for Page {
    fn from(files: Vec<File>) -> Self {
        Self { files, lists: Vec::new() }
    }
}

/// The files of a job.
pub(super) struct Collection {
    /// Each page is requested when the iterator reaches it. The caller stops at the first error.
    pub(super) pages: Box<dyn Iterator<Item = Result<Page, BoxError>>>,
    pub(super) credentials: Box<dyn Credentials>,
}

impl Collection {
    fn new(files: Vec<File>, credentials: impl Credentials + 'static) -> Self {
        Self::paged(iter::once(Ok(files.into())), credentials)
    }

    fn paged(
        pages: impl Iterator<Item = Result<Page, BoxError>> + 'static,
        credentials: impl Credentials + 'static,
    ) -> Self {
        Self { pages: Box::new(pages), credentials: Box::new(credentials) }
    }
}

/// The source of the headers for each request.
pub(super) trait Credentials: Sync {
    /// Returns the headers for `target`, a path at the node with its query. It runs within an attempt of the [`Pacer`], so it does not
    /// wait for the end of a rate limit, but fails with [`Limited`].
    fn headers(&self, method: &str, target: &str) -> Result<Headers, BoxError>;

    /// Checks whether `target` is readable without credentials. If so, all files are assumed to be public. Later calls do nothing.
    fn probe(&self, _target: &str) {}

    /// Returns the headers for a `GET` without credentials, if `target` is probably public.
    fn public_headers(&self, _target: &str) -> Option<Headers> {
        None
    }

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
#[derive(Clone)]
struct OriginClient {
    client: Client,
    /// `/NAME`
    front: String,
    /// The headers that the operator has given.
    headers: Headers,
    /// Waits for the end of a rate limit. Without it, a request fails with [`Limited`].
    pacer: Option<Arc<Pacer>>,
    /// Maximum length of a response's body.
    max_body_bytes: u64,
}

/// A response is longer than its limit in bytes. Another attempt would not help.
#[derive(Debug, thiserror::Error)]
#[error("a response of the origin is larger than the limit of {} MiB; check the name, and `url` and `kind` of the origin", .0 >> 20)]
struct TooLarge(u64);

struct Response {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl OriginClient {
    fn new(options: &ExpandOptions<'_>, name: &str) -> Result<Self, BoxError> {
        let node = options.node.url_for_credentials().map_err(|error| error.to_string())?;
        let client = Client::for_lists(node, TIMEOUT)?;
        let pacer = Some(Arc::clone(&options.pacer));
        Ok(Self {
            client,
            front: encode(name),
            headers: options.headers.clone(),
            pacer,
            max_body_bytes: MAX_PAGE,
        })
    }

    /// Returns a client for requests that are a part of another attempt.
    fn without_pacer(&self) -> Self {
        Self { pacer: None, ..self.clone() }
    }

    /// Returns the `Authorization` that the operator has given.
    fn authorization(&self) -> Option<&str> {
        authorization(&self.headers)
    }

    /// Sends a request for `target`, a path at the node with its query.
    fn send(
        &self,
        method: Method,
        target: &str,
        credentials: &dyn Credentials,
    ) -> Result<Response, BoxError> {
        let attempt = || self.send_once(&method, target, credentials);
        match &self.pacer {
            Some(pacer) => pacer.run(attempt),
            None => attempt(),
        }
    }

    fn send_once(
        &self,
        method: &Method,
        target: &str,
        credentials: &dyn Credentials,
    ) -> Result<Response, BoxError> {
        let response =
            self.client.send(method, target, |target| credentials.headers(method.as_str(), target))?;
        check_rate_limit(&response)?;
        let (status, headers, mut body) = (response.status(), response.headers().clone(), Vec::new());
        let limit = self.max_body_bytes;
        let is_announced = method != Method::HEAD && response.content_length() > Some(limit);
        if is_announced || response.take(limit + 1).read_to_end(&mut body)? as u64 > limit {
            return Err(TooLarge(limit).into());
        }
        Ok(Response { status, headers, body })
    }

    /// Gets a page, with retries while the origin is unavailable. `hint` says how to give credentials. Some servers answer 404 without
    /// them.
    fn get(&self, target: &str, credentials: &dyn Credentials, hint: &str) -> Result<Response, BoxError> {
        let mut response = self.send(Method::GET, target, credentials);
        for pause in retries::pauses() {
            let is_final = match &response {
                Ok(response) => !decision::is_unavailable(response.status),
                Err(error) => error.is::<Limited>() || error.is::<Stopped>() || error.is::<TooLarge>(),
            };
            if is_final {
                break;
            }
            std::thread::sleep(pause);
            response = self.send(Method::GET, target, credentials);
        }
        let response = response?;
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

fn check_rate_limit(response: &reqwest::blocking::Response) -> Result<(), Limited> {
    match RateLimit::of(response.status(), response.headers(), SystemTime::now()) {
        Some(limit) => Err(limit.into()),
        None => Ok(()),
    }
}

/// Returns whether a location names a folder, an image, a model or a prefix of a bucket. It sends no request, so it takes a prefix without
/// its final slash for one object.
pub(super) fn is_collection(location: &Location, description: Option<&Description>) -> bool {
    let (name, path) = split(&location.path);
    match description {
        // The root is the list of origins.
        Some(Description::Folder) => !name.is_empty(),
        Some(Description::Http(server)) if location.query.is_none() => match server.kind.as_str() {
            "registry" => image::is_image(path),
            "huggingface" => model::is_model(path),
            "s3" => server.url.parse::<Place>().is_ok_and(|place| bucket::is_prefix(&place, path)),
            _ => false,
        },
        _ => false,
    }
}

/// Returns the files that the path of a command stands for.
pub(super) fn expand(
    options: &ExpandOptions<'_>,
    location: &Location,
    description: Option<Description>,
) -> Result<Collection, BoxError> {
    let (name, path) = split(&location.path);
    if let Some(list) = options.files_from {
        return listed::expand(options, list, name, path, description);
    }
    let origin = || OriginClient::new(options, name);
    let collection = match description {
        Some(Description::Folder) => Some(folder::expand(origin()?, path)),
        // A URL with a query stands for one response.
        Some(Description::Http(_)) if location.query.is_some() => None,
        Some(Description::Http(server)) => match server.kind.as_str() {
            "registry" if image::is_image(path) => {
                Some(image::expand(origin()?, server.url.parse::<Place>()?, path, options.platforms)?)
            }
            "huggingface" if model::is_model(path) => Some(model::expand(origin()?, path)?),
            "s3" => Some(bucket::expand(origin()?, &server.url.parse()?, path)?),
            _ => None,
        },
        Some(Description::File) | None => None,
    };
    let files = vec![File { path: location.target(), length: None }];
    Ok(collection.unwrap_or_else(|| Collection::new(files, options.headers.clone())))
}

/// Returns the paths that `forget` purges for the path of a command.
pub(super) fn prefixes(whole: &str, description: Option<Description>) -> Result<Vec<String>, String> {
    let ((name, path), Some(Description::Http(server))) = (split(whole), description) else {
        return Ok(vec![whole.to_owned()]);
    };
    if server.url.is_empty() {
        say_error(
            "warning: no node reports the kind of this origin, so the path is not read as an image \
             or a model",
        );
    }
    let more = match server.kind.as_str() {
        "registry" if image::is_image(path) => image::prefixes(&server.url, path)?,
        "huggingface" if model::is_model(path) => model::prefixes(path)?,
        _ => Vec::new(),
    };
    Ok([whole.to_owned()].into_iter().chain(more.iter().map(|path| format!("{name}/{path}"))).collect())
}

fn authorization(headers: &Headers) -> Option<&str> {
    headers.iter().find(|(name, _)| name == "authorization").map(|(_, value)| value.as_str())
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

/// Returns the pages of a list. `request` gets the token that it has returned with the page before.
fn paginate(
    mut request: impl FnMut(Option<&str>) -> Result<(Page, Option<String>), BoxError>,
) -> impl Iterator<Item = Result<Page, BoxError>> {
    let mut token = None;
    let mut count = 0;
    iter::from_fn(move || {
        if count > 0 && token.is_none() {
            return None;
        }
        count += 1;
        let previous = token.take();
        Some(request(previous.as_deref()).and_then(|(page, next)| {
            if next.is_some() && (next == previous || count == MAX_PAGES) {
                return Err(format!("the origin's list does not end, or has over {MAX_PAGES} pages").into());
            }
            token = next;
            Ok(page)
        }))
    })
}
