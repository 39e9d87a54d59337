//! URLs whose login or query may be a secret.

use std::fmt;
use std::str::FromStr;

use reqwest::Url;

/// An HTTP URL that is printed without its login and its query.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretUrl(Url);

/// The reason why a text is no [`SecretUrl`]. No message repeats a part of the text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum BadUrl {
    #[error("the URL does not begin with `http:` or `https:`")]
    Scheme,
    #[error(
        "the URL has `@` after its host; write `@`, `/`, `?` and `#` in a password or a path as %40, %2F, %3F and %23"
    )]
    Ambiguous,
    #[error("the URL's host is a mistyped IPv4 address; write four numbers without leading zeros")]
    Address,
    #[error("the URL is not valid: {0}")]
    Syntax(String),
}

impl SecretUrl {
    /// Returns the whole URL, for a request to its host.
    pub fn expose(&self) -> &Url {
        &self.0
    }

    /// Returns the URL with a slash at the end of its path.
    #[must_use]
    pub fn into_folder(mut self) -> Self {
        if !self.0.path().ends_with('/') {
            self.0.set_path(&format!("{}/", self.0.path()));
        }
        self
    }
}

impl FromStr for SecretUrl {
    type Err = BadUrl;

    fn from_str(text: &str) -> Result<Self, BadUrl> {
        let is_http =
            |scheme: &str| ["http", "https"].iter().any(|known| scheme.trim().eq_ignore_ascii_case(known));
        let (_, rest) = text.split_once(':').filter(|(scheme, _)| is_http(scheme)).ok_or(BadUrl::Scheme)?;
        if may_cut_login(rest.trim_start_matches(['/', '\\'])) {
            return Err(BadUrl::Ambiguous);
        }
        let url = Url::parse(text).map_err(|error| BadUrl::Syntax(error.to_string()))?;
        if url.host_str().is_some_and(|host| naming::host::is_guessed(host, text)) {
            return Err(BadUrl::Address);
        }
        Ok(Self(url))
    }
}

/// Returns whether a parser may take a part of the login for the host. `rest` is a URL without its scheme.
///
/// Paths such as `registry:4873/@scope` and `cdn.example/package@1` are not taken for logins.
fn may_cut_login(rest: &str) -> bool {
    let (authority, tail) = rest.split_at(rest.find(['/', '\\', '?', '#']).unwrap_or(rest.len()));
    let is_plain_domain = authority.contains('.') && !authority.contains([':', '@']);
    let mut pieces = tail.split('@');
    let mut before = pieces.next().unwrap_or_default();
    let is_in_query = before.contains('?');
    pieces.any(|after| {
        let before = std::mem::replace(&mut before, after);
        let next = after.split('/').next().unwrap_or_default();
        let is_scope = before.ends_with('/') && !next.contains(['.', ':']);
        let is_domain = next
            .rsplit_once('.')
            .is_some_and(|(_, last)| last.len() > 1 && last.starts_with(char::is_alphabetic));
        let is_ordinary = is_scope || is_plain_domain && (is_in_query || !is_domain);
        before.contains('#') || !is_ordinary
    })
}

impl fmt::Display for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.0.origin().ascii_serialization(), self.0.path())
    }
}

impl fmt::Debug for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Hides the logins and queries in a text that may quote URLs.
///
/// The password in an invalid URL can have any character, so everything from the first `://` to the last `@` is hidden.
pub fn redact(text: &str) -> String {
    // A parser also accepts an HTTP URL without its slashes.
    let end_of = |mark: &str| text.find(mark).map(|at| at + mark.len());
    let Some(at) = ["://", "\"http:", "\"https:"].into_iter().find_map(end_of) else {
        return text.to_owned();
    };
    let (start, rest) = text.split_at(at);
    let rest = match rest.rsplit_once('@') {
        Some((login, _)) if login.contains('?') => return format!("{start}***"),
        Some((_, rest)) => format!("***@{rest}"),
        None => rest.to_owned(),
    };
    let hide_query = |word: &str| match word.trim_end_matches(['"', '\'', '`', ',', ']']).split_once('?') {
        Some((place, query)) if !query.is_empty() => {
            format!("{place}?***{}", &word[place.len() + 1 + query.len()..])
        }
        _ => word.to_owned(),
    };
    // In a value of the configuration, a space does not end the query.
    if text.starts_with('"') && text.ends_with('"') {
        return format!("{start}{}", hide_query(&rest));
    }
    format!("{start}{}", Vec::from_iter(rest.split(' ').map(hide_query)).join(" "))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a password of any characters. It has the word `secret`, and often the delimiters of URLs.
    pub(crate) fn password(seed: u64) -> String {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut pieces = vec!["secret".to_owned()];
        for _ in 0..random.usize(..8) {
            pieces.push(match random.u8(..4) {
                0 => random.char(..).to_string(),
                1 => random.char('\0'..='~').to_string(),
                _ => random
                    .choice(["/", "?", "#", "@", ":", "\\", " ", "`", "%41", "12", "://", "."])
                    .unwrap()
                    .to_owned(),
            });
        }
        random.shuffle(&mut pieces);
        pieces.concat()
    }

    #[test]
    fn no_password_is_printed_or_changes_the_host() {
        for seed in 0..20_000 {
            let path = ["a", "@scope/", ""][seed as usize % 3];
            let text = format!("https://robot:{}@corp.example/{path}?sig=secret", password(seed));
            let printed = match text.parse::<SecretUrl>() {
                Ok(url) => {
                    assert_eq!(url.expose().host_str(), Some("corp.example"), "seed {seed}: {text:?}");
                    format!("{url} {url:?}")
                }
                Err(error) => format!("{error} {error:?}"),
            };
            let quoted = redact(&format!("`{text}` is wrong"));
            assert!(!(printed + &quoted).contains("secret"), "seed {seed}: {text:?}");
        }
    }

    #[test]
    fn ordinary_paths_may_have_an_at_sign() {
        for text in
            ["http://npm:4873/@scope/", "https://cdn.example/a@1.2/", "https://a.example/?id=b@c.example"]
        {
            assert_eq!(text.parse::<SecretUrl>().unwrap().expose().as_str(), text);
        }
        for text in ["https://to/ken@corp.example/", "https://ya29.to/ken@corp.example/"] {
            assert_eq!(text.parse::<SecretUrl>(), Err(BadUrl::Ambiguous));
        }
    }

    #[test]
    fn values_that_a_parser_tolerates_are_redacted() {
        assert_eq!(redact(r#""https:/robot:secret@host/""#), r#""https:***@host/""#);
        assert_eq!(redact(r#""https://host/?auth=Bearer secret""#), r#""https://host/?***""#);
    }
}
