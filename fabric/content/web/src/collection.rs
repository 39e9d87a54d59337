//! The lists of files that make up an image, a model, or a prefix of a bucket.

use percent_encoding::percent_decode_str;
use serde::Deserialize;

use crate::Sha256;
use crate::xml::{Element, Elements};

/// The `Accept` header for the manifests that [`Manifest::parse`] reads.
pub const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";

/// A response that is not the expected list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the origin's response is not a valid {0}")]
pub struct Malformed(&'static str);

/// A file of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// A digest such as `sha256:...`, a path in a model, or a key in a bucket.
    pub name: String,
    /// Bytes.
    pub length: u64,
}

/// A line that is no path in a user's list of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadLine {
    /// It is no UTF-8, or has the zero bytes of UTF-16.
    #[error("it is not UTF-8 text: save the list in that encoding, with one path on each line")]
    NoText,
    /// It has a control character, such as the tab between two columns.
    #[error("it has the control character {0:?}: give only a path on each line")]
    Control(char),
    /// It is a URL.
    #[error("it is a URL: give paths relative to PATH")]
    Url,
    /// It has a `..`.
    #[error("it leads out of PATH")]
    Outside,
}

/// Reads a line of a user's list of files, as `find` or an editor writes it. Returns its relative path, or `None` if it is blank or names
/// a folder.
///
/// # Errors
/// [`BadLine`].
pub fn listed_path(line: &[u8]) -> Result<Option<&str>, BadLine> {
    let line = std::str::from_utf8(line).map_err(|_| BadLine::NoText)?;
    let line = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if line.trim().is_empty() {
        return Ok(None);
    }
    if line.contains('\0') {
        return Err(BadLine::NoText);
    }
    if let Some(control) = line.chars().find(|character| character.is_control()) {
        return Err(BadLine::Control(control));
    }
    if line.split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/')) {
        return Err(BadLine::Url);
    }
    let path = line.trim_start_matches("./").trim_start_matches('/');
    if path.split('/').any(|part| part == "..") {
        return Err(BadLine::Outside);
    }
    let is_folder = matches!(path, "" | ".") || path.ends_with('/');
    Ok(if is_folder { None } else { Some(path) })
}

/// A manifest of a registry (OCI Image Format, and Docker's schema 2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Manifest {
    /// An image index: the manifests that it lists, each with its platform (such as `linux/arm/v7`) if it has one.
    Index(Vec<(Member, Option<String>)>),
    /// The configuration and the layers. Layers that other servers have are left out.
    Image(Vec<Member>),
}

#[derive(Deserialize)]
struct ManifestJson {
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
    size: u64,
    urls: Option<Vec<String>>,
    platform: Option<Platform>,
}

#[derive(Deserialize)]
struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

impl Manifest {
    /// Reads a manifest.
    ///
    /// # Errors
    /// If it has Docker's schema 1, or a digest that is no SHA-256.
    pub fn parse(json: &[u8]) -> Result<Self, Malformed> {
        let malformed = Malformed("manifest of schema 2 with SHA-256 digests");
        let member = |descriptor: &Descriptor| match Sha256::parse(&descriptor.digest) {
            Some(digest) => Ok(Member { name: format!("sha256:{digest}"), length: descriptor.size }),
            None => Err(malformed.clone()),
        };
        match serde_json::from_slice(json) {
            Ok(ManifestJson { manifests: Some(manifests), .. }) => {
                let text = |Platform { os, architecture, variant }: Platform| {
                    [os, architecture].into_iter().chain(variant).collect::<Vec<_>>().join("/")
                };
                let entry =
                    |descriptor: Descriptor| Ok((member(&descriptor)?, descriptor.platform.map(text)));
                manifests.into_iter().map(entry).collect::<Result<_, _>>().map(Self::Index)
            }
            Ok(ManifestJson { config: Some(config), layers, .. }) => {
                let is_here = |layer: &&Descriptor| layer.urls.as_ref().is_none_or(Vec::is_empty);
                let blobs = [&config].into_iter().chain(layers.iter().flatten().filter(is_here));
                blobs.map(member).collect::<Result<_, _>>().map(Self::Image)
            }
            _ => Err(malformed),
        }
    }
}

/// Reads the commit in a hub's response to `/api/models/REPOSITORY/revision/REVISION`.
///
/// # Errors
/// If it has none.
pub fn commit(json: &[u8]) -> Result<String, Malformed> {
    #[derive(Deserialize)]
    struct Revision {
        sha: String,
    }
    let is_commit = |sha: &String| !sha.is_empty() && sha.bytes().all(|byte| byte.is_ascii_hexdigit());
    let revision = serde_json::from_slice::<Revision>(json).ok();
    revision.map(|revision| revision.sha).filter(is_commit).ok_or(Malformed("revision of a model"))
}

/// Reads the files in a page of a hub's `/api/models/REPOSITORY/tree/REVISION`.
///
/// # Errors
/// If it is no such page.
pub fn tree(json: &[u8]) -> Result<Vec<Member>, Malformed> {
    #[derive(Deserialize)]
    #[serde(tag = "type", rename_all = "lowercase")]
    enum Entry {
        File { path: String, size: u64 },
        Directory {},
    }
    let entries: Vec<Entry> =
        serde_json::from_slice(json).map_err(|_| Malformed("list of a model's files"))?;
    let file = |entry| match entry {
        Entry::File { path, size } => Some(Member { name: path, length: size }),
        Entry::Directory {} => None,
    };
    Ok(entries.into_iter().filter_map(file).collect())
}

/// Returns the query of the next page in a `Link` header (RFC 8288).
pub fn next_query(link: &str) -> Option<&str> {
    link.split('<').find_map(|link| {
        let (url, parameters) = link.split_once('>')?;
        let is_next = |parameter: &str| matches!(parameter.trim(), "rel=\"next\"" | "rel=next");
        parameters.split([';', ',']).any(is_next).then(|| url.split_once('?').map_or("", |(_, query)| query))
    })
}

/// Reads a page of S3's `ListObjectsV2`. Returns its objects, and the token for the next page.
///
/// # Errors
/// If it is no such page, or is truncated without a token.
pub fn objects(xml: &[u8]) -> Result<(Vec<Member>, Option<String>), Malformed> {
    let page = read_page(xml).and_then(|Page { objects, is_truncated, token }| {
        let next = if is_truncated? { Some(token?) } else { None };
        Some((objects.into_iter().map(|(member, _)| member).collect(), next))
    });
    page.ok_or(Malformed("list of objects (ListObjectsV2)"))
}

/// A page of S3's `ListObjects`, of either version.
pub(crate) struct Page {
    /// Each object with its `ETag`, or with an empty text.
    pub(crate) objects: Vec<(Member, String)>,
    pub(crate) is_truncated: Option<bool>,
    token: Option<String>,
}

pub(crate) fn read_page(xml: &[u8]) -> Option<Page> {
    let mut objects = Vec::new();
    let mut tag = String::new();
    let mut key = None;
    let mut size = None;
    let mut is_encoded = false;
    let mut is_truncated = None;
    let mut token = None;
    let mut elements = Elements::new(std::str::from_utf8(xml).ok()?);
    loop {
        let Element { depth, name, text } = elements.next()?.ok()?;
        match (depth, name.as_str()) {
            (2, "Key") if !text.is_empty() => key = Some(text),
            (2, "Size") => size = text.parse().ok(),
            (2, "ETag") => tag = text,
            (1, "Contents") => {
                objects.push((Member { name: key.take()?, length: size.take()? }, std::mem::take(&mut tag)))
            }
            (1, "EncodingType") => is_encoded = text == "url",
            (1, "IsTruncated") => is_truncated = text.parse().ok(),
            (1, "NextContinuationToken") if !text.is_empty() => token = Some(text),
            (0, "ListBucketResult") => break,
            (0, _) => return None,
            _ => {}
        }
    }
    // XML cannot have all characters of a key. S3 encodes keys on request, with `+` for a space.
    if is_encoded {
        for (Member { name, .. }, _) in &mut objects {
            *name = percent_decode_str(&name.replace('+', " ")).decode_utf8().ok()?.into_owned();
        }
    }
    Some(Page { objects, is_truncated, token })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn member(name: &str, length: u64) -> Member {
        Member { name: name.to_owned(), length }
    }

    #[test]
    fn a_manifest_names_manifests_or_blobs() {
        let parse = |json: serde_json::Value| Manifest::parse(json.to_string().as_bytes());
        let digest = format!("sha256:{}", "a".repeat(64));
        let platform = json!({"os": "linux", "architecture": "arm", "variant": "v7"});
        assert_eq!(
            parse(json!({"manifests": [{"digest": digest, "size": 1, "platform": platform}]})),
            Ok(Manifest::Index(vec![(member(&digest, 1), Some("linux/arm/v7".to_owned()))]))
        );
        let layers =
            json!([{"digest": digest, "size": 2}, {"digest": digest, "size": 3, "urls": ["elsewhere"]}]);
        assert_eq!(
            parse(json!({"config": {"digest": digest, "size": 1}, "layers": layers})),
            Ok(Manifest::Image(vec![member(&digest, 1), member(&digest, 2)]))
        );
        assert!(parse(json!({"config": {"digest": "../a", "size": 1}})).is_err());
        assert!(parse(json!({"schemaVersion": 1, "fsLayers": []})).is_err());
    }

    #[test]
    fn a_list_is_whole_or_an_error() {
        let page = |rest: &str| objects(format!("<ListBucketResult>{rest}</ListBucketResult>").as_bytes());
        assert_eq!(page("<IsTruncated>false</IsTruncated>"), Ok((Vec::new(), None)));
        assert!(page("<IsTruncated>true</IsTruncated>").is_err());
        assert!(page("<IsTruncated>false</IsTruncated><Contents><Key>a</Key></Contents>").is_err());
        assert!(page(&"<a>".repeat(1_000_000)).is_err());
        assert!(page("<IsTruncated>true</IsTruncated><NextContinuationToken/>").is_err());
        assert!(page("<IsTruncated>false</IsTruncated><Contents></Key>").is_err());
        assert!(objects(b"<ListBucketResult><IsTruncated>false</IsTruncated>").is_err());
        assert!(objects(b"<html>Log in</html>").is_err());
        assert_eq!(next_query("<h/a?p=1>; rel=\"prev\", <h/a?p=3,4>; rel=\"next\""), Some("p=3,4"));
        assert_eq!(next_query("<h/a?p=1>; rel=\"prev\""), None);
    }

    #[test]
    fn a_line_is_a_path_or_an_error() {
        for (line, expected) in [
            (&b"train/a b%20#1.jpg\n"[..], Ok(Some("train/a b%20#1.jpg"))),
            (b"\xef\xbb\xbf./a.jpg\r\n", Ok(Some("a.jpg"))),
            (b"/a..jpg", Ok(Some("a..jpg"))),
            (b" \t\r\n", Ok(None)),
            (b".\n", Ok(None)),
            (b"train/\n", Ok(None)),
            (b"a/../../b", Err(BadLine::Outside)),
            (b"s3://bucket/a.jpg", Err(BadLine::Url)),
            (b"a.jpg\t7\n", Err(BadLine::Control('\t'))),
            (b"a\0.\0j\0", Err(BadLine::NoText)),
            (b"\xfc.jpg", Err(BadLine::NoText)),
        ] {
            assert_eq!(listed_path(line), expected, "{}", line.escape_ascii());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_listed_path_stays_below_its_base(line in "[./a\r ]{0,12}") {
            if let Ok(Some(path)) = listed_path(line.as_bytes()) {
                prop_assert!(!path.starts_with('/') && path.split('/').all(|part| part != ".."));
                prop_assert!(line.contains(path));
            }
        }

        #[test]
        fn any_name_reads_back(name in "[ -~ü]{1,40}", length: u64) {
            let key = name.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            let xml = format!(
                "<?xml version='1.0'?><ListBucketResult xmlns='s3'><Prefix/><IsTruncated>true</IsTruncated><NextContinuationToken>{key}\
                 </NextContinuationToken><Contents><Key>{key}</Key><Size>{length}</Size></Contents></ListBucketResult>"
            );
            prop_assert_eq!(objects(xml.as_bytes()), Ok((vec![member(&name, length)], Some(name.clone()))));
            let json = json!([{"type": "directory", "path": "a"}, {"type": "file", "path": name, "size": length}]);
            prop_assert_eq!(tree(json.to_string().as_bytes()), Ok(vec![member(&name, length)]));
        }

        #[test]
        fn other_text_is_an_error(text in "[<>/{}\"?;:a-z ]{1,60}") {
            let bytes = text.as_bytes();
            prop_assert!(Manifest::parse(bytes).is_err() && commit(bytes).is_err());
            prop_assert!(tree(bytes).is_err() && objects(bytes).is_err() && next_query(&text).is_none());
        }
    }

    #[test]
    fn keys_are_decoded_only_if_the_store_has_encoded_them() {
        for (encoding, expected) in [("<EncodingType>url</EncodingType>", "a b+\u{1}"), ("", "a+b%2B%01")] {
            let object = "<Contents><Key>a+b%2B%01</Key><Size>1</Size></Contents>";
            let xml = format!(
                "<ListBucketResult><IsTruncated>false</IsTruncated>{encoding}{object}</ListBucketResult>"
            );
            assert_eq!(objects(xml.as_bytes()).unwrap().0[0].name, expected);
        }
    }
}
