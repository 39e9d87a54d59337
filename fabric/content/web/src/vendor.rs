//! The headers of Amazon S3, Azure Storage and Google Cloud Storage.
//!
//! Some of them change what a status means. With a wrong encryption key MinIO still answers 304. So only known headers may use the cache.

use http::HeaderMap;

const PREFIXES: [&str; 3] = ["x-amz-", "x-goog-", "x-ms-"];
/// Request headers that leave the bytes and the meaning of the status as they are.
const KNOWN: [&str; 22] = [
    "x-amz-api-version",
    "x-amz-checksum-mode",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-expected-bucket-owner",
    "x-amz-region-set",
    "x-amz-request-payer",
    "x-amz-s3session-token",
    "x-amz-security-token",
    "x-amz-user-agent",
    "x-goog-api-client",
    "x-goog-api-key",
    "x-goog-content-sha256",
    "x-goog-date",
    "x-goog-gcs-idempotency-token",
    "x-goog-user-project",
    "x-ms-client-request-id",
    "x-ms-date",
    "x-ms-range",
    "x-ms-return-client-request-id",
    "x-ms-useragent",
    "x-ms-version",
];
/// Response headers of a body that is encrypted with the client's own key.
const CUSTOMER_KEY: [&str; 3] = [
    "x-amz-server-side-encryption-customer-algorithm",
    "x-goog-encryption-key-sha256",
    "x-ms-encryption-key-sha256",
];
/// Response headers of a body that is framed, or that is a range although its status is 200.
const FRAMING: [&str; 3] = ["x-amz-content-range", "x-amz-transfer-encoding", "x-ms-structured-body"];

/// Whether a request has a vendor header that is not known to be harmless.
pub fn has_unknown(request: &HeaderMap) -> bool {
    let is_unknown =
        |name: &str| PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !KNOWN.contains(&name);
    request.keys().any(|name| is_unknown(name.as_str()))
}

/// Whether a response was decrypted with the client's own key.
pub fn has_customer_key(response: &HeaderMap) -> bool {
    CUSTOMER_KEY.iter().any(|name| response.contains_key(*name))
}

/// Whether a response has other bytes than those of the object.
pub fn is_framed(response: &HeaderMap) -> bool {
    FRAMING.iter().any(|name| response.contains_key(*name))
}
