//! Signs requests for S3 with AWS Signature Version 4. Only commands use it: a node holds no secret key.

use std::time::SystemTime;

use data_encoding::HEXLOWER;
use ring::{digest, hmac};
use time::OffsetDateTime;

/// The credentials of an account, and the region of the bucket.
#[derive(Clone)]
pub struct Signer {
    /// `AWS_ACCESS_KEY_ID`
    pub key_id: String,
    /// `AWS_SECRET_ACCESS_KEY`
    pub secret: String,
    /// `AWS_SESSION_TOKEN`
    pub session_token: Option<String>,
    /// `AWS_REGION`
    pub region: String,
}

impl Signer {
    /// Signs a request without a body. Its `headers` must have `host`. S3 accepts the result for 15 minutes, and with any range.
    ///
    /// `path` and `query` must be canonical: all but unreserved characters are encoded, and the parameters are sorted.
    pub fn sign(
        &self,
        method: &str,
        mut headers: Vec<(&'static str, String)>,
        path: &str,
        query: &str,
        now: SystemTime,
    ) -> Vec<(&'static str, String)> {
        let now = OffsetDateTime::from(now);
        let day = format!("{:04}{:02}{:02}", now.year(), u8::from(now.month()), now.day());
        let time = format!("{day}T{:02}{:02}{:02}Z", now.hour(), now.minute(), now.second());
        let empty = sha256("");
        headers.extend([("x-amz-content-sha256", empty.clone()), ("x-amz-date", time.clone())]);
        headers.extend(self.session_token.clone().map(|token| ("x-amz-security-token", token)));
        headers.sort();
        let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
        let request = sha256(&[method, path, query, &lines, &names, &empty].join("\n"));
        let scope = [&day, &self.region, "s3", "aws4_request"];
        let text = ["AWS4-HMAC-SHA256", &time, &scope.join("/"), &request].join("\n");
        let chain = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
        };
        let signature = scope.into_iter().chain([&*text]).fold(format!("AWS4{}", self.secret).into(), chain);
        let (key_id, scope, signature) = (&self.key_id, scope.join("/"), HEXLOWER.encode(&signature));
        let value = format!(
            "AWS4-HMAC-SHA256 Credential={key_id}/{scope}, SignedHeaders={names}, Signature={signature}"
        );
        headers.push(("authorization", value));
        headers
    }
}

fn sha256(text: &str) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    /// The example "Get Bucket (List Objects)" in the API reference of S3.
    #[test]
    fn the_signature_is_that_of_amazons_example() {
        let signer = Signer {
            key_id: "AKIAIOSFODNN7EXAMPLE".to_owned(),
            secret: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned(),
            session_token: None,
            region: "us-east-1".to_owned(),
        };
        let time = UNIX_EPOCH + Duration::from_secs(1_369_353_600);
        let host = vec![("host", "examplebucket.s3.amazonaws.com".to_owned())];
        let headers = signer.sign("GET", host, "/", "max-keys=2&prefix=J", time);
        assert!(headers[3].1.ends_with("=34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"));
    }
}
