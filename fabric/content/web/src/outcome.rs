//! What the cache did with a request, and why. `Cache-Status`, the request log and the metrics all read this value.

use http::{HeaderMap, HeaderName, HeaderValue};

/// The header of RFC 9211.
pub const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// Whether a node has served a response from its cache without the origin's confirmation.
pub fn is_unconfirmed(response: &HeaderMap) -> bool {
    crate::fields::words(response, CACHE_STATUS)
        .filter_map(|member| member.strip_prefix("smartswitch; "))
        .any(|outcome| outcome == "hit" || outcome.contains("stale-if-error"))
}

/// What the cache did with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// Served from the cache without a request to the origin.
    Hit,
    /// Served from the cache after the origin confirmed the version and the client's permission.
    Revalidated,
    /// Served partly from the cache. The other bytes come from a peer or the origin.
    Partial,
    /// Served from the cache because the origin is unavailable.
    Stale(Reason),
    /// Fetched from a peer or the origin, and cached.
    Miss(Reason),
    /// Relayed, and not cached.
    Bypass(Reason),
}

/// Why a request was not a hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The node has none of the requested bytes for this client.
    NotCached,
    /// The origin has another version than the cached one.
    Changed,
    /// The method is not `GET`, or the request has a body.
    Method,
    /// The request has a vendor header that is not known to be harmless.
    VendorHeader,
    /// The status of the response is not cacheable.
    Status,
    /// The origin confirmed the client's own cached response.
    NotModified,
    /// The response has `Cache-Control: no-store` or `Vary: *`.
    NoStore,
    /// The response is for one user, and the request has no credentials that tell users apart.
    Private,
    /// The response has no digest, strong `ETag` or settled `Last-Modified`.
    NoValidator,
    /// The response has no `Content-Length`, or no bytes.
    NoLength,
    /// The response contradicts itself or the request about its length or range.
    Inconsistent,
    /// The object is encrypted with the client's own key.
    CustomerKey,
    /// The headers of the response are too long to be stored.
    LargeHeaders,
    /// Other transfers hold all the memory for transfers.
    NoMemory,
    /// The cached bytes could not be read or completed.
    Unreadable,
    /// The origin is unreachable.
    Unreachable,
    /// The origin did not respond in time.
    Timeout,
    /// The origin answered 429, 500, 502 to 504, or 520 to 530.
    OriginError,
}

impl Reason {
    /// Returns the name in headers, logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::NotCached => "not-cached",
            Self::Changed => "changed",
            Self::Method => "method",
            Self::VendorHeader => "vendor-header",
            Self::Status => "status",
            Self::NotModified => "not-modified",
            Self::NoStore => "no-store",
            Self::Private => "private",
            Self::NoValidator => "no-validator",
            Self::NoLength => "no-length",
            Self::Inconsistent => "inconsistent",
            Self::CustomerKey => "customer-key",
            Self::LargeHeaders => "large-headers",
            Self::NoMemory => "no-memory",
            Self::Unreadable => "unreadable",
            Self::Unreachable => "unreachable",
            Self::Timeout => "timeout",
            Self::OriginError => "origin-error",
        }
    }
}

impl Outcome {
    /// Returns the name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::Revalidated => "revalidated",
            Self::Partial => "partial",
            Self::Stale(_) => "stale",
            Self::Miss(_) => "miss",
            Self::Bypass(_) => "bypass",
        }
    }

    /// Returns the reason, if this outcome has one.
    pub fn reason(self) -> Option<Reason> {
        match self {
            Self::Hit | Self::Revalidated | Self::Partial => None,
            Self::Stale(reason) | Self::Miss(reason) | Self::Bypass(reason) => Some(reason),
        }
    }

    /// Returns this cache's member of `Cache-Status`. `culprit` names the vendor header that caused a bypass.
    pub fn cache_status(self, culprit: Option<&HeaderName>) -> HeaderValue {
        let (forward, reason) = match self {
            Self::Hit => return HeaderValue::from_static("smartswitch; hit"),
            Self::Revalidated => {
                return HeaderValue::from_static("smartswitch; fwd=stale; detail=revalidated");
            }
            Self::Partial => return HeaderValue::from_static("smartswitch; fwd=partial; stored"),
            Self::Stale(reason) => ("fwd=stale; detail=stale-if-error/", reason),
            Self::Miss(reason @ Reason::Changed) => ("fwd=stale; stored; detail=", reason),
            Self::Miss(reason) => ("fwd=miss; stored; detail=", reason),
            Self::Bypass(reason @ Reason::Method) => ("fwd=method; detail=", reason),
            Self::Bypass(reason) => ("fwd=bypass; detail=", reason),
        };
        // A header's name and a slash are valid in a token of a structured field.
        let culprit = culprit.map_or(String::new(), |name| format!("/{name}"));
        let member = format!("smartswitch; {forward}{}{culprit}", reason.name());
        HeaderValue::try_from(member).unwrap_or(HeaderValue::from_static("smartswitch"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_status_names_the_reason_and_the_header() {
        let culprit = HeaderName::from_static("x-amz-te");
        assert_eq!(
            Outcome::Bypass(Reason::VendorHeader).cache_status(Some(&culprit)),
            "smartswitch; fwd=bypass; detail=vendor-header/x-amz-te"
        );
        assert_eq!(
            Outcome::Stale(Reason::Timeout).cache_status(None),
            "smartswitch; fwd=stale; detail=stale-if-error/timeout"
        );
    }
}
