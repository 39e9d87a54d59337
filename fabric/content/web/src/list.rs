//! Reads which versions of its files a bucket has, from a list that passes the node (`ListObjects`, both versions).

use std::borrow::Cow;
use std::io::Read as _;

use flate2::read::MultiGzDecoder;
use http::{HeaderMap, Method, header};
use naming::Digest;

use crate::collection::read_page;
use crate::{Request, name, vendor};

/// Maximum length of a list, also after its decompression. A page has 1,000 keys of up to 1 KiB.
pub const MAX_BYTES: usize = 2 << 20;
/// The parameters by which a list is recognized.
const PARAMETERS: [&str; 6] = ["list-type", "prefix", "delimiter", "marker", "max-keys", "encoding-type"];

/// A file in a list.
#[derive(Debug, PartialEq, Eq)]
pub struct ListedFile {
    /// The path, spelled [as in cache keys](name::plain).
    pub path: String,
    /// The `ETag`. It is empty if the list has none.
    pub tag: String,
}

/// Whether a request asks for a list that can matter for later hits.
pub fn is_list(request: &Request) -> bool {
    let is_of_list = |parameter: &str| PARAMETERS.contains(&parameter.split('=').next().unwrap_or_default());
    request.rules.reads_lists()
        && request.method == Method::GET
        && (request.path.ends_with('/') || request.query().split('&').any(is_of_list))
}

/// Returns the files of a list that `permission_folders` or `immutable_paths` cover. Returns `None` if the body is no such list.
pub fn files(request: &Request, response: &HeaderMap, body: &[u8]) -> Option<Vec<ListedFile>> {
    let bucket = std::str::from_utf8(name::path_of(request.key.as_name())).ok()?.trim_suffix('/');
    let mut files = Vec::new();
    for (object, tag) in read_page(&decode(response, body)?)?.objects {
        let path = name::plain(&format!("{bucket}/{}", object.name.replace('%', "%25"))).into_owned();
        if request.rules.may_spare_revalidations(&path) {
            files.push(ListedFile { path, tag });
        }
    }
    Some(files)
}

fn decode<'b>(response: &HeaderMap, body: &'b [u8]) -> Option<Cow<'b, [u8]>> {
    if response.get(header::CONTENT_ENCODING).is_none_or(|encoding| encoding != "gzip") {
        return Some(Cow::Borrowed(body));
    }
    let mut xml = Vec::new();
    MultiGzDecoder::new(body).take(MAX_BYTES as u64).read_to_end(&mut xml).ok()?;
    Some(Cow::Owned(xml))
}

/// Returns a digest of a request's key id and session token. Jobs list on one connection and read on others, so that does not count.
pub(crate) fn account(request: &Request) -> Digest {
    let value = |name| request.headers.get(name).map_or(&[][..], |value| value.as_bytes());
    let login = value(header::AUTHORIZATION.as_str());
    let key_id = std::str::from_utf8(login).ok().and_then(vendor::account).map_or(login, str::as_bytes);
    Digest::of(&[key_id, value("x-amz-security-token")].join(&b'\n'))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::sync::Arc;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;
    use crate::fields::tests::headers;

    fn request(target: &str) -> Request {
        let mut request = crate::request::tests::request("s3", target, &[]);
        Arc::make_mut(&mut request.rules).permission_folders = vec!["/lake/sets/*/".into()];
        request
    }

    fn page(key: &str, rest: &str) -> String {
        let entry = format!("<Contents><Key>{key}</Key><ETag>&#34;a&quot;</ETag><Size>1</Size></Contents>");
        format!("<ListBucketResult>{entry}{rest}</ListBucketResult>")
    }

    #[test]
    fn lists_of_both_versions_are_recognized() {
        for (target, expected) in [
            ("/lake?list-type=2&prefix=sets", true),
            ("/lake?encoding-type=url", true),
            ("/lake/", true),
            ("/lake/sets/a/1", false),
            ("/lake/sets/a/1?x-id=GetObject", false),
        ] {
            assert_eq!(is_list(&request(target)), expected, "{target}");
        }
        assert!(!is_list(&crate::request::tests::request("s3", "/lake/", &[])));
    }

    #[test]
    fn a_listed_key_has_the_path_of_the_requests_for_it() {
        let encoded = "<EncodingType>url</EncodingType>";
        for (key, rest, path) in [
            ("sets/a/day%3D1/x+y", encoded, Some("/lake/sets/a/day=1/x%20y")),
            ("sets/a/x%2By%25", encoded, Some("/lake/sets/a/x%2By%25")),
            ("sets/a/x+%41&amp;ö", "", Some("/lake/sets/a/x%2B%2541%26%C3%B6")),
            ("logs/a/1", "", None),
        ] {
            let expected =
                path.map(|path| ListedFile { path: name::plain(path).into(), tag: "\"a\"".into() });
            for list in ["/lake?prefix=", "/lake/?prefix="] {
                let files = files(&request(list), &HeaderMap::new(), page(key, rest).as_bytes());
                assert_eq!(files.unwrap().first(), expected.as_ref(), "{key}");
            }
        }
    }

    #[test]
    fn only_a_whole_list_is_read() {
        let read =
            |fields, body: &[u8]| files(&request("/lake/"), &headers(fields), body).map(|files| files.len());
        let gzip = |text: &str| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(text.as_bytes()).unwrap();
            encoder.finish().unwrap()
        };
        let whole = page("sets/a/1", "");
        let compressed = &[("content-encoding", "gzip")][..];
        assert_eq!(read(compressed, &gzip(&whole)), Some(1));
        assert_eq!(read(compressed, &gzip(&page("sets/a/1", &" ".repeat(MAX_BYTES)))), None);
        assert_eq!(read(&[], &whole.as_bytes()[..whole.len() - 1]), None);
        assert_eq!(read(&[], b"<ListVersionsResult></ListVersionsResult>"), None);
    }
}
