//! The URLs whose cached responses a write invalidates (RFC 9111, section 4.4).

use http::{HeaderMap, Method, header};
use url::Url;

use crate::Request;
use crate::xml::Elements;

/// Maximum number of keys in a `DeleteObjects` of S3.
const MAX_DELETED: usize = 1000;
/// Maximum bytes of such a request that are searched for keys. A key has up to 1 KiB.
pub const MAX_DELETE_BYTES: usize = 2 << 20;

/// Whether a request is S3's `DeleteObjects`, which names its objects in its body.
pub fn is_bulk_delete(request: &Request) -> bool {
    request.method == Method::POST
        && request.query().split('&').any(|part| matches!(part, "delete" | "delete="))
}

/// Returns the paths and queries that a successful write has changed. `bulk_delete` is the body of such a request, or empty.
///
/// The request's path also counts without its query, because that may only name the operation, as `?uploadId=` does.
pub fn changed(request: &Request, bulk_delete: &[u8], response: &HeaderMap) -> Vec<(String, String)> {
    let linked = |name| {
        let own = Url::parse(&[&*request.node, &request.front, &request.path].concat()).ok()?;
        let url =
            own.join(response.get(name)?.to_str().ok()?).ok().filter(|url| url.origin() == own.origin())?;
        let path = url.path().strip_prefix(&request.front).filter(|path| path.starts_with('/'))?;
        Some((path.to_owned(), url.query().unwrap_or_default().to_owned()))
    };
    let bucket = request.path.trim_end_matches('/');
    let deleted = |key: String| (format!("{bucket}/{}", key.replace('%', "%25")), String::new());
    let mut urls = Vec::from([request.query(), ""].map(|query| (request.path.clone(), query.to_owned())));
    urls.extend([header::LOCATION, header::CONTENT_LOCATION].into_iter().filter_map(linked));
    urls.extend(deleted_keys(&String::from_utf8_lossy(bulk_delete)).map(deleted));
    if let Some((repository, branch)) = request.path.rsplit_once("/commit/").filter(|_| request.rules.is_hub)
    {
        urls.push((format!("{repository}/revision/{branch}"), String::new()));
    }
    urls.dedup();
    urls
}

/// Returns the texts of the elements `Key`, in any namespace.
///
/// `xml` may be malformed, or cut off at [`MAX_DELETE_BYTES`]. Each complete key that can be read still counts, because a needless
/// invalidation only costs a revalidation.
pub fn deleted_keys(xml: &str) -> impl Iterator<Item = String> {
    let keys =
        Elements::new(xml).flatten().filter(|element| element.name == "Key" && !element.text.is_empty());
    keys.map(|key| key.text).take(MAX_DELETED)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_key_is_read_in_any_spelling() {
        for (element, key) in [
            ("<Key><![CDATA[a&amp;<Key>]]></Key>", "a&amp;<Key>"),
            ("<Key>a<![CDATA[]]]]><![CDATA[>]]>b</Key>", "a]]>b"),
            ("<Key>&lt;&gt;&amp;amp;&quot;&apos;</Key>", "<>&amp;\"'"),
            ("<Key>&#233;&#x1F600;&#1;</Key>", "é😀\u{1}"),
            ("<!-- <Key>b</Key> --><Key>a<!-- b --><?b?>c</Key>", "ac"),
            ("<s3:Key xmlns:s3='s3'>a</s3:Key>", "a"),
            ("<Key xmlns='s3' b='>'\n>a</Key >", "a"),
            ("<Key> a\t &amp; </Key>", " a\t & "),
            ("<Key> </Key>", " "),
            ("<Key>a\r\nb\rc&#13;&#10;</Key>", "a\nb\nc\r\n"),
            ("<Key/><Key>a</Key><VersionId>b</VersionId>", "a"),
        ] {
            let xml = format!("\u{feff}<?xml version='1.0'?>\n<Delete><Object>{element}</Object></Delete>");
            assert_eq!(Vec::from_iter(deleted_keys(&xml)), [key], "{element}");
        }
    }

    #[test]
    fn keys_around_a_mistake_count() {
        for mistake in ["<a>&unknown;</a>", "<a>&#0;</a>", "<a>b & c</a>", "<a></b>", "</a>", "<a>"] {
            let xml = format!("<Delete><Key>first</Key>{mistake}<Key>last</Key></Delete>");
            assert_eq!(Vec::from_iter(deleted_keys(&xml)), ["first", "last"], "{mistake}");
        }
    }

    #[test]
    fn the_number_of_keys_is_limited() {
        assert_eq!(deleted_keys(&"<Key>a</Key>".repeat(MAX_DELETED + 1)).count(), MAX_DELETED);
    }

    /// Returns the `Object` of a key, which is in a CDATA section or is escaped.
    fn object((key, is_cdata): &(String, bool)) -> String {
        if *is_cdata {
            return format!("<Object><Key><![CDATA[{key}]]></Key></Object>");
        }
        format!("<Object><Key>{}</Key></Object>", key.replace('&', "&amp;").replace('<', "&#60;"))
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn deleted_keys_read_back(keys in prop::collection::vec(("([a/%&é ]|<Key>){1,8}", any::<bool>()), 0..4)) {
            let xml = format!("<Delete>{}</Delete>", keys.iter().map(object).collect::<String>());
            let keys = Vec::from_iter(keys.into_iter().map(|(key, _)| key));
            // The body may be cut off at any byte.
            for length in 0..=xml.len() {
                let start = String::from_utf8_lossy(&xml.as_bytes()[..length]);
                let complete = start.matches("</Key>").count();
                prop_assert_eq!(&Vec::from_iter(deleted_keys(&start)), &keys[..complete]);
            }
        }
    }
}
