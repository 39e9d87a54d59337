//! Withholds logins from hosts that they cannot be meant for.
//!
//! Clients take all origins of a node for one host. So a password in `.netrc` comes with the requests for each of them.

use headers::authorization::Basic;
use headers::{Authorization, HeaderMapExt as _};
use http::{HeaderMap, Method, header};

use crate::mirror::Preset;

/// The prefixes of the access tokens of Hugging Face, npm and PyPI. Clients may send such a token as a password.
const TOKEN_PREFIXES: [&str; 3] = ["hf_", "npm_", "pypi-"];

/// The credentials of clients that an origin gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Credentials {
    /// All of them.
    #[default]
    All,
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
            Preset::Registry | Preset::Helm | Preset::GitLfs | Preset::Http => Self::All,
        }
    }

    /// Removes the other credentials from a request.
    pub fn filter(self, method: &Method, request: &mut HeaderMap) {
        if self == Self::None && method.is_safe() {
            request.remove(header::AUTHORIZATION);
            request.remove(header::COOKIE);
        } else if self != Self::All && has_password(request) {
            request.remove(header::AUTHORIZATION);
        }
    }
}

/// Whether a request has a Basic login that is no access token. It may be in Latin-1, which `typed_get` refuses.
fn has_password(request: &HeaderMap) -> bool {
    let is_token = |login: Authorization<Basic>| {
        TOKEN_PREFIXES.iter().any(|prefix| login.password().starts_with(prefix))
    };
    let scheme = request.get(header::AUTHORIZATION).and_then(|login| login.as_bytes().get(..6));
    scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic "))
        && !request.typed_get().is_some_and(is_token)
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
