//! With `permission_folders`, a reader gets only files of a folder that the store has recently allowed to that reader, and only
//! versions that are known to be current.

mod history;
mod overwrites;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, Method, StatusCode, header};
use content_simulation::seeds;
use fabric_content::chunk::CHUNK_LEN;
use fastrand::Rng;
use futures_util::future::join_all;
use node_part::http::{Peer, next_connection};
use parking_lot::Mutex;
use test_kit::size::sized;
use tokio::time::{Instant, sleep};

use super::file::File;
use super::fleet::{Fleet, LENGTH, ORIGIN};
use super::object_store::{ObjectStore, entity_tag, signature};
use super::web_server::REQUEST_ID;
use super::{POOLED, SECOND, simulate, with_keys};
use crate::http::{Caller, ClientRequest};
use history::{Exchange, Run, Settings};

const KEYS: &str = "kind = 's3'\nhonor_max_age = true\nremember_s = 20\nimmutable_s = 600\n\
    immutable_paths = ['/lake/sets/*', '!*/latest']\npermission_folders = ['/lake/sets/*/']";
/// The only key that a bucket needs.
const ONE_KEY: &str = "kind = 's3'\npermission_folders = ['/lake/sets/*/']";
/// The values of `remember_s` and `immutable_s` in [`KEYS`].
const REMEMBER: Duration = Duration::from_secs(20);
const IMMUTABLE_LIFETIME: Duration = Duration::from_secs(600);
/// The times that hold with [`ONE_KEY`].
const DEFAULT_REMEMBER: Duration = Duration::from_secs(60);
const DEFAULT_LIFETIME: Duration = Duration::from_hours(7 * 24);
/// The name of a table's file. No client overwrites it.
const RANDOM_NAME: &str = "0c5e8f2a-7b1d-4c3e-9a6f-d41b2e7c8a90.parquet";
const LIST: &str = "?list-type=2";
/// A list that the node cannot read.
const GARBLED_LIST: &str = "?list-type=2&garbled";
/// The folders of the store. The last one is what a store without virtual hosts makes of `lake.HOST/sets/a/`.
const FOLDERS: [&str; 6] =
    ["/lake/sets/a/", "/lake/sets/b/", "/lake/sets/a+b/", "/lake/sets/a b/", "/lake/live/", "/sets/a/"];
/// The files of each folder, with their KMS keys.
const FILES: [(&str, Option<&str>); 6] = [
    ("0", None),
    (RANDOM_NAME, None),
    ("deep/1", None),
    ("latest", None),
    ("2", Some("red")),
    ("3", Some("blue")),
];
const USERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Login {
    Signed,
    /// With the user's key id and session token, but without the secret.
    Forged,
    Presigned,
    Bearer,
    Anonymous,
}

/// A client's connection. All connections have the same address and port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Connection {
    node: usize,
    number: u64,
}

#[derive(Clone, Debug)]
struct Call {
    connection: Connection,
    user: usize,
    /// The number of the user's session token. 0 stands for a key without one.
    session: u64,
    login: Login,
    method: Method,
    is_virtual_hosted: bool,
    path: String,
    query: &'static str,
    /// A further header.
    header: Option<(&'static str, &'static str)>,
    /// The version in `If-Match`.
    if_match: Option<u64>,
}

impl Connection {
    fn open(node: usize) -> Self {
        Self { node, number: next_connection() }
    }

    /// Returns a signed `GET` of user 0.
    fn get(self, path: &str) -> Call {
        Call {
            connection: self,
            user: 0,
            session: 0,
            login: Login::Signed,
            method: Method::GET,
            is_virtual_hosted: false,
            path: path.to_owned(),
            query: "",
            header: None,
            if_match: None,
        }
    }

    fn list(self) -> Call {
        Call { query: LIST, ..self.get("/lake") }
    }
}

impl Call {
    /// Returns the path with its query, and the headers.
    fn message(&self, id: u64, host: &str) -> (String, HeaderMap) {
        let mut headers = HeaderMap::new();
        headers.insert(REQUEST_ID, id.into());
        headers.insert(header::HOST, host.parse().unwrap());
        if let Some((name, value)) = self.header {
            headers.insert(name, value.parse().unwrap());
        }
        headers.extend(self.if_match.map(|version| (header::IF_MATCH, entity_tag(version).parse().unwrap())));
        if self.session > 0 && self.login != Login::Anonymous {
            headers.insert("x-amz-security-token", self.session.into());
        }
        let user = self.user;
        let proof = signature(if self.login == Login::Forged { USERS } else { user }, &headers);
        let login = match self.login {
            Login::Signed | Login::Forged => Some(format!(
                "AWS4-HMAC-SHA256 Credential=user{user}/eu, SignedHeaders=host;range, Signature={proof}"
            )),
            Login::Bearer => Some(format!("Bearer token{user}")),
            Login::Presigned | Login::Anonymous => None,
        };
        headers.extend(login.map(|login| (header::AUTHORIZATION, login.parse().unwrap())));
        let query = match self.login {
            Login::Presigned => {
                format!("?X-Amz-Credential=user{user}/eu&X-Amz-SignedHeaders=range&X-Amz-Signature={proof}")
            }
            _ => self.query.to_owned(),
        };
        (format!("{}{query}", self.path), headers)
    }
}

/// Sends a request, and checks that its body has the bytes of the version that its `ETag` names.
async fn send(fleet: &Fleet, store: &ObjectStore, call: Call) -> Exchange {
    fleet.client_requests.update(|count| count + 1);
    let id = fleet.client_requests.get();
    let web = fleet.cache(call.connection.node);
    let origin = web.origins.named(ORIGIN).unwrap();
    let bucket = if call.is_virtual_hosted { "lake." } else { "" };
    let host = format!("{bucket}{}", origin.server.as_ref().unwrap().place.host());
    let (uri, headers) = call.message(id, &host);
    let path = store.0.lock().resolve(&host, &call.path);
    let object = store.0.lock().objects.get(&path).copied();
    let wanted = object.map(|object| object.file.reply(&call.method, &headers).body).unwrap_or_default();

    let target = web.origins.alone(ORIGIN, &uri.parse().unwrap()).unwrap();
    let address = SocketAddr::from(([192, 0, 2, 1], 40_000));
    let connection = Some(call.connection.number);
    let peer = Peer {
        address: address.ip(),
        is_encrypted: false,
        client_ca: None,
        ends: Some((address, address)),
        connection,
    };
    let request = ClientRequest::new(call.method.clone(), target, headers, peer, Caller::Client).unwrap();
    let began = Instant::now();
    let (head, body) = Box::pin(web.answer(request, Body::empty())).await.into_parts();
    let tag = head.headers.get(header::ETAG).map(|tag| tag.to_str().unwrap().trim_matches('"'));
    let version = tag.map(|tag| u64::from_str_radix(tag, 16).unwrap());
    let body = to_bytes(body, usize::MAX).await.expect("the download is cut");
    if let Some(version) = version {
        assert!(object.is_some_and(|object| object.has_had_version(version)), "another file for {call:?}");
        let file = File { version, ..File::default() };
        assert_eq!(body.len() as u64, wanted.end - wanted.start, "{call:?}");
        for (piece, start) in body.chunks(CHUNK_LEN as usize).zip(wanted.step_by(CHUNK_LEN as usize)) {
            assert!(piece == file.bytes(start..start + piece.len() as u64), "wrong bytes for {call:?}");
        }
    }
    let written = store.0.lock().objects.get(&path).map(|object| object.file.version);
    let is_write = head.status == StatusCode::NO_CONTENT;
    let version = if is_write { written } else { version };
    Exchange { id, call, path, object, began, ended: Instant::now(), status: head.status, version }
}

/// Changes who sends the next request, or how. Most requests are like the one before, so that permissions are used.
fn vary(call: &mut Call, folder: &mut &'static str, random: &mut Rng) {
    match random.u32(..40) {
        0..3 => call.connection = Connection::open(random.usize(..2) * 3),
        3..6 => call.user = random.usize(..USERS),
        6 => call.session = random.u64(..3),
        7..11 => *folder = FOLDERS[random.usize(..FOLDERS.len())],
        11..13 => *folder = FOLDERS[0],
        13 => call.login = Login::Bearer,
        14..16 => call.login = Login::Signed,
        16 => call.is_virtual_hosted ^= true,
        _ => {}
    }
}

/// Returns a request of a client for a file in a folder. Some are unusual.
fn random_call(usual: &Call, folder: &str, store: &ObjectStore, random: &mut Rng) -> Call {
    let mut call = usual.clone();
    if random.u32(..12) == 0 {
        let query = if random.u32(..5) == 0 { GARBLED_LIST } else { LIST };
        return Call { path: "/lake".to_owned(), query, is_virtual_hosted: false, ..call };
    }
    let file = FILES[random.usize(..FILES.len())].0;
    let version = store.0.lock().objects[&format!("{folder}{file}")].file.version;
    let encode = |folder: &str| folder.replace('+', "%2B").replace(' ', "%20");
    let other = encode(FOLDERS[random.usize(..4)]);
    let other = other.trim_start_matches("/lake/sets/");
    let mut folder = encode(folder);
    match random.u32(..48) {
        0..4 => call.method = Method::HEAD,
        4..10 => call.header = Some(("range", "bytes=10-19")),
        10..12 => call.login = Login::Forged,
        12 => call.login = Login::Presigned,
        13 => call.login = Login::Anonymous,
        14 => call.query = "?versionId=1",
        15 => call.query = "?x-id=GetObject",
        16..19 if file == RANDOM_NAME => {}
        16..18 => call.method = Method::PUT,
        18 => call.method = Method::DELETE,
        19..22 => {
            call.header = random.choice([("via", "1.1 a"), ("forwarded", "for=a"), ("x-forwarded-for", "a")])
        }
        22..24 => {
            folder = [&folder, random.choice(["../", "%2e%2E/", "..%2f", "..%5C", "..;/"]).unwrap(), other]
                .concat()
        }
        24..28 => folder = "/lake/sets/a+b/".to_owned(),
        28..34 => call.if_match = Some(version.saturating_sub(random.u64(..2))),
        _ => {}
    }
    call.path = format!("{folder}{file}");
    match call.path.strip_prefix("/lake").filter(|_| call.is_virtual_hosted) {
        Some(path) => call.path = path.to_owned(),
        None => call.is_virtual_hosted = false,
    }
    call
}

/// Changes a right or a file at the store, or drops a node's decoded records, or lets time pass.
async fn disturb(fleet: &Fleet, store: &ObjectStore, random: &mut Rng) {
    let folder = FOLDERS[random.usize(..FOLDERS.len())];
    match random.u32(..200) {
        0..12 => {
            let right = (random.usize(..USERS), random.choice([folder, folder, "red", "blue"]).unwrap());
            let rights = &mut store.0.lock().rights;
            if random.u32(..3) == 0 {
                rights.remove(&right);
            } else {
                rights.insert(right);
            }
        }
        12..18 => store.0.lock().change(&format!("{folder}{}", FILES[random.usize(..FILES.len())].0), false),
        18 => fleet.cache(random.usize(..2) * 3).cache.records.forget_all(),
        19..22 => sleep(REMEMBER).await,
        22 => sleep(IMMUTABLE_LIFETIME / 2).await,
        _ => sleep(Duration::from_millis(random.u64(1..100))).await,
    }
}

/// Returns the number of signed requests that were answered without the store.
async fn read_at_random(fleet: &Fleet, mut random: Rng, settings: Settings) -> usize {
    let store = Arc::<ObjectStore>::default();
    fleet.server.become_store(Arc::clone(&store));
    store.0.lock().has_virtual_hosts = random.bool();
    for folder in FOLDERS {
        FILES.into_iter().for_each(|(name, kms_key)| store.0.lock().add(folder, name, 100, kms_key));
    }
    for what in FOLDERS.into_iter().chain(["red", "blue"]) {
        store.0.lock().rights.extend((0..USERS).filter(|_| random.u32(..3) > 0).map(|user| (user, what)));
    }
    store.0.lock().rights.extend([(0, FOLDERS[0]), (1, FOLDERS[0])]);
    let history = Mutex::new(Vec::new());
    let client = async |mut random: Rng| {
        let mut usual = Connection::open(0).get("");
        let mut folder = FOLDERS[0];
        for _ in 0..150 {
            disturb(fleet, &store, &mut random).await;
            vary(&mut usual, &mut folder, &mut random);
            let exchange = send(fleet, &store, random_call(&usual, folder, &store, &mut random)).await;
            if exchange.status == StatusCode::FORBIDDEN && random.u32(..4) == 0 {
                usual.user = random.usize(..USERS);
                usual.login = Login::Signed;
                folder = FOLDERS[0];
            }
            history.lock().push(exchange);
        }
    };
    let mut restarts = Vec::new();
    for _ in 0..3 {
        join_all((0..3).map(|_| client(random.fork()))).await;
        let node = random.usize(..2) * 3;
        sleep(SECOND).await;
        fleet.restart(node);
        restarts.push((node, Instant::now()));
    }
    Run { history: &history.lock(), store: &store.0.lock(), restarts, settings }.check()
}

/// Runs [`read_at_random`] with many seeds. Also requires enough cache hits, because a node that caches nothing would pass its checks.
fn check_random_reads(keys: &str, settings: Settings) {
    let hits = Vec::from_iter(seeds(sized(8, 40)).into_iter().map(|seed| {
        let placement = if seed % 2 == 0 { "" } else { POOLED };
        simulate(seed, &format!("{keys}\n{placement}"), async |fleet, random| {
            read_at_random(fleet, random, settings).await
        })
    }));
    assert!(hits.iter().sum::<usize>() >= 20 * hits.len(), "too few signed hits: {hits:?}");
}

#[test]
fn nobody_reads_a_folder_that_the_store_has_not_just_allowed_to_that_reader() {
    let settings = Settings { remember: REMEMBER, lifetime: IMMUTABLE_LIFETIME, has_all_keys: true };
    check_random_reads(KEYS, settings);
}

#[test]
fn with_one_key_a_hit_is_a_version_that_is_known_to_be_current() {
    let settings = Settings { remember: DEFAULT_REMEMBER, lifetime: DEFAULT_LIFETIME, has_all_keys: false };
    check_random_reads(ONE_KEY, settings);
}

#[test]
fn a_later_run_at_any_node_needs_one_request_for_each_connection() {
    for (placement, kms_key) in [("", None), ("", Some("red")), (POOLED, None), (POOLED, Some("red"))] {
        with_keys(&format!("{KEYS}\n{placement}"), async |fleet, _| {
            let store = Arc::<ObjectStore>::default();
            fleet.server.become_store(Arc::clone(&store));
            store.0.lock().rights.extend([(0, FOLDERS[0]), (0, "red"), (0, "/lake/logs/")]);
            store.0.lock().add("/lake/logs/", "0", 1, None);
            for number in 0..12 {
                let length = if number == 11 { LENGTH / 2 } else { 5000 };
                store.0.lock().add(FOLDERS[0], &number.to_string(), length, kms_key);
            }
            // Each run has a new connection and a new session token. Returns the number of reads that have reached the store.
            let run = async |node, session| {
                sleep(2 * REMEMBER).await;
                let connection = Connection::open(node);
                let mut requests = 0;
                for number in 0..12 {
                    let path = format!("{}{number}", FOLDERS[0]);
                    for method in [Method::HEAD, Method::GET] {
                        let read =
                            send(fleet, &store, Call { method, session, ..connection.get(&path) }).await;
                        assert_eq!(read.status, StatusCode::OK);
                        requests += store.0.lock().log.get(&read.id).map_or(0, Vec::len);
                    }
                    send(fleet, &store, Call { method: Method::PUT, ..connection.get("/lake/logs/0") }).await;
                }
                requests
            };
            assert!(run(0, 1).await >= 24);
            // The first `HEAD` gives no permission, so the first `GET` reaches the store too.
            assert_eq!([run(0, 2).await, run(3, 3).await, run(3, 4).await], [2; 3]);
            (0..6).for_each(|node| fleet.restart(node));
            // A restarted node takes no earlier confirmation from the owners of pooled files, so each costs one `HEAD` and one `GET`.
            assert!(run(0, 5).await <= if placement == POOLED { 24 } else { 2 });
            assert_eq!(run(0, 5).await, 2);
            sleep(IMMUTABLE_LIFETIME).await;
            assert!(run(0, 6).await >= 24);
            assert_eq!(run(0, 7).await, 2);
        });
    }
}

#[test]
fn a_write_ends_only_the_permits_of_its_own_path() {
    with_keys("remember_s = 60", async |fleet, _| {
        for path in ["/a", "/b"] {
            fleet.server.put(path, File::private(5000));
            fleet.fetch(0, path).await;
        }
        fleet.request(0, Method::PUT, "/a", None).await;
        fleet.server.change("/a");
        sleep(SECOND).await;
        let requests = fleet.server.requests();
        fleet.fetch(0, "/b").await;
        assert_eq!(fleet.server.requests(), requests);
        fleet.fetch(0, "/a").await;
    });
}
