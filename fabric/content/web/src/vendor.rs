//! The headers of Amazon S3, Azure Storage and Google Cloud Storage.
//!
//! Some of them change what a status means. With a wrong encryption key, MinIO still answers 304. With `x-amz-te: append-md5`, S3 answers
//! a range with 200. So only requests with known headers may use the cache.

use http::{HeaderMap, HeaderName, header};

use crate::Reason;

const CHECKSUM_MODE: HeaderName = HeaderName::from_static("x-amz-checksum-mode");
const ENCRYPTION: HeaderName = HeaderName::from_static("x-amz-server-side-encryption");
const KMS_KEY: HeaderName = HeaderName::from_static("x-amz-server-side-encryption-aws-kms-key-id");
const PREFIXES: [&str; 3] = ["x-amz-", "x-goog-", "x-ms-"];
/// Request headers that give no rights, and leave the bytes and the meaning of the status as they are.
const HARMLESS: [&str; 16] = [
    "x-amz-api-version",
    "x-amz-checksum-mode",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-region-set",
    "x-amz-user-agent",
    "x-goog-api-client",
    "x-goog-content-sha256",
    "x-goog-date",
    "x-goog-gcs-idempotency-token",
    "x-ms-client-request-id",
    "x-ms-date",
    "x-ms-range",
    "x-ms-return-client-request-id",
    "x-ms-useragent",
    "x-ms-version",
];
/// Request headers that only decide whether the client may read. The origin checks them when the node revalidates.
const CREDENTIALS: [&str; 6] = [
    "x-amz-expected-bucket-owner",
    "x-amz-request-payer",
    "x-amz-s3session-token",
    "x-amz-security-token",
    "x-goog-api-key",
    "x-goog-user-project",
];
/// The parameters of a presigned URL, without their prefix.
const SIGNING: [&str; 5] = ["algorithm", "credential", "expires", "signature", "signedheaders"];
/// Response headers of a body that is encrypted with the client's own key.
const CUSTOMER_KEY: [&str; 4] = [
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-server-side-encryption-customer-key-md5",
    "x-goog-encryption-key-sha256",
    "x-ms-encryption-key-sha256",
];
/// Response headers of a body that is framed, or that is a range although its status is 200.
const FRAMING: [&str; 3] = ["x-amz-content-range", "x-amz-transfer-encoding", "x-ms-structured-body"];
/// Response headers that repeat the length of the whole object.
const LENGTHS: [&str; 3] = ["x-goog-stored-content-length", "x-linked-size", "x-ms-blob-content-length"];

/// Whether a header or a parameter in lower case belongs to a vendor.
fn is_vendor(name: &str) -> bool {
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether a vendor header is known to be no credential.
pub fn is_harmless(name: &HeaderName) -> bool {
    HARMLESS.contains(&name.as_str())
}

/// Returns the first vendor header that is neither known nor `allowed`. Presigned URLs have such headers in their `query`.
pub fn unknown(headers: &HeaderMap, query: &str, allowed: &[HeaderName]) -> Option<HeaderName> {
    let is_unknown = |name: &HeaderName| {
        is_vendor(name.as_str())
            && !is_harmless(name)
            && !CREDENTIALS.contains(&name.as_str())
            && !allowed.contains(name)
    };
    let is_signing =
        |name: &HeaderName| name.as_str().splitn(3, '-').nth(2).is_some_and(|rest| SIGNING.contains(&rest));
    let mut parameters =
        query.split_terminator('&').filter_map(|part| part.split('=').next()?.parse::<HeaderName>().ok());
    let header = headers.keys().find(|name| is_unknown(name)).cloned();
    header.or_else(|| parameters.find(|name| is_unknown(name) && !is_signing(name)))
}

/// Checks that a response has the plain bytes of its object.
///
/// # Errors
/// If the body is framed, or was decrypted with the client's key.
pub fn check(response: &HeaderMap) -> Result<(), Reason> {
    let has_any = |names: &[&str]| response.keys().any(|name| names.contains(&name.as_str()));
    if has_any(&CUSTOMER_KEY) {
        return Err(Reason::CustomerKey);
    }
    if has_any(&FRAMING) { Err(Reason::Inconsistent) } else { Ok(()) }
}

/// Whether a response states another length of the object than `length`.
pub fn contradicts(response: &HeaderMap, length: u64) -> bool {
    let mut lengths =
        LENGTHS.iter().filter_map(|name| response.get(*name)?.to_str().ok()?.parse::<u64>().ok());
    // These headers do not count an encoding that a CDN has added.
    !response.contains_key(header::CONTENT_ENCODING) && lengths.any(|stated| stated != length)
}

/// Whether a response comes from S3 or Google Cloud Storage. CDNs and gateways of the same vendors add other headers.
pub fn is_object_store(response: &HeaderMap) -> bool {
    ["x-amz-request-id", "x-goog-generation", "x-goog-hash"].iter().any(|name| response.contains_key(*name))
}

/// Whether a response comes from Azure.
pub fn is_azure(response: &HeaderMap) -> bool {
    response.keys().any(|name| name.as_str().starts_with("x-ms-"))
}

/// Whether a request has Azure's `SharedKey` signature. That covers the range and the conditions, even those that are absent.
pub fn has_shared_key(request: &HeaderMap) -> bool {
    request.get(header::AUTHORIZATION).is_some_and(|login| login.as_bytes().starts_with(b"SharedKey "))
}

/// Whether an object is encrypted with a key of AWS KMS. A client that may not use the key may still get a 304.
pub fn needs_kms(response: &HeaderMap) -> bool {
    response.get(ENCRYPTION).is_some_and(|kind| kind.as_bytes().starts_with(b"aws:kms"))
}

/// Returns the id of the KMS key with which an object is encrypted.
pub fn kms_key(response: &HeaderMap) -> Option<&[u8]> {
    Some(response.get(KMS_KEY)?.as_bytes())
}

/// Whether a request asks S3 for the checksums of the object.
pub fn wants_checksums(request: &HeaderMap) -> bool {
    request.contains_key(CHECKSUM_MODE)
}

/// Returns the account of a request that is signed for S3 or Azure. The rest of such an `Authorization` changes with each request.
pub fn account(authorization: &str) -> Option<&str> {
    let (scheme, rest) = authorization.split_once(' ')?;
    match scheme {
        "AWS4-HMAC-SHA256" | "GOOG4-HMAC-SHA256" => {
            Some(rest.strip_prefix("Credential=")?.split_once('/')?.0)
        }
        "AWS" | "SharedKey" | "SharedKeyLite" => Some(rest.split_once(':')?.0),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::tests::headers;

    #[test]
    fn unknown_vendor_headers_are_found_in_headers_and_queries() {
        let allowed = [HeaderName::from_static("x-amz-ours")];
        for (name, query, expected) in [
            ("x-amz-date", "X-Amz-Signature=1&X-Amz-Date=2&X-Goog-SignedHeaders=host", None),
            ("x-amz-security-token", "", None),
            ("x-amz-ours", "x-amz-ours=1", None),
            ("x-amzn-trace-id", "", None),
            ("x-amz-te", "", Some("x-amz-te")),
            ("x-ms-encryption-key", "", Some("x-ms-encryption-key")),
            ("x-goog-new", "", Some("x-goog-new")),
            ("accept", "a=1&X-Amz-Te=append-md5", Some("x-amz-te")),
        ] {
            let found = unknown(&headers(&[(name, "1")]), query, &allowed);
            assert_eq!(found.as_ref().map(HeaderName::as_str), expected, "{name} {query}");
        }
    }

    #[test]
    fn a_signature_names_its_account() {
        assert_eq!(
            account("AWS4-HMAC-SHA256 Credential=key/20260101/eu/s3/aws4_request, Signature=1"),
            Some("key")
        );
        assert_eq!(account("SharedKey store:c2ln"), Some("store"));
        assert_eq!(account("Bearer a:b"), None);
    }
}
