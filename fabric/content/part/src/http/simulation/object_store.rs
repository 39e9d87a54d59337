//! An origin like S3, with users, signatures, rights for folders and KMS keys, and lists. It logs its decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::time::{Instant, sleep};

use super::file::{File, Reply};
use super::web_server::REQUEST_ID;
use crate::http::origin_client::client::Outgoing;

const COPY_TIME: Duration = Duration::from_secs(10);
/// The versions of different files are this far apart. So an `ETag` names one file.
const VERSIONS_PER_FILE: u64 = 1000;

#[derive(Default)]
pub(super) struct ObjectStore(pub(super) Mutex<Contents>);

#[derive(Default)]
pub(super) struct Contents {
    /// Whether `lake.HOST` names the bucket `lake`. Otherwise the store ignores `Host`.
    pub(super) has_virtual_hosts: bool,
    pub(super) objects: BTreeMap<String, Object>,
    /// Pairs of a user, and of a folder or a KMS key that the user may use.
    pub(super) rights: BTreeSet<(usize, &'static str)>,
    /// The statuses of the responses to each client's request, by its [`REQUEST_ID`].
    pub(super) log: BTreeMap<u64, Vec<(StatusCode, Instant)>>,
    /// The time at which each version was replaced or deleted.
    pub(super) ended: BTreeMap<u64, Instant>,
    /// The version of each path in the list for a client's request, by its [`REQUEST_ID`].
    pub(super) lists: BTreeMap<u64, BTreeMap<String, u64>>,
    /// Whether anonymous clients may read all files.
    pub(super) is_public: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Object {
    pub(super) file: File,
    pub(super) folder: &'static str,
    pub(super) kms_key: Option<&'static str>,
    pub(super) is_deleted: bool,
}

impl Object {
    pub(super) fn has_had_version(&self, version: u64) -> bool {
        version / VERSIONS_PER_FILE == self.file.version / VERSIONS_PER_FILE
    }
}

pub(super) fn entity_tag(version: u64) -> String {
    format!("\"{version:040x}\"")
}

/// Returns the signature of a request. It covers the range.
pub(super) fn signature(user: usize, request: &HeaderMap) -> String {
    let text = |name: &str| request.get(name).map_or("", |value| value.to_str().unwrap());
    format!("secret{user}:{}:{}", text(REQUEST_ID), text("range"))
}

impl Contents {
    pub(super) fn add(
        &mut self,
        folder: &'static str,
        name: &str,
        length: u64,
        kms_key: Option<&'static str>,
    ) {
        let file = File { version: self.objects.len() as u64 * VERSIONS_PER_FILE, ..File::public(length) };
        self.objects.insert(format!("{folder}{name}"), Object { file, folder, kms_key, is_deleted: false });
    }

    /// Replaces a file with its next version, or deletes it.
    pub(super) fn change(&mut self, path: &str, deletes: bool) {
        let object = self.objects.get_mut(path).unwrap();
        self.ended.insert(object.file.version, Instant::now());
        object.file.version += 1;
        object.is_deleted = deletes;
    }

    /// Returns the path of the file that a request names for this store.
    pub(super) fn resolve(&self, host: &str, path: &str) -> String {
        let bucket = if self.has_virtual_hosts && host.starts_with("lake.") { "/lake" } else { "" };
        let path = format!("{bucket}{}", path.replace('+', " "));
        let path = percent_decode_str(&path).decode_utf8_lossy();
        let mut segments = Vec::new();
        for segment in path.split(['/', '\\']).filter_map(|segment| segment.split(';').next()) {
            match segment {
                "" | "." => {}
                ".." => _ = segments.pop(),
                name => segments.push(name),
            }
        }
        format!("/{}", segments.join("/"))
    }

    fn decide(&mut self, request: &Outgoing) -> Result<(File, Reply), StatusCode> {
        let Outgoing { method, uri, headers, .. } = request;
        let path = self.resolve(headers[header::HOST].to_str().unwrap(), uri.path());
        let user = authenticate(request).or(self.is_public.then_some(0)).ok_or(StatusCode::FORBIDDEN)?;
        let object = *self.objects.get(&path).ok_or(StatusCode::NOT_FOUND)?;
        let may_use = |what| self.rights.contains(&(user, what));
        // Only user 0 has the right to read by version.
        if !may_use(object.folder)
            || uri.query().is_some_and(|query| query.starts_with("versionId")) && user != 0
        {
            return Err(StatusCode::FORBIDDEN);
        }
        if !method.is_safe() {
            self.change(&path, method == Method::DELETE);
            return Err(StatusCode::NO_CONTENT);
        }
        if object.is_deleted {
            return Err(StatusCode::NOT_FOUND);
        }
        if headers.get(header::IF_MATCH).is_some_and(|tag| *tag != *entity_tag(object.file.version)) {
            return Err(StatusCode::PRECONDITION_FAILED);
        }
        let mut reply = object.file.reply(method, headers);
        reply
            .headers
            .insert(header::LAST_MODIFIED, HeaderValue::from_static("Mon, 01 Jan 2024 00:00:00 GMT"));
        if let Some(key) = object.kms_key {
            // Neither a `HEAD` nor a 304 needs the key.
            if !reply.body.is_empty() && !may_use(key) {
                return Err(StatusCode::FORBIDDEN);
            }
            reply.headers.insert("x-amz-server-side-encryption", HeaderValue::from_static("aws:kms"));
            reply
                .headers
                .insert("x-amz-server-side-encryption-aws-kms-key-id", HeaderValue::from_static(key));
        }
        Ok((object.file, reply))
    }
}

/// Returns the user whose token or signature a request has.
fn authenticate(Outgoing { uri, headers, .. }: &Outgoing) -> Option<usize> {
    let login = headers.get(header::AUTHORIZATION).and_then(|login| login.to_str().ok());
    let login = login.or(uri.query())?;
    if let Some(user) = login.strip_prefix("Bearer token") {
        return user.parse().ok();
    }
    let user = login.split_once("Credential=user")?.1.split_once('/')?.0.parse().ok()?;
    (login.split_once("Signature=")?.1 == signature(user, headers)).then_some(user)
}

fn id_of(request: &Outgoing) -> u64 {
    request.headers[REQUEST_ID].to_str().unwrap().parse().unwrap()
}

impl ObjectStore {
    /// Answers a copy as S3 does: with 200 at once, and with the end of the body when the file has changed.
    pub(super) fn copy(self: &Arc<Self>, request: &Outgoing) -> Option<Response> {
        request.headers.get("x-amz-copy-source")?;
        let store = Arc::clone(self);
        let path = request.uri.path().to_owned();
        let result = stream::once(async move {
            sleep(COPY_TIME).await;
            store.0.lock().change(&path, false);
            Ok::<_, io::Error>("<CopyObjectResult/>")
        });
        Some(Body::from_stream(result).into_response())
    }

    /// Answers a request for the list of the bucket `lake`, which every user may have. With `garbled` in the query, its end is missing.
    pub(super) fn list(&self, request: &Outgoing) -> Option<Response> {
        let query = request.uri.query()?.strip_prefix("list-type=2")?;
        let mut contents = self.0.lock();
        if authenticate(request).is_none() && !contents.is_public {
            return Some(StatusCode::FORBIDDEN.into_response());
        }
        let mut xml = "<ListBucketResult><EncodingType>url</EncodingType>".to_owned();
        let mut versions = BTreeMap::new();
        for (path, Object { file, is_deleted, .. }) in &contents.objects {
            let (Some(key), false) = (path.strip_prefix("/lake/"), is_deleted) else { continue };
            let key = key.replace('+', "%2B").replace(' ', "+");
            let tag = entity_tag(file.version).replace('"', "&quot;");
            write!(xml, "<Contents><Key>{key}</Key><ETag>{tag}</ETag><Size>1</Size></Contents>").unwrap();
            versions.insert(path.clone(), file.version);
        }
        if !query.contains("garbled") {
            xml += "</ListBucketResult>";
        }
        contents.lists.insert(id_of(request), versions);
        Some(xml.into_response())
    }

    /// Returns a file with the response for it, or the status of a response without one.
    pub(super) fn answer(&self, request: &Outgoing) -> Result<(File, Reply), StatusCode> {
        let mut contents = self.0.lock();
        let answer = contents.decide(request);
        let status = answer.as_ref().map_or_else(|status| *status, |(_, reply)| reply.status);
        contents.log.entry(id_of(request)).or_default().push((status, Instant::now()));
        answer
    }
}
