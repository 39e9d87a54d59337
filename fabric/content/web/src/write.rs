//! The URLs whose cached responses a write invalidates (RFC 9111, section 4.4).

use http::{HeaderMap, Method, header};
use url::Url;

use crate::Request;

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

/// Returns the texts of the elements `Key`. The XML parser gets them one by one, because `xml` may be cut off at [`MAX_DELETE_BYTES`].
pub fn deleted_keys(xml: &str) -> impl Iterator<Item = String> {
    xml.split("<Key>").skip(1).take(MAX_DELETED).filter_map(|rest| {
        let element = format!("<Key>{}</Key>", rest.split_once('<')?.0);
        Some(roxmltree::Document::parse(&element).ok()?.root_element().text()?.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn deleted_keys_read_back(keys in prop::collection::vec("([a/%&é ]|<Key>){1,8}", 0..4)) {
            let object = |key: &String| format!("<Object><Key>{}</Key></Object>", key.replace('&', "&amp;").replace('<', "&#60;"));
            let xml = format!("<Delete>{}</Delete>", keys.iter().map(object).collect::<String>());
            prop_assert_eq!(Vec::from_iter(deleted_keys(&xml)), keys);
        }
    }
}
