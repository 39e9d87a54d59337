//! The stored format of a [`Record`].
//!
//! | format | differences |
//! |---|---|
//! | 0 | has no number. Large bodies and those with a long `ETag` were shared between users without evidence |
//! | 1 | adds the audience, indexes and checksums |

use fabric_content::Object;
use fabric_content::chunk::CHUNK_LEN;
use headers::{ContentLength, HeaderMapExt as _};
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderValue};
use naming::{Name, NameRef};
use prost::Message;

use super::Record;
use crate::Freshness;
use crate::body::{Body, Part, Validator};
use crate::fields::{self, Field};
use crate::folder::Confirmations;
use crate::links::Base;
use crate::sharing::{self, Audience};

/// The format that this release writes.
pub const FORMAT: u32 = 1;
/// The length of the shortest `ETag` that format 0 took for a hash.
const MIN_HASH_TAG: usize = 34;

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(bytes = "vec", tag = "1")]
    object: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    headers: Vec<Field>,
    #[prost(bytes = "vec", optional, tag = "3")]
    accepted: Option<Vec<u8>>,
    #[prost(bool, tag = "4")]
    is_public: bool,
    #[prost(bytes = "vec", tag = "5")]
    variant: Vec<u8>,
    #[prost(uint32, tag = "6")]
    format: u32,
    #[prost(bool, tag = "7")]
    is_for_everyone: bool,
    #[prost(bool, tag = "8")]
    has_checksums: bool,
    /// Present only for a body with a [weak](Validator::Weak) validator.
    #[prost(uint32, optional, tag = "9")]
    index_status: Option<u32>,
    #[prost(message, optional, tag = "10")]
    base: Option<Base>,
    #[prost(message, optional, tag = "11")]
    freshness: Option<Freshness>,
    #[prost(message, optional, tag = "12")]
    confirmations: Option<Confirmations>,
}

/// A stored record that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are no record.
    #[error("the record is damaged")]
    Damaged,
    /// A later release has written the record.
    #[error("the record has format {0}, and this release reads formats up to {FORMAT}")]
    Newer(u32),
    /// The record is of a response that must not be cached. Its object is to be removed.
    #[error("the object {0} may be framed, or was encrypted with a client's key")]
    Unsafe(Name),
}

impl Record {
    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        let stored = Stored {
            object: self.object.name.as_bytes().to_vec(),
            headers: fields::encode(&self.headers),
            accepted: self.accepted.as_ref().map(|value| value.as_bytes().to_vec()),
            is_public: self.is_public,
            variant: self.variant.clone(),
            base: self.base.clone(),
            freshness: self.freshness,
            confirmations: (!self.confirmations.is_empty()).then(|| self.confirmations.clone()),
            format: FORMAT,
            is_for_everyone: self.audience == Audience::Everyone,
            has_checksums: self.has_checksums,
            index_status: (self.body.validator == Validator::Weak).then_some(self.status.as_u16().into()),
        };
        stored.encode_to_vec()
    }

    /// Decodes a record of this format or an earlier one.
    ///
    /// # Errors
    /// If the record cannot be used.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        use DecodeError::Damaged;
        let stored = Stored::decode(bytes).map_err(|_| Damaged)?;
        if stored.format > FORMAT {
            return Err(DecodeError::Newer(stored.format));
        }
        let name = NameRef::from_bytes(&stored.object).map_err(|_| Damaged)?.to_name();
        let mut headers = fields::decode(stored.headers).ok_or(Damaged)?;
        if crate::vendor::check(&headers).is_err() {
            return Err(DecodeError::Unsafe(name));
        }
        let status = stored.index_status.map_or(Some(StatusCode::OK), status_of).ok_or(Damaged)?;
        // Releases up to 0.7.0 have stored this header of a 304 with a peer's response. It crashes Azure's SDK.
        if status == StatusCode::OK {
            headers.remove("x-ms-error-code");
        }
        let body = body_of(&headers, stored.index_status.is_some()).ok_or(Damaged)?;
        if stored.format == 0 && may_have_frames(&body, &headers) {
            return Err(DecodeError::Unsafe(name));
        }
        let is_for_everyone = match stored.format {
            0 => was_for_everyone(&body, &headers, stored.is_public && was_anonymous(&headers)),
            _ => stored.is_for_everyone,
        };
        Ok(Self {
            object: Object { name, length: body.length },
            body,
            status,
            is_public: stored.is_public,
            audience: if is_for_everyone { Audience::Everyone } else { Audience::SameUser },
            has_checksums: stored.has_checksums,
            headers,
            accepted: stored.accepted.map(HeaderValue::try_from).transpose().map_err(|_| Damaged)?,
            variant: stored.variant,
            base: stored.base,
            freshness: stored.freshness,
            confirmations: stored.confirmations.unwrap_or_default(),
        })
    }
}

fn status_of(number: u32) -> Option<StatusCode> {
    StatusCode::from_u16(number.try_into().ok()?).ok()
}

/// Returns the body that the headers of a record describe.
pub(super) fn body_of(headers: &HeaderMap, is_index: bool) -> Option<Body> {
    if !is_index {
        return Some(Part::of(StatusCode::OK, headers).ok()?.body);
    }
    let ContentLength(length) = headers.typed_get()?;
    let encoding = headers.get(header::CONTENT_ENCODING).cloned();
    Some(Body { validator: Validator::Weak, length, encoding })
}

/// Whether an object of format 0 may have frames of Azure's structured bodies. They filled ranges without changing the record.
fn may_have_frames(body: &Body, headers: &HeaderMap) -> bool {
    body.digest().is_none() && crate::vendor::is_azure(headers)
}

/// Whether an anonymous request made a record of format 0. Only those kept headers such as `Server`, which describe no body.
fn was_anonymous(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| !super::begins_with(name, &super::OF_BODY))
}

/// Whether a record of format 0 counts as one for everyone.
///
/// That format noted the user only for small bodies with a short `ETag`, and for those without one. Any other body stays with
/// anonymous clients if one of them fetched it. Otherwise its owner is unknown, so it serves only while today's rules allow everyone.
fn was_for_everyone(body: &Body, headers: &HeaderMap, is_anonymous: bool) -> bool {
    let has_user = match &body.validator {
        Validator::Digest(_) => false,
        Validator::Tag(tag) => tag.len() < MIN_HASH_TAG && body.length < CHUNK_LEN,
        Validator::Modified(_) | Validator::Weak => true,
    };
    !has_user && (!is_anonymous || sharing::is_for_everyone(&body.validator, headers))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use naming::Digest;
    use proptest::prelude::*;

    use super::*;
    use crate::fields::tests::headers;
    use crate::record::tests::{LENGTH, TAG, record};
    use crate::request::tests::request;

    const OBJECT: &str = "/web/a/v=1";

    fn format_0(response: &[(&str, &str)], is_public: bool, variant: &[u8]) -> Result<Record, DecodeError> {
        let object = OBJECT.parse::<Name>().unwrap().as_bytes().to_vec();
        let headers = fields::encode(&headers(response));
        Record::decode(
            &Stored { object, headers, is_public, variant: variant.to_vec(), ..Stored::default() }
                .encode_to_vec(),
        )
    }

    #[test]
    fn records_of_format_0_reach_only_their_own_readers() {
        let clients = [&[][..], &[("authorization", "alice")], &[("authorization", "bob")]];
        let readers = |record: Result<Record, _>| {
            let record = record.unwrap();
            clients.map(|client| record.is_variant_for(&request("", "/a", client)))
        };
        let (md5, alice) =
            (("etag", "\"900150983cd24fb0d6963f7d28e17f72\""), Digest::of(b"authorization:alice"));
        assert_eq!(readers(format_0(&[LENGTH, TAG], false, b"")), [false; 3]);
        assert_eq!(readers(format_0(&[LENGTH, TAG], true, b"")), [false; 3]);
        assert_eq!(readers(format_0(&[LENGTH, TAG, ("server", "nginx")], true, b"")), [true, false, false]);
        assert_eq!(
            readers(format_0(&[LENGTH, TAG, ("server", "nginx"), ("cache-control", "private")], true, b"")),
            [false; 3]
        );
        assert_eq!(readers(format_0(&[LENGTH, md5], false, b"")), [true; 3]);
        assert_eq!(
            readers(format_0(&[("content-length", "5"), TAG], false, alice.as_bytes())),
            [false, true, false]
        );

        let mut bob = request("", "/a", clients[2]);
        Arc::make_mut(&mut bob.rules).shared = true;
        assert!(format_0(&[LENGTH, TAG], false, b"").unwrap().is_variant_for(&bob));
    }

    #[test]
    fn decrypted_and_framed_objects_of_format_0_are_to_be_removed() {
        for name in [
            "x-amz-server-side-encryption-customer-algorithm",
            "x-amz-transfer-encoding",
            "x-ms-structured-body",
            "x-ms-blob-type",
        ] {
            assert_eq!(
                format_0(&[LENGTH, TAG, (name, "1")], false, b""),
                Err(DecodeError::Unsafe(OBJECT.parse().unwrap()))
            );
        }
    }

    #[test]
    fn a_later_format_is_not_read() {
        let bytes = Stored { format: FORMAT + 1, ..Stored::default() }.encode_to_vec();
        assert_eq!(Record::decode(&bytes), Err(DecodeError::Newer(FORMAT + 1)));
    }

    proptest! {
        #[test]
        fn a_changed_record_is_a_record_or_an_error(at: prop::sample::Index, byte: u8) {
            let mut bytes = record(&request("", "/a", &[]), &[("content-encoding", "gzip")]).encode();
            *at.get_mut(&mut bytes) = byte;
            if let Ok(record) = Record::decode(&bytes) {
                prop_assert_eq!(Record::decode(&record.encode()), Ok(record));
            }
        }
    }
}
