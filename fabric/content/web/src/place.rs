//! The address of an origin.
//!
//! A client asks the node for `/NAME/PATH?QUERY`. The origin gets `BASE/PATH?QUERY`: path and query stay as the client wrote them,
//! because it may have signed them.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Uri};
use percent_encoding::percent_decode_str;

/// The address of an origin, such as `https://user:password@host/base/?token=1`. It is printed without its login and its query.
#[derive(Clone, PartialEq, Eq)]
pub struct Place {
    scheme: Scheme,
    /// Host and port, without the user.
    authority: Authority,
    /// The path in front of all others. Does not end with a slash.
    path: String,
    /// Goes with each request.
    query: Option<String>,
    authorization: Option<HeaderValue>,
}

/// An address that cannot be an origin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a valid HTTP server address")]
pub struct NoPlace;

/// A request that the origin must not get.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadPath {
    /// The path has `..`, and the origin is only a part of its server.
    #[error("the path leads out of the origin")]
    Outside,
    /// The URL has characters that no URL may have.
    #[error("the URL is not valid")]
    Invalid,
}

impl FromStr for Place {
    type Err = NoPlace;

    fn from_str(text: &str) -> Result<Self, NoPlace> {
        let uri: Uri = text.split('#').next().unwrap_or_default().parse().map_err(|_| NoPlace)?;
        let uri = uri.into_parts();
        let (Some(scheme), Some(authority)) = (uri.scheme, uri.authority) else { return Err(NoPlace) };
        if scheme != Scheme::HTTP && scheme != Scheme::HTTPS {
            return Err(NoPlace);
        }
        let (user, host) = authority.as_str().rsplit_once('@').unwrap_or(("", authority.as_str()));
        let authorization = (!user.is_empty()).then(|| {
            let mut user: Vec<u8> = percent_decode_str(user).collect();
            if !user.contains(&b':') {
                user.push(b':');
            }
            HeaderValue::from_str(&format!("Basic {}", STANDARD.encode(user)))
        });
        let path_and_query = uri.path_and_query;
        let path = path_and_query.as_ref().map_or("", |path| path.path()).trim_end_matches('/').to_owned();
        let query = path_and_query.as_ref().and_then(|path| path.query()).map(str::to_owned);
        let authority = host.parse().map_err(|_| NoPlace)?;
        let mut authorization = authorization.transpose().map_err(|_| NoPlace)?;
        if let Some(value) = &mut authorization {
            value.set_sensitive(true);
        }
        Ok(Self { scheme, authority, path, query, authorization })
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.root(), self.path)
    }
}

impl Place {
    /// Scheme, host and port: `https://host`.
    pub fn root(&self) -> String {
        format!("{}://{}", self.scheme, self.authority)
    }

    /// Whether `host` is the host of this place. Case and default ports make no difference.
    pub fn has_host(&self, host: &str) -> bool {
        bare(host) == bare(self.host())
    }

    /// Whether `host` has the port of this place. Default ports make no difference.
    pub fn has_port_of(&self, host: &str) -> bool {
        let port = |host| bare(host).parse::<Authority>().ok().map(|authority| authority.port_u16());
        port(host) == port(self.host())
    }

    /// Returns the rest of a path at `host`, if the path lies below this place.
    pub fn below<'p>(&self, host: &str, path: &'p str) -> Option<&'p str> {
        let rest = path.strip_prefix(&self.path).filter(|_| self.has_host(host))?;
        (rest.is_empty() || rest.starts_with('/')).then_some(rest)
    }

    /// Returns the bucket that a host such as `BUCKET.HOST` names, if this place is the whole server `HOST`.
    pub fn bucket(&self, host: &str) -> Option<String> {
        let host = bare(host);
        let bucket = host.strip_suffix(&bare(self.host()))?.strip_suffix('.')?;
        (self.path.is_empty() && !bucket.is_empty()).then(|| bucket.to_owned())
    }

    /// Host and port.
    pub fn host(&self) -> &str {
        self.authority.as_str()
    }

    /// The path in front of all others. Does not end with a slash.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The name and password that the address has. They are for clients that bring none.
    pub fn authorization(&self) -> Option<&HeaderValue> {
        self.authorization.as_ref()
    }

    /// Whether the address has a password, or a query that may be a token.
    pub fn has_credentials(&self) -> bool {
        self.authorization.is_some() || self.query.is_some()
    }

    /// Removes the query of this address from a link. Servers repeat it in redirects, and clients must not learn the token.
    pub fn hide_token(&self, link: &str) -> String {
        let (Some(own), Some((path, query))) = (&self.query, link.split_once('?')) else {
            return link.to_owned();
        };
        let is_own =
            |part: &&str| own.split('&').any(|own| percent_decode_str(own).eq(percent_decode_str(part)));
        let rest: Vec<&str> = query.split('&').filter(|part| !is_own(part)).collect();
        if rest.is_empty() { path.to_owned() } else { format!("{path}?{}", rest.join("&")) }
    }

    /// Returns the URL at the origin for a path that begins with a slash, or is empty.
    ///
    /// # Errors
    /// If the path leads out of the origin.
    pub fn url(&self, path: &str, query: Option<&str>) -> Result<Uri, BadPath> {
        // Servers decode `%2F` before they resolve `..`, and some ignore what follows a `;`.
        let goes_up =
            || percent_decode_str(path).decode_utf8_lossy().split(['/', '\\', ';']).any(|part| part == "..");
        if !self.path.is_empty() && goes_up() {
            return Err(BadPath::Outside);
        }
        let mut path = [self.path.as_str(), if path.is_empty() { "/" } else { path }].concat();
        for (mark, query) in ["?", "&"].into_iter().zip(query.into_iter().chain(self.query.as_deref())) {
            path.extend([mark, query]);
        }
        let uri = Uri::builder().scheme(self.scheme.clone()).authority(self.authority.clone());
        uri.path_and_query(path).build().map_err(|_| BadPath::Invalid)
    }

    /// Returns where a place of the origin is at this node: `front` is what stands in front of paths here, such as `/NAME`. `None` if
    /// the place is elsewhere, or relative to the request.
    pub fn here(&self, place: &str, front: &str) -> Option<String> {
        let path = match place.split_once("://").filter(|_| !place.starts_with('/')) {
            Some((scheme, rest)) => {
                let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
                let is_here = scheme.eq_ignore_ascii_case(self.scheme.as_str())
                    && rest[..end].eq_ignore_ascii_case(self.authority.as_str());
                is_here.then_some(&rest[end..])?
            }
            None if place.starts_with('/') && !place.starts_with("//") => place,
            None => return None,
        };
        let rest = path.strip_prefix(&self.path)?;
        (rest.is_empty() || rest.starts_with(['/', '?', '#'])).then(|| format!("{front}{rest}"))
    }
}

/// Returns a host in lower case and without a default port.
fn bare(host: &str) -> String {
    host.trim_end_matches(":80").trim_end_matches(":443").to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn place(text: &str) -> Place {
        Place::from_str(text).unwrap()
    }

    #[test]
    fn paths_and_queries_stay_as_they_are() {
        let hub = place("https://hub.example/models/");
        for (path, query, expected) in [
            ("/a%20b", None, "https://hub.example/models/a%20b"),
            ("/a//b/", Some("x=%2F&y"), "https://hub.example/models/a//b/?x=%2F&y"),
            ("", None, "https://hub.example/models/"),
        ] {
            assert_eq!(hub.url(path, query).unwrap().to_string(), expected);
        }
        for outside in ["/%2e./secret", "/..%2Fsecret", "/..;/secret"] {
            assert_eq!(hub.url(outside, None), Err(BadPath::Outside));
        }
        assert!(place("http://host").url("/a/../b", None).is_ok());
    }

    #[test]
    fn an_address_may_have_a_password_and_a_token() {
        let azure = place("http://user:p%40ss@host:8080/container/?sig=secret");
        assert_eq!(azure.host(), "host:8080");
        assert_eq!(format!("{azure:?}"), "http://host:8080/container");
        assert_eq!(azure.authorization().unwrap(), "Basic dXNlcjpwQHNz");
        assert_eq!(
            azure.url("/a", Some("b=1")).unwrap().to_string(),
            "http://host:8080/container/a?b=1&sig=secret"
        );
        assert_eq!(
            ["/a/?sig=secret", "/a?b=1&sig=secret"].map(|link| azure.hide_token(link)),
            ["/a/", "/a?b=1"]
        );
        for wrong in ["ftp://host/", "host/path", "", "http://"] {
            assert!(Place::from_str(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_a_subdomain_names_a_bucket() {
        let buckets = ["a.b.S3.example:80", "s3.example", "as3.example", "a.s3.example:81", ".s3.example"]
            .map(|host| place("https://s3.example").bucket(host));
        assert_eq!(buckets, [Some("a.b".to_owned()), None, None, None, None]);
    }

    #[test]
    fn places_of_the_origin_are_places_here() {
        let hub = place("https://hub.example/models/");
        for (location, expected) in [
            ("https://hub.example/models/b?c", Some("/hub/b?c")),
            ("/models/b", Some("/hub/b")),
            ("/models", Some("/hub")),
            ("/models/b?next=http://c/", Some("/hub/b?next=http://c/")),
            ("/modelsX", None),
            ("/login", None),
            ("b/c", None),
            ("//hub.example/models/b", None),
            ("http://hub.example/models/b", None),
            ("https://other.example/models/b", None),
        ] {
            assert_eq!(hub.here(location, "/hub").as_deref(), expected, "{location}");
        }
    }

    proptest! {
        #[test]
        fn a_place_goes_there_and_back(path in "(/[a-z0-9.%]{0,9}){1,5}") {
            let hub = place("https://hub.example/models/");
            if let Ok(url) = hub.url(&path, None) {
                prop_assert_eq!(hub.here(&url.to_string(), "/hub"), Some(format!("/hub{path}")));
            }
        }

        #[test]
        fn any_text_is_a_place_or_none(text: String, path: String) {
            let place = place("https://hub.example/models/");
            _ = (Place::from_str(&text), place.here(&text, "/hub"), place.url(&path, Some(&text)));
        }
    }
}
