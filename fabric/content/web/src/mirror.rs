//! The value of `smartswitch run --mirror`: `[PRESET=]URL`, and the origin that it stands for.
//!
//! Any part of a URL but its host may be a secret. So no error and no setting repeats another part, except for the name of a
//! channel or an index at a well-known host.

mod preset;
mod settings;

use url::{Host, Position, Url};

pub use preset::Preset;
pub use settings::{Addresses, Setting};

pub(crate) use self::preset::{NVIDIA, PYTORCH};
use crate::Place;

/// The most mirrors of one node. Each may take a port, and takes memory for its tables.
pub const MAX_MIRRORS: usize = 32;
/// The longest name without the number that tells equal names apart. An origin's name has at most 64 characters.
const MAX_NAME: usize = 60;
/// `files` names the shared address in the `ready:` line, and `v2` begins the paths of registries.
const RESERVED_NAMES: [&str; 2] = ["files", "v2"];

/// A server that a node caches.
#[derive(Clone, PartialEq, Eq)]
pub struct Mirror {
    /// The name of the origin: the server's host, with a number if an earlier mirror has that name.
    pub name: String,
    /// The kind of server.
    pub preset: Preset,
    url: Url,
    /// The path of a Python index below the origin, such as `simple/`.
    index: String,
    /// Whether the command line names the preset.
    has_named_preset: bool,
}

/// Why a text names no mirror.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum BadMirror {
    #[error("the word before `=` is not a preset; the presets are {}", Preset::ALL.map(Preset::word).join(", "))]
    Preset,
    #[error("the URL is not valid: {0}; give one such as https://pypi.org")]
    Syntax(#[from] url::ParseError),
    #[error("the URL must begin with https:// or http://; for a folder, use --serve")]
    Scheme,
    #[error("the URL has a space or another character that must be percent-encoded")]
    Character,
    #[error(
        "the URL has `#`, or `@` after its host; write `@`, `/`, `?` and `#` in a password or a path as %40, %2F, %3F and %23"
    )]
    Ambiguous,
    #[error("the preset `{}` mirrors a whole server; leave out the path", .0.word())]
    Path(Preset),
    #[error("clients of S3 sign their own requests; leave out the credentials")]
    Credentials,
    #[error("the same URL is given twice")]
    Twice,
    #[error("a node takes at most {MAX_MIRRORS} mirrors; write a configuration for more")]
    TooMany,
}

/// Parses all values of `--mirror`, and gives each mirror a name of its own.
///
/// # Errors
/// The index of the first wrong value, and the cause.
pub fn parse_all<T: AsRef<str>>(texts: &[T]) -> Result<Vec<Mirror>, (usize, BadMirror)> {
    let mut mirrors: Vec<Mirror> = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        let mut mirror = Mirror::parse(text.as_ref()).map_err(|error| (index, error))?;
        if index == MAX_MIRRORS {
            return Err((index, BadMirror::TooMany));
        }
        if mirrors.iter().any(|earlier| earlier.url == mirror.url) {
            return Err((index, BadMirror::Twice));
        }
        let (host, mut number) = (mirror.name.clone(), 1);
        while RESERVED_NAMES.contains(&&*mirror.name) || mirrors.iter().any(|other| other.name == mirror.name)
        {
            number += 1;
            mirror.name = format!("{host}-{number}");
        }
        mirrors.push(mirror);
    }
    Ok(mirrors)
}

/// Returns the mirrors that have a port of their own, in the order of these ports.
///
/// The clients of a registry accept no path in front. pip, uv and git reuse a password for all URLs with the same host and port, so their
/// mirrors must not share a port with another one.
pub fn with_own_port(mirrors: &[Mirror]) -> Vec<&Mirror> {
    let (mut own, others): (Vec<_>, Vec<_>) =
        mirrors.iter().partition(|mirror| mirror.preset == Preset::Registry);
    if others.len() > 1 {
        own.extend(others.into_iter().filter(|mirror| !mirror.may_share_port()));
    }
    own
}

impl Mirror {
    fn parse(text: &str) -> Result<Self, BadMirror> {
        let is_word = |word: &str| word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let (named, text) = match text.split_once('=').filter(|(word, _)| is_word(word)) {
            Some((word, url)) => (Some(Preset::named(word).ok_or(BadMirror::Preset)?), url),
            None => (None, text),
        };
        let mut url = parse_url(text)?;
        let host = url.host_str().unwrap_or_default().to_owned();
        let preset = named.unwrap_or_else(|| Preset::of_host(&host));
        url.set_host(Some(preset.server(&host)))?;
        let path = url.path().trim_end_matches('/').to_owned();
        let (base, index) = preset.split_path(&host, &path).ok_or(BadMirror::Path(preset))?;
        url.set_path(&format!("{base}/"));
        let place: Place = url.as_str().parse().map_err(|_| BadMirror::Character)?;
        if preset == Preset::S3 && place.has_credentials() {
            return Err(BadMirror::Credentials);
        }
        let name = preset.name(url.host_str().unwrap_or_default()).trim_matches(['[', ']']);
        let name = name.replace(':', "_").chars().take(MAX_NAME).collect();
        Ok(Self { name, preset, url, index, has_named_preset: named.is_some() })
    }

    fn may_share_port(&self) -> bool {
        match (self.preset, self.host()) {
            // These hosts get no passwords. Earlier releases gave them a port only with `pypi=`, and a new one would move the ports
            // of the mirrors after them.
            (Preset::Pypi, PYTORCH | NVIDIA) => !self.has_named_preset,
            (Preset::Pypi | Preset::GitLfs, _) => false,
            _ => true,
        }
    }

    /// Returns the `url` of the origin. It may have credentials.
    pub fn secret_url(&self) -> &str {
        self.url.as_str()
    }

    /// Returns the scheme, the host and the port, which may be shown.
    pub fn server(&self) -> String {
        format!("{}://{}", self.url.scheme(), self.authority())
    }

    fn host(&self) -> &str {
        self.url.host_str().unwrap_or_default()
    }

    fn authority(&self) -> &str {
        &self.url[Position::BeforeHost..Position::AfterPort]
    }
}

/// Parses a URL, and refuses those whose password could pass for a host or a path. Without a scheme it is `https`.
fn parse_url(text: &str) -> Result<Url, BadMirror> {
    // The parser would drop some of these, and take a backslash for a slash.
    if text
        .contains(|character: char| character.is_whitespace() || character.is_control() || character == '\\')
    {
        return Err(BadMirror::Character);
    }
    let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
    let is_http = |word: &str| word.eq_ignore_ascii_case("http") || word.eq_ignore_ascii_case("https");
    let has_mistyped_scheme = rest.split_once([':', '/']).is_some_and(|(word, _)| is_http(word));
    if !is_http(scheme) || has_mistyped_scheme || rest.starts_with(['/', '.', '~']) {
        return Err(BadMirror::Scheme);
    }
    if rest.contains('#') || rest.split_once(['/', '?']).is_some_and(|(_, path)| path.contains('@')) {
        return Err(BadMirror::Ambiguous);
    }
    let url = Url::parse(&format!("{scheme}://{rest}"))?;
    match url.host() {
        Some(Host::Domain(name)) if !is_plain(name) || name.starts_with(['-', '.']) => {
            Err(url::ParseError::InvalidDomainCharacter.into())
        }
        Some(host) if naming::host::is_guessed(&host.to_string(), rest) => {
            Err(url::ParseError::InvalidIpv4Address.into())
        }
        _ => Ok(url),
    }
}

/// Whether a host or a segment of a path may stand in a command for a shell. URLs also allow `$` and `;` there.
fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

#[cfg(test)]
mod tests;
