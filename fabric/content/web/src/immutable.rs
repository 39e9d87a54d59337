//! Recognizes URLs whose content never changes: digests, commit hashes, released packages, the files of tables, and the operator's `immutable_paths`.

use http::{HeaderMap, StatusCode, header};

use crate::fields::has_directive;
use crate::hub::Resource;
use crate::rules::{is_excluded, is_listed};
use crate::{Request, name};

/// The endings of the files of packages.
const PACKAGES: [&str; 17] = [
    ".aar", ".apk", ".conda", ".crate", ".deb", ".gem", ".jar", ".mod", ".module", ".pom", ".rpm",
    ".tar.bz2", ".tar.gz", ".tgz", ".war", ".whl", ".zip",
];
/// The endings of checksums, signatures and metadata that belong to one such file.
const COMPANIONS: [&str; 6] = [".asc", ".md5", ".metadata", ".sha1", ".sha256", ".sha512"];
/// Words in the paths of builds that are replaced under the same version.
const MOVING: [&str; 4] = ["SNAPSHOT", "latest", "nightly", "/whl/test/"];
/// The endings of the data and metadata files of Iceberg, Delta and Spark.
const TABLE_FILES: [&str; 5] = [".parquet", ".orc", ".avro", ".puffin", ".metadata.json"];
/// The form of a UUID. Each `0` stands for a hexadecimal digit.
const UUID: &[u8] = b"00000000-0000-0000-0000-000000000000";
/// The number of hexadecimal digits in the name of a data file of Lance.
const LANCE_DIGITS: usize = 50;
/// The parameters of S3 with which a URL still names one file. Others ask for lists or metadata.
const FILE_PARAMETERS: [&str; 2] = ["x-id", "versionId"];

/// Whether a URL names its content for good. The origin may still withdraw it.
pub fn is_immutable(request: &Request) -> bool {
    request.digest().is_some()
        || is_declared(request)
        || Resource::of(request).is_some_and(|resource| resource.has_commit())
        || request.rules.has_packages
            && request.query().is_empty()
            && (is_release(&request.path) || is_go_metadata(&request.path))
}

/// Whether a request is for a file that `immutable_paths` covers. The list of a folder or of a bucket is no such file.
pub fn is_declared(request: &Request) -> bool {
    let patterns = &request.rules.immutable_paths;
    if patterns.is_empty() {
        return false;
    }
    let names_file =
        |parameter: &str| FILE_PARAMETERS.contains(&parameter.split('=').next().unwrap_or_default());
    // The key has one spelling of each path, and the bucket of a virtual-hosted request.
    let path = name::path_of(request.key.as_name());
    request.query().split_terminator('&').all(names_file)
        && std::str::from_utf8(path).is_ok_and(|path| is_plain_file(path) && is_listed(patterns, path))
}

/// Whether a request is for a table's file with a random name, which no writer uses twice. `immutable_paths` can exclude it.
///
/// A UUID alone is not enough, because jobs overwrite status files such as `_jobs/UUID.json`.
pub(crate) fn has_random_name(request: &Request) -> bool {
    let Ok(path) = std::str::from_utf8(name::path_of(request.key.as_name())) else { return false };
    let file = path.rsplit('/').next().unwrap_or_default();
    let fits = |(byte, form): (&u8, &u8)| if *form == b'-' { byte == form } else { byte.is_ascii_hexdigit() };
    let has_uuid = || file.as_bytes().windows(UUID.len()).any(|text| text.iter().zip(UUID).all(fits));
    let is_random = match file.strip_suffix(".lance") {
        Some(stem) => stem.len() == LANCE_DIGITS && stem.bytes().all(|byte| byte.is_ascii_hexdigit()),
        None => TABLE_FILES.iter().any(|ending| file.ends_with(ending)) && has_uuid(),
    };
    is_random && !is_excluded(&request.rules.immutable_paths, path)
}

/// Whether the path in a cache key names a file, and no origin would read it as another path. A very long path is only a digest there.
pub(crate) fn is_plain_file(path: &str) -> bool {
    let Some(path) = path.strip_prefix('/') else { return false };
    // Java's servers drop the parameters that follow a semicolon.
    let is_name = |segment: &str| !matches!(segment.split(';').next(), Some("" | "." | ".."));
    !path.contains("%2F") && !path.contains('\\') && path.split('/').all(is_name)
}

/// Returns a pattern of `immutable_paths` or `permission_folders` in the spelling of cache keys.
pub fn plain_pattern(pattern: &str) -> String {
    let (sign, pattern) = pattern.strip_prefix('!').map_or(("", pattern), |rest| ("!", rest));
    // A pattern may begin with `*`, but only whole paths have a plain spelling.
    let path = format!("/{pattern}");
    let plain = name::plain(&path);
    format!("{sign}{}", plain.trim_prefix('/'))
}

/// Removes the `Cache-Control` of a response to which `ignore_no_store` applies. The content then counts as one without a stated lifetime.
pub fn override_no_store(request: &Request, status: StatusCode, response: &mut HeaderMap) {
    if request.rules.ignore_no_store
        && matches!(status, StatusCode::OK | StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED)
        && has_directive(response, &["no-store"])
        && !has_directive(response, &["private"])
        && request.is_anonymous()
        && is_immutable(request)
    {
        response.remove(header::CACHE_CONTROL);
    }
}

/// Whether a path describes one version of a Go module, or is a part of Go's checksum database, which only grows.
fn is_go_metadata(path: &str) -> bool {
    if let Some((_, entry)) = path.split_once("/sum.golang.org/") {
        return entry.starts_with("tile/") || entry.starts_with("lookup/");
    }
    let Some((_, version)) = path.strip_suffix(".info").and_then(|path| path.rsplit_once("/@v/v")) else {
        return false;
    };
    // `v1.2` asks for the newest release of that series.
    let numbers = version.split(['-', '+']).next().unwrap_or_default().split('.');
    numbers.map(|number| number.parse::<u64>().is_ok()).eq([true; 3])
}

/// Whether a path ends with the file of a package that has a version in its name, or with cargo's `VERSION/download`.
fn is_release(path: &str) -> bool {
    let path = COMPANIONS.iter().find_map(|ending| path.strip_suffix(ending)).unwrap_or(path);
    let stem = PACKAGES.iter().chain(&["/download"]).find_map(|ending| path.strip_suffix(ending));
    let Some((folder, name)) = stem.and_then(|stem| stem.rsplit_once('/')) else { return false };
    let has_dotted_version =
        name.as_bytes().windows(3).any(|text| matches!(text, [b'0'..=b'9', b'.', b'0'..=b'9']));
    // Maven's parent projects have versions such as `apache/33/apache-33.pom`.
    let has_number_of_folder =
        folder.rsplit('/').next().is_some_and(|last| last.parse::<u32>().is_ok() && name.ends_with(last));
    // Debian's `NAME_VERSION_ARCHITECTURE` needs no dot, as in `tzdata_2024a-1_all.deb`.
    let has_debian_version = path.ends_with(".deb")
        && name.split('_').count() == 3
        && name
            .split('_')
            .nth(1)
            .is_some_and(|version| version.starts_with(|first: char| first.is_ascii_digit()));
    (has_dotted_version || has_number_of_folder || has_debian_version)
        && !MOVING.iter().any(|word| path.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::tests::request;

    #[test]
    fn the_operator_declares_files_and_no_lists() {
        let patterns = ["/sets/*", "!*/labels.csv", "/my set/year=*", "!*größe.csv"].map(plain_pattern);
        for (path, query, expected) in [
            ("/sets/train/1.jpg", None, true),
            ("/sets/train/1.jpg", Some("x-id=GetObject&versionId=7"), true),
            ("/my%20set/year%3D2020/1.jpg", None, true),
            ("/sets/train/1.jpg", Some("tagging"), false),
            ("/sets/", Some("list-type=2"), false),
            ("/sets/train/", None, false),
            ("/sets/train/labels.csv", None, false),
            ("/sets/train/gr%C3%B6%C3%9Fe.csv", None, false),
            ("/sets-2/1.jpg", None, false),
            ("/sets/train%2flabels.csv", None, false),
            ("/sets/train%5Clabels.csv", None, false),
            ("/sets/../live", None, false),
            ("/sets/%2E%2e/live", None, false),
            ("/sets/..;/live", None, false),
            ("/sets/./1.jpg", None, false),
            ("/sets//1.jpg", None, false),
            ("/sets/day=1%252F2/..1.jpg", None, true),
        ] {
            let mut request = request("s3", path, &[]);
            request.query = query.map(str::to_owned);
            std::sync::Arc::make_mut(&mut request.rules).immutable_paths = patterns.to_vec();
            assert_eq!(is_immutable(&request), expected, "{path} {query:?}");
        }
    }

    #[test]
    fn only_the_files_of_tables_have_random_names() {
        let uuid = "0c5e8f2a-7b1d-4c3e-9a6f-d41b2e7c8a90";
        for (path, expected) in [
            (format!("/t/data/00000-1-{uuid}.parquet"), true),
            (format!("/t/part-00000-{uuid}-c000.snappy.orc"), true),
            (format!("/t/metadata/snap-1-0-{uuid}.avro"), true),
            (format!("/t/metadata/00001-{uuid}.metadata.json"), true),
            (format!("/t/data/{}.lance", "a1".repeat(25)), true),
            (format!("/t/data/{}.lance", "a1".repeat(24)), false),
            (format!("/t/_jobs/{uuid}.json"), false),
            (format!("/t/{uuid}/part-0.parquet"), false),
            (format!("/t/{}.parquet", &uuid[1..]), false),
            (format!("/live/{uuid}.parquet"), false),
            ("/t/_delta_log/00000000000000000010.checkpoint.parquet".to_owned(), false),
        ] {
            let mut request = request("s3", &path, &[]);
            std::sync::Arc::make_mut(&mut request.rules).immutable_paths = vec!["!/live/*".into()];
            assert_eq!(has_random_name(&request), expected, "{path}");
        }
    }

    #[test]
    fn a_path_that_is_too_long_for_its_key_escapes_no_exclusion() {
        let mut request = request("s3", &format!("/{}/labels.csv", "a".repeat(2000)), &[]);
        std::sync::Arc::make_mut(&mut request.rules).immutable_paths = vec!["*".into(), "!*.csv".into()];
        assert!(!is_declared(&request));
    }

    #[test]
    fn only_releases_commits_and_digests_are_immutable() {
        for (kind, path, expected) in [
            ("packages", "/org/a/1.2/a-1.2.jar", true),
            ("packages", "/org/apache/33/apache-33.pom.sha1", true),
            ("packages", "/packages/a-1.0-py3-none-any.whl.metadata", true),
            ("packages", "/crates/a/1.0.0/download", true),
            ("packages", "/a.io/b/@v/v1.2.3.zip", true),
            ("packages", "/a.io/b/@v/v0.0.0-20240101120000-0123456789ab.info", true),
            ("packages", "/_link/sum.golang.org/tile/8/0/x001/234.p/7", true),
            ("packages", "/sumdb/sum.golang.org/lookup/a.io/b@v1.2.3", true),
            ("packages", "/pool/main/t/tzdata/tzdata_2024a-1_all.deb", true),
            ("npm", "/a/-/a-1.0.0.tgz", true),
            ("huggingface", &format!("/a/b/resolve/{}/c", "0".repeat(40)), true),
            ("registry", &format!("/v2/a/blobs/sha256:{}", "0".repeat(64)), true),
            ("packages", "/org/a/1.2-SNAPSHOT/a-1.2-20240101.120000-1.jar", false),
            ("packages", "/org/a/1.2/maven-metadata.xml.sha1", false),
            ("packages", "/v3.20/main/x86_64/APKINDEX.tar.gz", false),
            ("packages", "/a.io/b/@v/v1.2.info", false),
            ("packages", "/a.io/b/@v/v1.2.x.info", false),
            ("packages", "/_link/sum.golang.org/latest", false),
            ("packages", "/direct/browser_current_amd64.deb", false),
            ("packages", "/whl/test/cpu/torch-2.9.0-cp312-none-any.whl", false),
            ("huggingface", "/a/b/resolve/main/c-1.0.zip", false),
            ("registry", "/v2/a/manifests/1.0", false),
            ("", "/a-1.2.jar", false),
        ] {
            assert_eq!(is_immutable(&request(kind, path, &[])), expected, "{kind} {path}");
        }
    }
}
