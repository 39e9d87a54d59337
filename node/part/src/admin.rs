//! The client of a node's admin server, for the commands of `smartswitch`.

mod node_names;

use std::error::Error;
use std::io::{BufRead, BufReader, Read};
use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;

use clap::Args;
use reqwest::blocking::{Client, Response};
use reqwest::{Method, StatusCode, Url};
use serde::de::DeserializeOwned;

pub use crate::terminal::say;
pub use node_names::NodeNames;

/// The default of the option `--admin` of all commands.
const DEFAULT_URL: &str = "http://127.0.0.1:9311";
/// Header that every request has that changes something. Pages of other sites cannot send it.
pub const CHANGE_HEADER: &str = "x-smartswitch";
/// The environment variable with the token that gives the right to change the node, and to read its data.
pub const TOKEN_VARIABLE: &str = "SMARTSWITCH_TOKEN";
/// How long a node may take to answer a question.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a change may take: a new member of the directory has to catch up first.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long an idle connection is used again. A request on an older one could meet the moment at which the node closes it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The option `--admin`, for `#[command(flatten)]`. A command changes its help or makes it global with `mut_arg("url", ..)`.
#[derive(Clone, Debug, Args)]
pub struct AdminOption {
    /// The node's admin server.
    // The id is not `admin`: clap hands global values up to `smartswitch`, whose `--admin` is an address.
    #[arg(long = "admin", value_name = "URL", default_value = DEFAULT_URL)]
    pub url: String,
}

impl AdminOption {
    /// Returns a client of the admin server.
    pub fn client(&self) -> Admin {
        Admin::new(&self.url)
    }
}

/// A response whose status is not 200.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Refusal {
    status: StatusCode,
    text: String,
}

/// A node's admin server. Its requests share their connections, also across threads.
pub struct Admin {
    url: String,
    /// Built for the first request.
    client: OnceLock<Client>,
}

impl Admin {
    /// The admin server at `address`: a URL, or a host and a port.
    pub fn new(address: &str) -> Self {
        let scheme = if address.contains("://") { "" } else { "http://" };
        Self { url: format!("{scheme}{}", address.trim_end_matches('/')), client: OnceLock::new() }
    }

    /// Gets `path` as JSON.
    ///
    /// # Errors
    /// If no node answers, or it refuses; the message says what to do.
    pub fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, String)],
    ) -> Result<T, Box<dyn Error>> {
        json(self.ask(Method::GET, path, query, None, Some(TIMEOUT))?)
    }

    /// Like [`get`](Self::get), but returns `None` if the status is 404, as for a part that the node lacks.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub fn get_optional<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, String)],
    ) -> Result<Option<T>, Box<dyn Error>> {
        self.get(path, query).or_else(|error| match error.downcast_ref() {
            Some(Refusal { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            _ => Err(error),
        })
    }

    /// Asks for a change, and returns the answer.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, String)],
    ) -> Result<T, Box<dyn Error>> {
        json(self.ask(Method::POST, path, query, None, Some(CHANGE_TIMEOUT))?)
    }

    /// Gets `path` as bytes, without a deadline.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub fn open(&self, path: &str, query: &[(&str, String)]) -> Result<impl Read, Box<dyn Error>> {
        self.ask(Method::GET, path, query, None, None)
    }

    /// Gets `path` line by line, until the node ends the answer.
    ///
    /// # Errors
    /// As [`get`](Self::get), or what `take` returns.
    pub fn lines(
        &self,
        path: &str,
        query: &[(&str, String)],
        mut take: impl FnMut(&str) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        // A node that stops may cut the connection in the middle of the answer.
        for line in BufReader::new(self.open(path, query)?).lines().map_while(Result::ok) {
            take(&line)?;
        }
        Ok(())
    }

    /// Asks for a change that takes long, and gets the answer line by line until the node ends it. The node may stop the change when
    /// this ends.
    ///
    /// # Errors
    /// As [`get`](Self::get), or what `take` returns.
    pub fn post_lines(
        &self,
        path: &str,
        query: &[(&str, String)],
        take: impl FnMut(&str) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        self.post_text(path, query, String::new(), take)
    }

    /// The same as [`post_lines`](Self::post_lines), with a body. Secrets belong there, because proxies log URLs.
    ///
    /// # Errors
    /// As [`post_lines`](Self::post_lines).
    pub fn post_text(
        &self,
        path: &str,
        query: &[(&str, String)],
        body: String,
        mut take: impl FnMut(&str) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        let response = self.ask(Method::POST, path, query, Some(body), None)?;
        BufReader::new(response).lines().try_for_each(|line| take(&line?))
    }

    fn ask(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, String)],
        body: Option<String>,
        timeout: Option<Duration>,
    ) -> Result<Response, Box<dyn Error>> {
        let url = format!("{}{path}", self.url);
        let silent = |error: &dyn Error| {
            let cause = crate::cause::root_cause(error);
            let url = crate::secret_url::redact(&url);
            format!(
                "no node answers at {url}: {cause}; is it running, is --admin its `listen` in [admin], and is this machine in its `allow`?"
            )
        };
        let target = Url::parse_with_params(&url, query).map_err(|error| silent(&error))?;
        let client = self.client(&target).map_err(|error| silent(&error))?;
        let mut request = client.request(method.clone(), target);
        if let Some(timeout) = timeout {
            request = request.timeout(timeout);
        }
        if method == Method::POST {
            request = request.header(CHANGE_HEADER, "1");
        }
        if let Ok(token) = std::env::var(TOKEN_VARIABLE) {
            request = request.bearer_auth(token.trim());
        }
        if let Some(body) = body {
            request = request.body(body);
        }
        let response = request.send().map_err(|error| silent(&error))?;
        match response.status() {
            StatusCode::OK => Ok(response),
            status => Err(Refusal { status, text: response.text()?.trim().to_owned() }.into()),
        }
    }

    /// Returns a client that trusts the machine's authorities, or those in `SSL_CERT_FILE`. Plain HTTP works without any.
    fn client(&self, url: &Url) -> reqwest::Result<&Client> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        crate::tls::install_provider();
        let builder = Client::builder().timeout(None).pool_idle_timeout(IDLE_TIMEOUT);
        let builder = if url.scheme() == "https" { builder } else { builder.tls_certs_only([]) };
        // A proxy would see the token, and would hide the user from the node.
        let builder = if is_loopback(url) { builder.no_proxy() } else { builder };
        let client = builder.build()?;
        Ok(self.client.get_or_init(|| client))
    }
}

/// Returns whether a request has failed because its client may only monitor the node.
pub fn lacks_right(error: &(dyn Error + 'static)) -> bool {
    matches!(error.downcast_ref(), Some(Refusal { status: StatusCode::UNAUTHORIZED, .. }))
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn json<T: DeserializeOwned>(response: Response) -> Result<T, Box<dyn Error>> {
    Ok(serde_json::from_slice(&response.bytes()?)?)
}
