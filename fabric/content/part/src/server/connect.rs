//! Clients that send `CONNECT HOST:PORT` to a proxy, and then plain HTTP. The asynchronous clients of AWS's SDK for Java do so.
//!
//! The node opens no tunnel. It turns each later `GET /PATH` of the connection into `GET http://HOST:PORT/PATH`, which other clients
//! of a proxy send. So each request finds its origin anew, also after a reload.

use std::sync::OnceLock;

use axum::Extension;
use axum::body::HttpBody as _;
use axum::extract::Request;
use axum::http::uri::{Authority, Scheme};
use axum::http::{Method, StatusCode, Uri, Version, header};
use axum::response::{IntoResponse as _, Response};
use node_part::http::AcceptedConnect;

use crate::http::origins::HttpOrigins;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// The server that a connection has named in its `CONNECT`, if it has sent one.
#[derive(Default)]
pub(super) struct Connected(OnceLock<Authority>);

/// The reason why a request is not served.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("the node accepts only `CONNECT HOST:PORT`, over HTTP/1 and without a body")]
    Malformed,
    #[error("the node opens no tunnels for TLS: ask it for URLs with http://")]
    Tls,
    #[error(
        "the node opens no tunnels, and is a proxy for its own origins only: add an [[origin]] with this host and port"
    )]
    UnknownServer,
    #[error("this connection has sent CONNECT already: open a new one")]
    Repeated,
    #[error("this connection serves only the host of its CONNECT: open a new one")]
    OtherHost,
}

impl Connected {
    /// Answers a `CONNECT`, and refuses a later request for another server. Returns `None` if the request is to be served. After a
    /// `CONNECT`, it then has the whole URL. `origin` is the origin that has the address for itself.
    pub(super) fn handle(
        &self,
        origins: &HttpOrigins,
        origin: Option<&str>,
        request: &mut Request,
    ) -> Option<Response> {
        if request.method() == Method::CONNECT {
            return Some(match self.accept(origins, origin, request) {
                Ok(()) => Extension(AcceptedConnect).into_response(),
                Err(refusal) => refusal.response(),
            });
        }
        let server = self.0.get()?;
        match whole_url(server, request) {
            Some(url) => *request.uri_mut() = url,
            None => return Some(Refusal::OtherHost.response()),
        }
        None
    }

    fn accept(&self, origins: &HttpOrigins, origin: Option<&str>, request: &Request) -> Result<(), Refusal> {
        if self.0.get().is_some() {
            return Err(Refusal::Repeated);
        }
        let uri = request.uri();
        if request.version() > Version::HTTP_11 || !request.body().is_end_stream() || uri.scheme().is_some() {
            return Err(Refusal::Malformed);
        }
        let server = uri.authority().ok_or(Refusal::Malformed)?;
        if server.port_u16().ok_or(Refusal::Malformed)? == HTTPS_PORT {
            return Err(Refusal::Tls);
        }
        if !origins.has_host(origin, server.as_str()) {
            return Err(Refusal::UnknownServer);
        }
        self.0.set(server.clone()).map_err(|_| Refusal::Repeated)
    }
}

impl Refusal {
    /// Returns a response that closes the connection, because the client's next bytes may be no request.
    fn response(self) -> Response {
        let status = match self {
            Self::Malformed | Self::Repeated => StatusCode::BAD_REQUEST,
            Self::Tls | Self::UnknownServer => StatusCode::NOT_FOUND,
            Self::OtherHost => StatusCode::MISDIRECTED_REQUEST,
        };
        (status, [(header::CONNECTION, "close")], format!("{self}\n")).into_response()
    }
}

/// Returns the URL of a request at `server`. Returns `None` unless the request names that server, and no other one.
fn whole_url(server: &Authority, request: &Request) -> Option<Uri> {
    let mut hosts = request.headers().get_all(header::HOST).iter();
    let host = Authority::try_from(hosts.next()?.as_bytes()).ok()?;
    let mut url = request.uri().clone().into_parts();
    let has_other_authority = url.authority.is_some_and(|authority| !is_same(&authority, server));
    if hosts.next().is_some() || !is_same(&host, server) || has_other_authority {
        return None;
    }
    url.scheme = Some(Scheme::HTTP);
    url.authority = Some(server.clone());
    Uri::from_parts(url).ok()
}

/// Whether a `Host` names `server`, which has a port.
fn is_same(host: &Authority, server: &Authority) -> bool {
    host == server || server.port_u16() == Some(HTTP_PORT) && host == server.host()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    fn url(server: &'static str, target: &str, hosts: &[&str]) -> Option<String> {
        let request = hosts.iter().fold(Request::get(target), |request, host| request.header("host", *host));
        let request = request.body(Body::empty()).unwrap();
        whole_url(&Authority::from_static(server), &request).map(|url| url.to_string())
    }

    #[test]
    fn a_request_must_name_the_server_of_its_connect() {
        for host in ["s3.example", "S3.example:80"] {
            for target in ["/a%2F//b?c", "http://s3.example/a%2F//b?c"] {
                assert_eq!(url("s3.example:80", target, &[host]).unwrap(), "http://s3.example:80/a%2F//b?c");
            }
        }
        for host in ["", "b.s3.example", "s3.example:81", "s3.example:x", "user@s3.example", "other.example"]
        {
            assert_eq!(url("s3.example:80", "/a", &[host]), None, "{host}");
        }
        assert_eq!(url("s3.example:80", "/a", &[]), None);
        assert_eq!(url("s3.example:80", "/a", &["s3.example", "other.example"]), None);
        assert_eq!(url("s3.example:80", "http://other.example/a", &["s3.example"]), None);
        assert_eq!(url("s3.example:9000", "/a", &["s3.example"]), None);
        assert_eq!(url("[fd00::1]:80", "/a", &["[fd00::1]"]).unwrap(), "http://[fd00::1]:80/a");
    }
}
