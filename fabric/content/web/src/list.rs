//! Reads which versions of its files a bucket has, from a list that passes the node (`ListObjects`, both versions).

use std::borrow::Cow;
use std::io::Read as _;

use flate2::read::MultiGzDecoder;
use http::{HeaderMap, Method, header};
use naming::Digest;
use percent_encoding::percent_decode;
use url::form_urlencoded;

use crate::collection::read_page;
use crate::{Request, name, vendor};

/// Maximum length of a page, also after its decompression. S3's pages have 1,000 keys of up to 1 KiB.
pub const MAX_BYTES: usize = 2 << 20;
/// Maximum number of files in a page.
const MAX_FILES: usize = 10_000;
/// Maximum length of the path of a bucket.
const MAX_BUCKET_BYTES: usize = 256;

/// A page of a list. Its paths begin with the bucket, and are not percent-encoded, so that they sort as the store's keys do.
#[derive(Debug, Default)]
pub struct List {
    /// The path of the bucket, with a slash at its end.
    bucket: Vec<u8>,
    prefix: Vec<u8>,
    delimiter: String,
    /// The page has only greater paths.
    after: Vec<u8>,
    /// Whether the page continues an earlier one, at a path that its token does not show.
    is_continued: bool,
    /// The last path, if a further page follows.
    last: Option<Vec<u8>>,
    /// The paths that `permission_folders` or `immutable_paths` cover, each with its `ETag`.
    pub(crate) files: Vec<(Vec<u8>, String)>,
}

impl List {
    /// Returns the page that a request asks for, still without files. Returns `None` for other requests, and if lists do not matter.
    pub fn requested_by(request: &Request) -> Option<Self> {
        if !request.rules.reads_lists() || request.method != Method::GET {
            return None;
        }
        let mut list = None::<Self>;
        for (name, value) in form_urlencoded::parse(request.query().as_bytes()) {
            match &*name {
                "prefix" => list.get_or_insert_default().prefix = value.as_bytes().to_vec(),
                "delimiter" => list.get_or_insert_default().delimiter = value.into_owned(),
                "marker" | "start-after" => list.get_or_insert_default().after = value.as_bytes().to_vec(),
                "continuation-token" => list.get_or_insert_default().is_continued = !value.is_empty(),
                "list-type" | "max-keys" | "encoding-type" => _ = list.get_or_insert_default(),
                // These are lists of other things, and Azure's lists.
                "versions" | "uploads" | "uploadId" | "comp" => return None,
                _ => {}
            }
        }
        let mut list = list?;
        list.bucket = [path_of(request).trim_suffix(b"/"), b"/"].concat();
        list.prefix = [&list.bucket[..], &list.prefix].concat();
        list.after = [&list.bucket[..], &list.after].concat();
        (list.bucket.len() <= MAX_BUCKET_BYTES).then_some(list)
    }

    /// Takes the files from the body of the response. A page that cannot be read stays empty, and so outdates the earlier ones.
    pub fn read(&mut self, request: &Request, response: &HeaderMap, body: &[u8]) {
        let page = decode(response, body).and_then(|xml| read_page(&xml));
        let Some(page) = page.filter(|page| page.objects.len() <= MAX_FILES) else { return };
        let path = |key: &str| [&self.bucket, key.as_bytes()].concat();
        let [first, last] = [page.objects.first(), page.objects.last()]
            .map(|object| object.map(|(object, _)| path(&object.name)));
        if page.is_truncated == Some(true) || self.is_continued && first.is_none() {
            self.last = Some(last.unwrap_or_default());
        }
        if self.is_continued {
            self.after = first.unwrap_or_default();
        }
        for (object, tag) in page.objects {
            let path = path(&object.name);
            let encoded = String::from_utf8_lossy(&path).replace('%', "%25");
            if !tag.is_empty() && request.rules.may_spare_revalidations(&name::plain(&encoded)) {
                self.files.push((path, tag));
            }
        }
    }

    /// Returns a path before which the page has none.
    pub(crate) fn start(&self) -> &[u8] {
        (&self.prefix).max(&self.after)
    }

    /// Whether a path from [`Self::start`] on is beyond the page, and so are all greater ones.
    pub(crate) fn ends_before(&self, path: &[u8]) -> bool {
        !path.starts_with(&self.prefix) || self.last.as_ref().is_some_and(|last| path > &last[..])
    }

    /// Whether the page would have a file with a path between its start and its end.
    pub(crate) fn would_have(&self, path: &[u8]) -> bool {
        let rest = String::from_utf8_lossy(path.trim_prefix(&self.prefix[..]));
        path > &self.after[..] && (self.delimiter.is_empty() || !rest.contains(&self.delimiter))
    }
}

/// Returns the path of a request as a [`List`] spells it.
pub(crate) fn path_of(request: &Request) -> Cow<'_, [u8]> {
    percent_decode(name::path_of(request.key.as_name())).into()
}

fn decode<'b>(response: &HeaderMap, body: &'b [u8]) -> Option<Cow<'b, [u8]>> {
    if response.get(header::CONTENT_ENCODING).is_none_or(|encoding| encoding != "gzip") {
        return Some(Cow::Borrowed(body));
    }
    let mut xml = Vec::new();
    MultiGzDecoder::new(body).take(MAX_BYTES as u64).read_to_end(&mut xml).ok()?;
    Some(Cow::Owned(xml))
}

/// Returns a digest of a request's key id and session token. It leaves out the connection, because jobs list on one and read on others.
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

    fn read(target: &str, fields: &[(&str, &str)], body: &[u8]) -> List {
        let request = request(target);
        let mut list = List::requested_by(&request).unwrap();
        list.read(&request, &headers(fields), body);
        list
    }

    #[test]
    fn only_lists_of_objects_are_recognized() {
        for (target, expected) in [
            ("/lake?list-type=2&prefix=sets", true),
            ("/lake/?encoding-type=url", true),
            ("/lake/?location", false),
            ("/lake?prefix=sets&versions", false),
            ("/lake/sets/a/", false),
            ("/lake/sets/a/1?x-id=GetObject", false),
        ] {
            assert_eq!(List::requested_by(&request(target)).is_some(), expected, "{target}");
        }
        assert!(List::requested_by(&crate::request::tests::request("s3", "/lake?prefix=", &[])).is_none());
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
            let expected = path.map(|path| (path_of(&request(path)).into_owned(), "\"a\"".to_owned()));
            for target in ["/lake?prefix=", "/lake/?prefix="] {
                assert_eq!(
                    read(target, &[], page(key, rest).as_bytes()).files.first(),
                    expected.as_ref(),
                    "{key}"
                );
            }
        }
    }

    #[test]
    fn a_page_speaks_only_of_its_own_range() {
        let truncated = "<IsTruncated>true</IsTruncated>";
        for (query, rest, expected) in [
            ("prefix=sets%2Fa%2F", "", "1 3/4 7"),
            ("prefix=sets/a/&delimiter=%2F", "", "1 7"),
            ("prefix=sets/a/&start-after=sets/a/1", "", "3/4 7"),
            ("prefix=sets/a/", truncated, "1 3/4"),
            ("prefix=sets/a/&continuation-token=x", "", "7"),
            ("prefix=sets/b/", "", ""),
        ] {
            let list = read(&format!("/lake?{query}"), &[], page("sets/a/5", rest).as_bytes());
            let is_covered = |name: &&str| {
                let path = format!("/lake/sets/a/{name}").into_bytes();
                &path[..] >= list.start() && !list.ends_before(&path) && list.would_have(&path)
            };
            assert_eq!(
                Vec::from_iter(["1", "3/4", "7"].into_iter().filter(is_covered)).join(" "),
                expected,
                "{query}"
            );
        }
    }

    #[test]
    fn only_a_whole_page_is_read() {
        let count = |fields, body: &[u8]| read("/lake?prefix=", fields, body).files.len();
        let gzip = |text: &str| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(text.as_bytes()).unwrap();
            encoder.finish().unwrap()
        };
        let whole = page("sets/a/1", "");
        let compressed = &[("content-encoding", "gzip")][..];
        assert_eq!(count(compressed, &gzip(&whole)), 1);
        assert_eq!(count(compressed, &gzip(&page("sets/a/1", &" ".repeat(MAX_BYTES)))), 0);
        assert_eq!(count(&[], &whole.as_bytes()[..whole.len() - 1]), 0);
    }
}
