//! Explains S3's refusal of a bucket in another region. A client with a fixed endpoint cannot follow it, and S3's text names no region.

use http::{HeaderMap, StatusCode};

/// Returns the problem and its remedy, if a response of S3 says that the bucket is in another region.
pub fn advice(status: StatusCode, response: &HeaderMap) -> Option<String> {
    if !matches!(status, StatusCode::MOVED_PERMANENTLY | StatusCode::BAD_REQUEST) {
        return None;
    }
    let is_name = |region: &&str| {
        (1..64).contains(&region.len())
            && region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let region = response.get("x-amz-bucket-region")?.to_str().ok().filter(is_name)?;
    Some(format!(
        "the bucket is in the region {region}; set AWS_REGION={region}, and use that region's endpoint at the node and the client, \
         such as s3.{region}.amazonaws.com"
    ))
}

/// Adds `advice` to the message in the XML of an error. Returns `None` if it has no message.
pub fn explain(error: &[u8], advice: &str) -> Option<String> {
    let (start, rest) = std::str::from_utf8(error).ok()?.split_once("</Message>")?;
    Some(format!("{start} (smartswitch: {advice})</Message>{rest}"))
}
