//! The client of a node's HTTP server, for the commands that read files and lists.

use std::error::Error;
use std::io::Read as _;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::http::{Method, header};
use node_part::BoxError;
use node_part::cause::root_cause;
use reqwest::blocking::{ClientBuilder, Response};
use reqwest::redirect::Policy;
use reqwest::{NoProxy, Proxy, Url};

use super::collections::variable;
use super::refusal;

/// Redirects of one request, at most.
const MAX_REDIRECTS: usize = 10;
/// Bytes of a refusal that are read, at most.
const MAX_REFUSAL: u64 = 64 << 10;
const ELSEWHERE: &str =
    "the origin redirects to another host: if that host has its files, add it to `follow`";

pub(super) type Headers = Vec<(String, String)>;

/// A node's HTTP server.
#[derive(Clone)]
pub(super) struct Client {
    /// `http://NODE:PORT`
    pub(super) node: String,
    http: reqwest::blocking::Client,
    /// How long a request may take with its body.
    timeout: Option<Duration>,
}

impl Client {
    /// Returns a client for files. It has no timeout, and uses the proxy that the environment names.
    ///
    /// If `admin` is an `https` URL, the node may be reachable only through `HTTPS_PROXY`. The files then come through it too.
    pub(super) fn for_files(node: SocketAddr, admin: &str) -> Result<Self, BoxError> {
        let either = |name: &str| variable(name).or_else(|| variable(&name.to_lowercase()));
        let https_proxy = either("HTTPS_PROXY").filter(|_| admin.starts_with("https://"));
        let builder = match https_proxy.and_then(|url| Proxy::http(url).ok()) {
            _ if either("NO_PROXY").is_some_and(|list| has_prefix_of(&list, node.ip())) => {
                ClientBuilder::new().no_proxy()
            }
            Some(proxy) => ClientBuilder::new().proxy(proxy.no_proxy(NoProxy::from_env())),
            None => ClientBuilder::new(),
        };
        Self::new(format!("http://{node}"), builder, None)
    }

    /// Returns a client that shows no credentials to a proxy.
    pub(super) fn for_lists(node: String, timeout: Duration) -> Result<Self, BoxError> {
        Self::new(node, ClientBuilder::new().no_proxy(), Some(timeout))
    }

    fn new(node: String, builder: ClientBuilder, timeout: Option<Duration>) -> Result<Self, BoxError> {
        node_part::tls::install_provider();
        // The client speaks plain HTTP, so it needs none of the machine's CAs. Some origins refuse a request without a `User-Agent`.
        let builder = builder.tls_certs_only([]).user_agent("smartswitch");
        Ok(Self { node, http: builder.redirect(Policy::none()).timeout(None).build()?, timeout })
    }

    /// Gets `target`, a path at the node. The text of a refusal becomes the error.
    pub(super) fn get(&self, target: &str, headers: &Headers) -> Result<Response, Box<dyn Error>> {
        let response = self
            .send(&Method::GET, target, |_| Ok(headers.clone()))
            .map_err(|error| error as Box<dyn Error>)?;
        let (status, mut text) = (response.status(), Vec::new());
        if status.is_success() {
            return Ok(response);
        }
        let headers = response.headers().clone();
        response.take(MAX_REFUSAL).read_to_end(&mut text)?;
        Err(refusal(status, &headers, &String::from_utf8_lossy(&text)).into())
    }

    /// Sends a request for `target`, a path at the node with its query. `headers` returns the headers for a target. Follows redirects only
    /// within the node, because of the credentials.
    pub(super) fn send(
        &self,
        method: &Method,
        target: &str,
        headers: impl Fn(&str) -> Result<Headers, BoxError>,
    ) -> Result<Response, BoxError> {
        let mut target = target.to_owned();
        for _ in 0..=MAX_REDIRECTS {
            let response = self.send_once(method, &target, headers(&target)?)?;
            let location =
                response.headers().get(header::LOCATION).filter(|_| response.status().is_redirection());
            let Some(location) = location else { return Ok(response) };
            target = within(&self.node, &target, location.to_str()?).ok_or(ELSEWHERE)?;
        }
        Err("the origin redirects too often".into())
    }

    fn send_once(&self, method: &Method, target: &str, headers: Headers) -> Result<Response, BoxError> {
        let url = locate(&self.node, target).ok_or("the path leads out of the origin")?;
        let request = self.http.request(method.clone(), url);
        let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        let request = self.timeout.into_iter().fold(request, |request, timeout| request.timeout(timeout));
        request.send().map_err(|error| {
            // Only the outer error has the URL, whose query may be a signature.
            let error = error.without_url();
            let cause = root_cause(&error);
            format!("no answer from {}: {cause}; is this machine in `clients` of [content]?", self.node)
                .into()
        })
    }
}

/// Returns whether a `NO_PROXY` covers `ip` with an entry such as `*`, `10.*` or `10.`. reqwest applies only whole addresses and networks.
fn has_prefix_of(no_proxy: &str, ip: IpAddr) -> bool {
    let prefixes = no_proxy.split(',').map(str::trim).filter(|entry| entry.ends_with(['*', '.']));
    prefixes.map(|entry| entry.trim_end_matches('*')).any(|prefix| ip.to_string().starts_with(prefix))
}

/// Returns the URL of `target` at `node`. A URL resolves `..`, which must not take the credentials to another origin.
fn locate(node: &str, target: &str) -> Option<Url> {
    let origin = |path: &str| path.split(['/', '?']).nth(1).map(str::to_owned);
    Url::parse(&format!("{node}{target}")).ok().filter(|url| origin(url.path()) == origin(target))
}

/// Returns the path and the query of a redirect from `target`, if it stays at `node`.
fn within(node: &str, target: &str, location: &str) -> Option<String> {
    let from = Url::parse(&format!("{node}{target}")).ok()?;
    let to = from.join(location).ok().filter(|to| to.origin() == from.origin())?;
    Some(to.query().map_or_else(|| to.path().to_owned(), |query| format!("{}?{query}", to.path())))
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

    #[test]
    fn a_path_stays_in_its_origin() {
        for (target, stays) in [
            ("/", true),
            ("/hub?a/b", true),
            ("/hub/a%20b/../c", true),
            ("/hub/../s3/a", false),
            ("/hub/%2e%2e/s3/a", false),
        ] {
            assert_eq!(locate("http://10.0.0.1:9340", target).is_some(), stays, "{target}");
        }
    }
}
