//! Points the links of an origin at the node: those in header fields, and those in pages such as the index of a package.

use aho_corasick::{AhoCorasick, AhoCorasickKind, Input, Match, MatchKind, packed};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};

use crate::rules::LINKED;
use crate::{Place, Rules};

/// Texts that stand before a link without a host, in HTML and in JSON.
const BEFORE_PATHS: [&str; 4] = ["href=\"", "href='", "\"url\":\"", "\"url\": \""];

/// An origin as one client sees it.
pub struct Links<'a> {
    /// The origin.
    pub origin: &'a Place,
    /// Its rules.
    pub rules: &'a Rules,
    /// The node as the client calls it: `http://HOST`.
    pub node: &'a str,
    /// The path in front of the origin's paths at the node, such as `/NAME`.
    pub front: &'a str,
}

impl<'a> Links<'a> {
    /// Returns the server that has a path of the origin, and the path there.
    pub fn resolve<'p>(&self, path: &'p str) -> (&'a Place, &'p str) {
        self.rules.linked(path).unwrap_or((self.origin, path))
    }

    /// Returns the path in front of a server's paths at the node.
    fn front_of(&self, place: &Place) -> String {
        match place == self.origin {
            true => self.front.to_owned(),
            false => format!("{}{LINKED}{}{}", self.front, place.host(), place.path()),
        }
    }

    fn places(&self) -> impl Iterator<Item = &'a Place> {
        [self.origin].into_iter().chain(&self.rules.links)
    }

    /// Returns where a link in a reply of `server` leads at the node. `None`: the link stays.
    fn here(&self, server: &Place, link: &str) -> Option<String> {
        if link.starts_with('/') && !link.starts_with("//") {
            // A path outside the origin would lead to another origin of the node.
            return server.here(link, &self.front_of(server)).or_else(|| Some(server.root() + link));
        }
        let path = self.places().find_map(|place| place.here(link, &self.front_of(place)))?;
        Some(format!("{}{path}", self.node))
    }

    /// Changes `Location`, `Link` and the realm of a token server in a reply of `server`.
    pub fn rewrite_fields(&self, server: &Place, headers: &mut HeaderMap) {
        let here = |link: &str| server.hide_token(self.here(server, link).as_deref().unwrap_or(link));
        change(headers, header::LOCATION, here);
        change(headers, header::LINK, |links| between(links, "<", '>', here));
        let realm = |realm: &str| if realm.contains("://") { here(realm) } else { realm.to_owned() };
        change(headers, header::WWW_AUTHENTICATE, |challenge| between(challenge, "realm=\"", '"', realm));
    }

    /// Returns the rewriter for a page of `server`.
    pub fn rewriter(&self, server: &Place) -> Option<Rewriter> {
        let mut pairs = Vec::new();
        for place in self.places() {
            let (from, to) = (place.root() + place.path(), format!("{}{}", self.node, self.front_of(place)));
            for end in ["/", "\""] {
                let pair = [format!("{from}{end}"), format!("{to}{end}")];
                // JSON may escape slashes.
                pairs.extend([pair.clone().map(|text| text.replace('/', "\\/")), pair]);
            }
        }
        for before in BEFORE_PATHS {
            pairs
                .push([format!("{before}{}/", server.path()), format!("{before}{}/", self.front_of(server))]);
            if !server.path().is_empty() {
                pairs.push([format!("{before}/"), format!("{before}{}/", server.root())]);
            }
            // Two slashes begin another host.
            pairs.push([format!("{before}//"), format!("{before}//")]);
        }
        Rewriter::new(pairs, &self.rules.drop_keys)
    }
}

/// The address at which a client has reached an origin.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Base {
    /// `http://HOST`
    #[prost(string, tag = "1")]
    pub(crate) node: String,
    /// The path in front of the origin's paths, such as `/NAME`.
    #[prost(string, tag = "2")]
    pub(crate) front: String,
}

impl Base {
    /// Points `Location` and `Link` at a `new` address, where they lead to this one.
    pub(crate) fn move_links(&self, new: &Self, headers: &mut HeaderMap) {
        let moved = |link: &str| {
            let (node, path) = link.strip_prefix(&self.node).map_or(("", link), |path| (&new.node, path));
            let rest = path
                .strip_prefix(&self.front)
                .filter(|rest| rest.starts_with('/') && !rest.starts_with("//"));
            rest.map_or_else(|| link.to_owned(), |rest| [node, &new.front, rest].concat())
        };
        change(headers, header::LOCATION, moved);
        change(headers, header::LINK, |links| between(links, "<", '>', moved));
    }
}

/// Replaces texts in a page that comes in pieces.
pub struct Rewriter {
    finder: Finder,
    /// The length of the longest text that is replaced.
    max_text_len: usize,
    max_growth: usize,
    replacements: Vec<String>,
    /// The end of the last piece. A text may begin there.
    held: Vec<u8>,
}

impl Rewriter {
    /// Returns a rewriter that replaces the first text of each pair with the second, and hides the `keys` of JSON.
    pub fn new(mut pairs: Vec<[String; 2]>, keys: &[String]) -> Option<Self> {
        pairs.extend(keys.iter().map(|key| [format!("\"{key}\":"), format!("\"_{key}\":")]));
        let texts: Vec<&str> = pairs.iter().map(|[from, _]| from.as_str()).collect();
        let finder = Finder::new(&texts)?;
        let max_text_len = texts.iter().map(|text| text.len()).max().unwrap_or(0);
        let max_growth = pairs.iter().map(|[from, to]| to.len().div_ceil(from.len())).fold(1, usize::max);
        let replacements = pairs.into_iter().map(|[_, to]| to).collect();
        Some(Self { finder, max_text_len, max_growth, replacements, held: Vec::new() })
    }

    /// Returns how many times longer a page can become.
    pub(crate) fn max_growth(&self) -> usize {
        self.max_growth
    }

    /// Takes the next piece, or `None` at the end of the page. Returns the bytes that are ready.
    pub fn rewrite(&mut self, piece: Option<&[u8]>) -> Vec<u8> {
        self.held.extend_from_slice(piece.unwrap_or_default());
        let undecided = if piece.is_some() { self.max_text_len } else { 0 };
        let decided = self.held.len().saturating_sub(undecided);
        let mut ready = Vec::with_capacity(decided);
        let mut at = 0;
        while let Some(found) = self.finder.find(&self.held, at)
            && found.start() < decided
        {
            ready.extend_from_slice(&self.held[at..found.start()]);
            ready.extend_from_slice(self.replacements[found.pattern()].as_bytes());
            at = found.end();
        }
        let end = decided.max(at);
        ready.extend_from_slice(&self.held[at..end]);
        self.held.drain(..end);
        ready
    }
}

/// Finds the leftmost of several texts, and the longest of those that begin there.
enum Finder {
    /// Skips ahead by the first four bytes of the texts. The automaton stops at each `"`, which in JSON is every few bytes.
    Simd(packed::Searcher),
    /// The fallback without texts, with too many of them, or on a CPU without SIMD.
    Automaton(AhoCorasick),
}

impl Finder {
    fn new(texts: &[&str]) -> Option<Self> {
        let mut simd = packed::Config::new().match_kind(packed::MatchKind::LeftmostLongest).builder();
        if let Some(searcher) = simd.extend(texts).build() {
            return Some(Self::Simd(searcher));
        }
        let mut automaton = AhoCorasick::builder();
        automaton.match_kind(MatchKind::LeftmostLongest).kind(Some(AhoCorasickKind::ContiguousNFA));
        automaton.build(texts).ok().map(Self::Automaton)
    }

    /// Returns the first match in `page` that begins at `start` or later.
    fn find(&self, page: &[u8], start: usize) -> Option<Match> {
        match self {
            Self::Simd(searcher) => searcher.find_in(page, (start..page.len()).into()),
            Self::Automaton(automaton) => automaton.find(Input::new(page).range(start..)),
        }
    }
}

/// Changes each value of a field.
fn change(headers: &mut HeaderMap, name: HeaderName, new: impl Fn(&str) -> String) {
    let header::Entry::Occupied(mut field) = headers.entry(name) else { return };
    for value in field.iter_mut() {
        if let Some(new) = value.to_str().ok().and_then(|old| HeaderValue::try_from(new(old)).ok()) {
            *value = new;
        }
    }
}

/// Changes each part of a text that stands between `open` and `close`.
fn between(text: &str, open: &str, close: char, new: impl Fn(&str) -> String) -> String {
    let part = |(index, part): (usize, &str)| match part.split_once(close) {
        Some((inner, rest)) if index > 0 => format!("{}{close}{rest}", new(inner)),
        _ => part.to_owned(),
    };
    text.split(open).enumerate().map(part).collect::<Vec<_>>().join(open)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fields::tests::headers;

    fn with_links<T>(test: impl FnOnce(&Links<'_>) -> T) -> T {
        let links = vec!["https://files.example/p".parse().unwrap()];
        let rules = Rules { links, drop_keys: vec!["xetHash".to_owned()], ..Rules::default() };
        let origin = "https://index.example/a/".parse().unwrap();
        test(&Links { origin: &origin, rules: &rules, node: "http://node", front: "/py" })
    }

    const PAGES: [(&str, &str); 9] = [
        ("https://index.example/a/b ", "http://node/py/b "),
        (r#""https://index.example/a""#, r#""http://node/py""#),
        (r"https:\/\/index.example\/a\/b ", r"http:\/\/node\/py\/b "),
        ("https://index.example/ab ", "https://index.example/ab "),
        ("https://files.example/p/b ", "http://node/py/_link/files.example/p/b "),
        (r#"href="/a/b""#, r#"href="/py/b""#),
        (r#"href="/b""#, r#"href="https://index.example/b""#),
        (r#"href="//other/a/b""#, r#"href="//other/a/b""#),
        (r#"{"xetHash":1}"#, r#"{"_xetHash":1}"#),
    ];

    #[test]
    fn only_listed_servers_are_reached_by_links() {
        with_links(|links| {
            assert_eq!(links.resolve("/_link/files.example/p/b"), (&links.rules.links[0], "/b"));
            for path in ["/_link/other.example/p/b", "/_link/files.example/private", "/b"] {
                assert_eq!(links.resolve(path), (links.origin, path));
            }
        });
    }

    #[test]
    fn links_in_fields_lead_to_the_node() {
        for (name, from, to) in [
            ("location", "/a/b?c", "/py/b?c"),
            ("location", "/login", "https://index.example/login"),
            (
                "link",
                "</a/1>; rel=next, <https://index.example/a/2>",
                "</py/1>; rel=next, <http://node/py/2>",
            ),
            (
                "www-authenticate",
                "Bearer realm=\"https://index.example/a/t\"",
                "Bearer realm=\"http://node/py/t\"",
            ),
            (
                "www-authenticate",
                "Bearer realm=\"https://t.example/\"",
                "Bearer realm=\"https://t.example/\"",
            ),
            ("www-authenticate", "Basic realm=\"/a/b\"", "Basic realm=\"/a/b\""),
        ] {
            let mut fields = headers(&[(name, from)]);
            with_links(|links| links.rewrite_fields(links.origin, &mut fields));
            assert_eq!(fields[name], to);
        }
    }

    #[test]
    fn any_number_of_texts_is_replaced() {
        for count in [0, 1, 40, 200] {
            let keys: Vec<String> = (0..count).map(|number| format!("key{number}")).collect();
            let page = keys.iter().map(|key| format!(r#""{key}":1,"#)).collect::<Vec<_>>().concat() + "end";
            let mut rewriter = Rewriter::new(Vec::new(), &keys).unwrap();
            let pieces = page.as_bytes().chunks(100).map(Some).chain([None]);
            let found: Vec<u8> = pieces.flat_map(|piece| rewriter.rewrite(piece)).collect();
            assert_eq!(String::from_utf8(found).unwrap(), page.replace("key", "_key"), "{count} texts");
        }
    }

    proptest! {
        #[test]
        fn pages_are_rewritten_however_they_are_cut(
            parts in prop::collection::vec(prop::sample::select(&PAGES[..]), 0..12),
            size in 1..80usize,
        ) {
            let (page, expected): (String, String) = parts.into_iter().unzip();
            let mut rewriter = with_links(|links| links.rewriter(links.origin)).unwrap();
            let pieces = page.as_bytes().chunks(size).map(Some).chain([None]);
            let found: Vec<u8> = pieces.flat_map(|piece| rewriter.rewrite(piece)).collect();
            prop_assert_eq!(String::from_utf8(found).unwrap(), expected);
        }
    }
}
