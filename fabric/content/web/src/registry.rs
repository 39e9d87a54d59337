//! The login of OCI registries.
//!
//! A registry demands a token even for a public image, and gives that token to anybody. So the node gets such a token itself to learn
//! which images are public, and lets clients skip the login while the registry is unavailable.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::Request;

/// The response to a token request during an outage. It gives no rights: the cache serves public images to anybody.
const PLACEHOLDER_TOKEN: &str = r#"{"token":"smartswitch","access_token":"smartswitch","expires_in":60}"#;

/// A `WWW-Authenticate: Bearer` challenge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Challenge {
    /// The URL at which a client gets its token, with the service and the scope in its query.
    pub token_url: String,
}

impl Challenge {
    /// Reads the challenge of a response.
    pub fn of(response: &HeaderMap) -> Option<Self> {
        let mut challenges = response.get_all(header::WWW_AUTHENTICATE).iter();
        challenges.find_map(|challenge| Self::parse(challenge.to_str().ok()?))
    }

    /// Reads `Bearer realm="URL",service="NAME",scope="SCOPE"`.
    pub fn parse(text: &str) -> Option<Self> {
        let (_, mut rest) =
            text.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))?;
        let (mut realm, mut query) = (None, Vec::new());
        while let Some((name, after)) = rest.split_once('=') {
            let value;
            (value, rest) = match after.strip_prefix('"') {
                Some(quoted) => quoted.split_once('"')?,
                None => after.split_once(',').unwrap_or((after, "")),
            };
            match name.trim_matches([',', ' ']).to_ascii_lowercase().as_str() {
                "realm" => realm = Some(value),
                name @ ("scope" | "service") => {
                    query.push(format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)))
                }
                _ => {}
            }
        }
        let realm = realm?;
        Some(Self {
            token_url: [realm, if realm.contains('?') { "&" } else { "?" }, &query.join("&")].concat(),
        })
    }
}

/// Returns the repository of a request for a manifest or a blob, such as `/v2/library/debian`.
pub fn repository(request: &Request) -> Option<&str> {
    request
        .manifest_of()
        .or_else(|| Some(request.path.rsplit_once("/blobs/")?.0).filter(|_| request.rules.is_registry))
}

/// Returns the challenge of a registry that wants a password with each request.
pub fn basic_challenge(response: &HeaderMap) -> Option<&HeaderValue> {
    let is_basic = |challenge: &&HeaderValue| {
        challenge.as_bytes().get(..6).is_some_and(|start| start.eq_ignore_ascii_case(b"basic "))
    };
    response.get(header::WWW_AUTHENTICATE).filter(is_basic)
}

/// Returns the response that lets a client go on while the registry is unavailable. `None` if the request is no part of a login.
///
/// `basic` is the registry's last [`basic_challenge`]. Clients send their password only after it, and the grace period needs the password.
pub fn login_during_outage(
    request: &Request,
    basic: Option<&HeaderValue>,
) -> Option<(StatusCode, HeaderMap, &'static str)> {
    if !request.rules.is_registry || !matches!(request.method, Method::GET | Method::HEAD) {
        return None;
    }
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert("docker-distribution-api-version", HeaderValue::from_static("registry/2.0"));
    if let Some(challenge) = basic.filter(|_| request.is_anonymous() && !request.rules.grace.is_zero()) {
        headers.insert(header::WWW_AUTHENTICATE, challenge.clone());
        return Some((StatusCode::UNAUTHORIZED, headers, "{}"));
    }
    if matches!(request.path.as_str(), "/v2" | "/v2/") {
        // `docker login` asks here with a password, and must not be told that it is right.
        let may_succeed = request.is_anonymous() || !request.rules.grace.is_zero();
        return may_succeed.then_some((StatusCode::OK, headers, "{}"));
    }
    let wants_token =
        request.query().split('&').any(|part| part.starts_with("scope=") || part.starts_with("service="));
    (wants_token && request.is_anonymous()).then_some((StatusCode::OK, headers, PLACEHOLDER_TOKEN))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::request::tests::request;

    #[test]
    fn a_challenge_leads_to_the_token() {
        for (text, expected) in [
            (
                r#"Bearer realm="https://a.example/token",service="a",scope="repository:b:pull,push""#,
                Some("https://a.example/token?service=a&scope=repository%3Ab%3Apull%2Cpush"),
            ),
            (r#"bearer service=a, Realm="/token?b=1", error="x""#, Some("/token?b=1&service=a")),
            (r#"Bearer service="a""#, None),
            (r#"Bearer realm="a"#, None),
            (r#"Basic realm="a""#, None),
        ] {
            assert_eq!(
                Challenge::parse(text).map(|challenge| challenge.token_url).as_deref(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn only_anonymous_logins_succeed_during_an_outage() {
        let password = [("authorization", "Basic YTpi")];
        for (kind, target, fields, succeeds) in [
            ("registry", "/v2/", &[][..], true),
            ("registry", "/token?service=a", &[], true),
            ("registry", "/v2/", &password, false),
            ("registry", "/token?service=a", &password, false),
            ("registry", "/v2/a/manifests/1", &[], false),
            ("", "/v2/", &[], false),
        ] {
            assert_eq!(
                login_during_outage(&request(kind, target, fields), None).is_some(),
                succeeds,
                "{target}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_text_is_a_challenge_or_none(text in "Bearer (realm|scope|=|\"|,| |é){0,12}") {
            prop_assert!(Challenge::parse(&text).is_none_or(|challenge| challenge.token_url.contains('?')));
        }
    }
}
