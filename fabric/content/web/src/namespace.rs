//! The registry that containerd names in `?ns=`, and the patterns that allow it. A client chooses that name, so it is read strictly.

use std::str::FromStr;

use http::Uri;
use percent_encoding::percent_decode_str;

use crate::rules::matches;

/// Maximum length of a host name with its port.
const MAX_HOST: usize = 259;

/// Returns the registry that a request to a mirror is for, and its query without `ns`.
pub fn of(uri: &Uri) -> Option<(String, Option<String>)> {
    let query = uri.query().filter(|_| uri.path().starts_with("/v2/"))?;
    let (namespace, rest): (Vec<&str>, Vec<&str>) =
        query.split('&').partition(|part| part.starts_with("ns="));
    let host = percent_decode_str(namespace.first()?.strip_prefix("ns=")?).decode_utf8_lossy();
    Some((host.trim_end_matches(":443").to_ascii_lowercase(), (!rest.is_empty()).then(|| rest.join("&"))))
}

/// Returns the host that serves the registry with a name.
pub fn server(registry: &str) -> &str {
    if registry == "docker.io" { "registry-1.docker.io" } else { registry }
}

/// Whether a text is `HOST[:PORT]` in lower case, and nothing else.
pub fn is_host(text: &str) -> bool {
    let (name, port) = text.split_once(':').unwrap_or((text, "443"));
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    text.len() <= MAX_HOST
        && name.split('.').all(is_label)
        && !port.starts_with('+')
        && port.parse::<u16>().is_ok()
}

/// A host, or a pattern such as `*.pkg.dev`. A pattern ends with a fixed domain, so it allows no IP address and no other port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPattern(String);

impl FromStr for HostPattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let pattern = text.trim_end_matches(":443").to_ascii_lowercase();
        let has_domain =
            |end: &str| end.rsplit_once('.').is_some_and(|(_, top)| top.starts_with(char::is_alphabetic));
        if !is_host(&pattern.replace('*', "a")) {
            Err("it must be a host without a scheme or a path")
        } else if pattern.rsplit_once('*').is_some_and(|(_, end)| !has_domain(end)) {
            Err("a domain must follow the last `*`, because clients choose the host")
        } else if pattern.rsplit_once('*').is_some_and(|(_, end)| !end.starts_with(['.', '-'])) {
            Err("a dot or a hyphen must follow the last `*`, or else it allows other domains too")
        } else {
            Ok(Self(pattern))
        }
    }
}

impl HostPattern {
    /// Whether the node may contact a host that a client has named.
    pub fn allows(&self, host: &str) -> bool {
        matches(&self.0, host) && is_host(host)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_pattern_needs_a_domain() {
        for text in ["ghcr.io", "*.Images.test:5000", "*-docker.pkg.dev", "10.0.0.1:5000"] {
            assert!(text.parse::<HostPattern>().unwrap().allows(&text.replace('*', "a.b").to_lowercase()));
        }
        for text in
            ["", "*", "10.*", "*.0.0.1", "a.test:*", "*test", "*example.test", "https://a.test", "a.test/b"]
        {
            assert!(text.parse::<HostPattern>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn an_allowed_name_leads_to_a_host_of_the_pattern(start in "[ab.:/@#?%\\\\1]{0,4}", end in "(:1|\\.|/|@a)?") {
            let host = format!("{start}.images.test{end}");
            if "*.images.test".parse::<HostPattern>().unwrap().allows(&host) {
                let url = url::Url::parse(&format!("https://{host}/")).unwrap();
                prop_assert_eq!((url.host_str(), url.port()), (Some(&*host), None));
                prop_assert!(end.is_empty());
            }
        }
    }
}
