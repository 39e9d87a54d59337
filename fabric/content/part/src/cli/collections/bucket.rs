//! An object of S3, or all objects below a prefix: `BUCKET/KEY`, `BUCKET/PREFIX/`.

use std::sync::OnceLock;
use std::time::SystemTime;

use axum::http::{Method, StatusCode};
use fabric_web::Place;
use fabric_web::collection::{self, Member};
use fabric_web::sigv4::Signer;
use node_part::BoxError;
use percent_encoding::percent_decode_str;

use super::{
    Collection, Credentials, File, Headers, OriginClient, Page, authorization, encode_name, encode_part,
    paginate, variable,
};

const HINT: &str =
    "check the bucket, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN and AWS_REGION";

/// Addresses each request to the store's own host, which the node passes on, and signs it if there is a key.
#[derive(Clone)]
pub(super) struct Account {
    signer: Option<Signer>,
    place: Place,
    front: String,
    given: Headers,
}

impl Account {
    /// `front` is `/ORIGIN`. The keys in the environment apply unless the operator has `given` an `Authorization`.
    pub(super) fn new(place: &Place, front: &str, given: &Headers) -> Self {
        let signer = signer().filter(|_| authorization(given).is_none());
        Self { signer, place: place.clone(), front: front.to_owned(), given: given.clone() }
    }

    fn anonymous(&self) -> Self {
        Self { signer: None, ..self.clone() }
    }
}

impl Credentials for Account {
    fn headers(&self, method: &str, target: &str) -> Result<Headers, BoxError> {
        let is_given = |name: &str| self.given.iter().any(|(given, _)| given == name);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut headers = vec![("host", self.place.host().to_owned())];
        if query.is_empty() {
            // AWS's SDKs ask for the checksums, and would fetch an object again whose record lacks them.
            headers.push(("x-amz-checksum-mode", "ENABLED".to_owned()));
        }
        match &self.signer {
            Some(signer) => {
                let path = [self.place.path(), path.trim_prefix(&self.front)].concat();
                headers = signer.sign(method, headers, &path, query, SystemTime::now());
            }
            // The operator's own signature would not cover these headers.
            None if is_given("authorization") => headers.clear(),
            None => {}
        }
        headers.retain(|(name, _)| !is_given(name));
        Ok(headers
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .chain(self.given.clone())
            .collect())
    }

    fn expire(&self) -> bool {
        self.signer.is_some()
    }
}

/// The credentials for many objects. A signed request leaves a private record, so objects are tried without the key if the first one
/// is public.
pub(super) struct ManyObjects {
    account: Account,
    /// `None` if this machine cannot read through the node.
    origin: Option<OriginClient>,
    is_first_public: OnceLock<bool>,
}

impl ManyObjects {
    pub(super) fn new(account: Account, origin: Option<OriginClient>) -> Self {
        Self { account, origin, is_first_public: OnceLock::new() }
    }
}

impl Credentials for ManyObjects {
    fn headers(&self, method: &str, target: &str) -> Result<Headers, BoxError> {
        self.account.headers(method, target)
    }

    fn probe(&self, target: &str) {
        let (Some(_), Some(origin)) = (&self.account.signer, &self.origin) else { return };
        self.is_first_public.get_or_init(|| {
            origin
                .send(Method::HEAD, target, &self.account.anonymous())
                .is_ok_and(|response| response.status == StatusCode::OK)
        });
    }

    fn public_headers(&self, target: &str) -> Option<Headers> {
        if self.is_first_public.get() != Some(&true) {
            return None;
        }
        self.account.anonymous().headers("GET", target).ok()
    }

    fn expire(&self) -> bool {
        self.account.expire()
    }
}

fn signer() -> Option<Signer> {
    let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    Some(Signer {
        key_id: variable("AWS_ACCESS_KEY_ID")?,
        secret: variable("AWS_SECRET_ACCESS_KEY")?,
        session_token: variable("AWS_SESSION_TOKEN"),
        region: region.unwrap_or_else(|| "us-east-1".to_owned()),
    })
}

/// Returns whether an origin's `url` names the bucket, in its path or in its host.
fn names_bucket(place: &Place) -> bool {
    !place.path().is_empty() || [".s3.", ".s3-"].iter().any(|s3| place.host().contains(s3))
}

/// Returns whether a path is a whole bucket, or a prefix with its final slash.
pub(super) fn is_prefix(place: &Place, path: &str) -> bool {
    path.is_empty() || path.ends_with('/') || (!names_bucket(place) && !path.contains('/'))
}

pub(super) fn expand(origin: OriginClient, place: &Place, path: &str) -> Result<Collection, BoxError> {
    let path = percent_decode_str(path).decode_utf8()?;
    let is_one_bucket = names_bucket(place);
    let (bucket, key) =
        if is_one_bucket { ("", &*path) } else { path.split_once('/').unwrap_or((&path, "")) };
    let account = Account::new(place, &origin.front, &origin.headers);
    let anonymous = account.anonymous();
    let root = match bucket {
        "" if is_one_bucket => format!("{}/", origin.front),
        "" => return Err("give a bucket after the origin".into()),
        bucket => format!("{}/{}/", origin.front, encode_part(bucket)),
    };
    let file = |root: &str, key: &str, length| File { path: format!("{root}{}", encode_name(key)), length };
    let mut prefix = key.to_owned();
    if !key.is_empty() && !key.ends_with('/') {
        let object = file(&root, key, None);
        // Nodes may read an object although this machine is no client.
        match origin.send(Method::HEAD, &object.path, &anonymous) {
            Ok(response) if response.status != StatusCode::OK => {}
            _ => return Ok(Collection::new(vec![object], anonymous)),
        }
        if origin.send(Method::HEAD, &object.path, &account)?.status != StatusCode::NOT_FOUND {
            return Ok(Collection::new(vec![object], account));
        }
        prefix.push('/');
    }
    let credentials = ManyObjects::new(account.clone(), Some(origin.clone()));
    let pages = paginate(move |token| {
        let token =
            token.map(|token| format!("continuation-token={}&", encode_part(token))).unwrap_or_default();
        let target = format!("{root}?{token}encoding-type=url&list-type=2&prefix={}", encode_part(&prefix));
        let (objects, next) = collection::objects(&origin.get(&target, &account, HINT)?.body)?;
        // Some programs mark a folder by an empty object.
        let objects = objects.into_iter().filter(|object| object.length > 0 || !object.name.ends_with('/'));
        let files: Vec<File> =
            objects.map(|Member { name, length }| file(&root, &name, Some(length))).collect();
        Ok((Page::from(files), next))
    });
    Ok(Collection::paged(pages, credentials))
}
