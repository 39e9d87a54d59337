//! Withholds logins from hosts that they cannot be meant for.
//!
//! Clients take all origins of a node for one host. So a password in `.netrc` comes with the requests for each of them.

use headers::authorization::Basic;
use headers::{Authorization, HeaderMapExt as _};
use http::{HeaderMap, Method, StatusCode, header};

use crate::fields::words;
use crate::mirror::Preset;
use crate::{Request, registry};

/// The prefixes of the access tokens of Hugging Face, npm and PyPI. Clients may send such a token as a password.
const TOKEN_PREFIXES: [&str; 3] = ["hf_", "npm_", "pypi-"];

/// The credentials of clients that an origin gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Credentials {
    /// All of them.
    All,
    /// All of them, but a Basic login only once the origin has asked for a login. See [`may_be_for_other_origin`].
    #[default]
    WhenAsked,
    /// All but passwords.
    Tokens,
    /// No `Authorization` and no `Cookie` with reads. Writes keep their tokens.
    None,
}

impl Credentials {
    /// Returns the default for a host.
    pub fn of_host(host: &str) -> Self {
        match Preset::of_host(host) {
            // The API of crates.io takes tokens, unlike its index.
            Preset::Cargo if host == "crates.io" => Self::Tokens,
            Preset::Pypi | Preset::Cargo | Preset::Go | Preset::Maven | Preset::Apt => Self::None,
            Preset::HuggingFace | Preset::Npm | Preset::Conda | Preset::S3 => Self::Tokens,
            Preset::Registry | Preset::Helm | Preset::GitLfs | Preset::Http => Self::WhenAsked,
        }
    }

    /// Removes the other credentials from a request.
    pub fn filter(self, method: &Method, request: &mut HeaderMap) {
        if self == Self::None && method.is_safe() {
            request.remove(header::AUTHORIZATION);
            request.remove(header::COOKIE);
        } else if matches!(self, Self::Tokens | Self::None) && has_password(request) {
            request.remove(header::AUTHORIZATION);
        }
    }
}

/// Whether a request has a Basic login that its origin must first [ask for](Demand), if the client reaches several origins.
pub fn may_be_for_other_origin(request: &Request) -> bool {
    request.rules.credentials == Credentials::WhenAsked
        && has_basic_login(&request.headers)
        // A client has the URL of a token from the registry's 401. Without its password it would get an anonymous token.
        && !(request.rules.is_registry && registry::is_token_request(request))
}

/// The meaning of a response for a password that its origin has not got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// The origin wants no password. That includes a 404, because a public index answers so for each private package.
    None,
    /// The origin wants another kind of login for this request. Some servers take a password in its place.
    OtherLogin,
    /// The origin wants passwords.
    Password,
}

impl Demand {
    /// Reads the response to a request without an `Authorization`.
    pub fn of(request: &Request, status: StatusCode, response: &HeaderMap) -> Self {
        let rules = &request.rules;
        if status != StatusCode::UNAUTHORIZED
            || !rules.link_credentials && rules.linked(&request.path).is_some()
        {
            return Self::None;
        }
        let is_basic =
            |word: &str| word.split(' ').next().is_some_and(|scheme| scheme.eq_ignore_ascii_case("basic"));
        if !response.contains_key(header::WWW_AUTHENTICATE)
            || words(response, header::WWW_AUTHENTICATE).any(is_basic)
        {
            Self::Password
        } else if rules.is_registry {
            // A public registry too wants a token with each request.
            Self::None
        } else {
            Self::OtherLogin
        }
    }
}

/// Whether a request has a Basic login. It may be in Latin-1, which `typed_get` refuses.
fn has_basic_login(request: &HeaderMap) -> bool {
    let mut schemes =
        request.get_all(header::AUTHORIZATION).iter().filter_map(|login| login.as_bytes().get(..6));
    schemes.any(|scheme| scheme.eq_ignore_ascii_case(b"basic "))
}

/// Whether a request has a Basic login that is no access token.
fn has_password(request: &HeaderMap) -> bool {
    let is_token = |login: Authorization<Basic>| {
        TOKEN_PREFIXES.iter().any(|prefix| login.password().starts_with(prefix))
    };
    has_basic_login(request) && !request.typed_get().is_some_and(is_token)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::request::tests::request;

    #[test]
    fn a_public_host_gets_only_logins_that_can_be_its_own() {
        for (host, method, password, stays) in [
            ("pypi.org", Method::GET, "secret", false),
            ("test.pypi.org", Method::POST, "secret", false),
            ("test.pypi.org", Method::POST, "pypi-token", true),
            ("huggingface.co", Method::GET, "secret", false),
            ("huggingface.co", Method::GET, "hf_token", true),
            ("ghcr.io", Method::GET, "secret", true),
            ("pypi.org.example", Method::GET, "secret", true),
        ] {
            let mut request = HeaderMap::new();
            request.typed_insert(Authorization::basic("user", password));
            Credentials::of_host(host).filter(&method, &mut request);
            assert_eq!(!request.is_empty(), stays, "{method} {host} {password}");
        }
    }

    #[test]
    fn only_a_basic_login_waits_for_a_401_and_not_that_for_a_registrys_token() {
        let token = "/token?scope=repository:app:pull";
        for (kind, target, login, waits) in [
            ("pypi", "/simple/a/", "Basic YTpi", true),
            ("pypi", "/simple/a/", "bASIC YTpi", true),
            ("pypi", "/simple/a/", "Bearer a", false),
            ("pypi", token, "Basic YTpi", true),
            ("registry", "/v2/", "Basic YTpi", true),
            ("registry", token, "Basic YTpi", false),
        ] {
            let request = request(kind, target, &[("authorization", login)]);
            assert_eq!(may_be_for_other_origin(&request), waits, "{kind} {target} {login}");
        }
    }

    #[test]
    fn only_a_401_for_a_basic_login_asks_for_passwords() {
        for (kind, path, status, challenge, expected) in [
            ("pypi", "/a", 401, None, Demand::Password),
            ("pypi", "/a", 401, Some("Basic realm=\"a\""), Demand::Password),
            ("pypi", "/a", 401, Some("Negotiate, BASIC realm=\"a\""), Demand::Password),
            ("pypi", "/a", 401, Some("Bearer"), Demand::OtherLogin),
            ("pypi", "/a", 403, None, Demand::None),
            ("pypi", "/a", 404, None, Demand::None),
            ("pypi", "/_link/files.example/a", 401, None, Demand::None),
            ("registry", "/v2/", 401, Some("Basic realm=\"a\""), Demand::Password),
            ("registry", "/v2/", 401, Some("Bearer realm=\"https://a.example/basic\""), Demand::None),
        ] {
            let mut request = request(kind, path, &[]);
            Arc::make_mut(&mut request.rules).links.push("https://files.example".parse().unwrap());
            let response =
                HeaderMap::from_iter(challenge.map(|text| (header::WWW_AUTHENTICATE, text.parse().unwrap())));
            let demand = Demand::of(&request, status.try_into().unwrap(), &response);
            assert_eq!(demand, expected, "{kind} {path} {status} {challenge:?}");
        }
    }
}
