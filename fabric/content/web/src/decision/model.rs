//! A seeded model: users read ranges of one URL while its versions, its permissions and its origin's health change.
//!
//! While the origin is up, each user gets what the origin would have sent. During an outage, a user gets at most bytes of a version
//! that the origin has given to that user. A hit has bytes that an anonymous user got within their lifetime, or
//! that the same user got within `remember_s`. Two nodes send each other bodies by name.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;
use std::time::{Instant, SystemTime};

use naming::Name;
use test_kit::random::Random;

use super::tests::{Plan, may_serve_stale, plan};
use super::*;
use crate::evidence::{Change, Evidence, Occasion, Sender, learn};
use crate::fields::tests::headers;
use crate::permit::{Permits, Reader};
use crate::request::tests::request;
use crate::{Outcome, Rules, proof};

/// It is immutable if the origin has packages.
const PATH: &str = "/file-1.0.whl";
const LENGTH: u64 = 24;
/// User 0 is anonymous.
const USERS: usize = 3;
/// The `max-age` of responses that have one.
const LIFETIME: Duration = Duration::from_secs(5);
/// The value of `immutable_s`.
const IMMUTABLE_LIFETIME: Duration = Duration::from_secs(20);
const KEY: &str = "x-amz-server-side-encryption-customer-key";

const CLIENT: Reader =
    Reader { address: IpAddr::V4(Ipv4Addr::LOCALHOST), connection: None, uses_permits: true };
const BACKGROUND: Reader = Reader { uses_permits: false, ..CLIENT };

/// Returns the monotonic time at a time of day.
fn instant(time: SystemTime) -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START + time.duration_since(SystemTime::UNIX_EPOCH).unwrap()
}

/// Stands for one byte of a body: the file's owner, its version, and the byte's position.
type Byte = (usize, u32, u64);
type Response = (StatusCode, HeaderMap, Vec<Byte>);

#[derive(Debug)]
struct ModelOrigin {
    /// Each user has a file of their own.
    is_personal: bool,
    /// The `ETag` is a hash of the content. Otherwise it is the same for all users' files.
    has_hashes: bool,
    cache_control: &'static str,
    ignores_conditions: bool,
    ignores_ranges: bool,
    /// The file is encrypted with a client's key, which is checked after the conditions.
    needs_key: bool,
    version: u32,
    may_read: [bool; USERS],
    is_down: bool,
    /// The users, each with the owners and versions of the files that the origin has offered to that user.
    offered: BTreeSet<(usize, usize, u32)>,
    now: SystemTime,
    /// The time at which the anonymous user was last offered each version.
    public_at: BTreeMap<u32, SystemTime>,
}

impl ModelOrigin {
    fn new(random: &mut Random) -> Self {
        let is_personal = random.one_in(2);
        Self {
            is_personal,
            has_hashes: random.one_in(2),
            cache_control: random.choose(&[
                "max-age=0",
                "max-age=5",
                "private",
                if is_personal { "no-cache" } else { "public, max-age=5" },
            ]),
            ignores_conditions: random.one_in(4),
            ignores_ranges: random.one_in(6),
            needs_key: random.one_in(8),
            version: 0,
            may_read: [true; USERS],
            is_down: false,
            offered: BTreeSet::new(),
            now: SystemTime::UNIX_EPOCH,
            public_at: BTreeMap::new(),
        }
    }

    fn respond(&mut self, user: usize, request: &HeaderMap) -> Response {
        let refuse = |status| (status, HeaderMap::new(), Vec::new());
        if self.is_down || !self.may_read[user] {
            return refuse(if self.is_down {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::UNAUTHORIZED
            });
        }
        let (owner, version) = (if self.is_personal { user } else { 0 }, self.version);
        let tag = if self.has_hashes {
            format!("\"{owner:016x}{version:016x}\"")
        } else {
            format!("\"{version}\"")
        };
        let mut response = headers(&[("etag", &tag), ("cache-control", self.cache_control)]);
        let has_key = !self.needs_key || request.get(KEY).is_some_and(|key| key == "right");
        if has_key {
            self.offered.insert((user, owner, version));
            self.public_at.extend((user == 0).then_some((version, self.now)));
        }
        if !self.ignores_conditions && request.get(header::IF_NONE_MATCH).is_some_and(|known| *known == tag) {
            return (StatusCode::NOT_MODIFIED, response, Vec::new());
        }
        if !has_key {
            return refuse(StatusCode::FORBIDDEN);
        }
        let asked = request.get(header::RANGE).filter(|_| !self.ignores_ranges);
        let (status, range) = match asked.map(|asked| range::wanted(asked.to_str().unwrap(), LENGTH)) {
            // S3 marks this range only with a header of its own, which a gateway has dropped here.
            Some(Wanted::Part(range)) if request.contains_key("x-amz-te") => {
                (StatusCode::OK, range.start..range.end + 1)
            }
            Some(Wanted::Part(range)) => {
                response.extend(headers(&[(
                    "content-range",
                    &format!("bytes {}-{}/{LENGTH}", range.start, range.end - 1),
                )]));
                (StatusCode::PARTIAL_CONTENT, range)
            }
            _ => (StatusCode::OK, 0..LENGTH),
        };
        response.insert(header::CONTENT_LENGTH, (range.end - range.start).into());
        (status, response, range.map(|position| (owner, version, position)).collect())
    }
}

/// The shell, without concurrency.
struct Node {
    records: Vec<Arc<Record>>,
    objects: HashMap<Name, BTreeMap<u64, Byte>>,
    permits: Permits,
    /// Whether a revalidation in the background is under way.
    has_refresh: bool,
}

impl Node {
    fn new(remember: Duration, rules: &Rules) -> Self {
        Self {
            records: Vec::new(),
            objects: HashMap::new(),
            permits: Permits::new(remember, rules),
            has_refresh: false,
        }
    }

    fn get(
        &mut self,
        origin: &mut ModelOrigin,
        user: usize,
        request: &Request,
    ) -> (Outcome, StatusCode, Vec<Byte>) {
        if let Some((reason, _)) = bypass(request) {
            let (status, _, body) = origin.respond(user, &request.headers);
            return (Outcome::Bypass(reason), status, body);
        }
        let cached = self.lookup(request, CLIENT, origin.now);
        if let Some(cached) = &cached
            && let hit @ (Plan::Hit | Plan::HitAndRefresh) = plan(request, cached)
        {
            self.has_refresh |= hit == Plan::HitAndRefresh;
            let selection = &cached.selection;
            return (Outcome::Hit, selection.status(), self.read(origin, user, request, selection));
        }
        if let Some(cached) = cached
            && let Plan::Revalidate(mut probe) = plan(request, &cached)
        {
            let selection = &cached.selection;
            if may_probe_gap(request, &cached) {
                let bytes = &self.objects[&selection.record.object.name];
                let start = selection.range.clone().find(|position| !bytes.contains_key(position)).unwrap();
                probe = Probe::Gap((start..selection.range.end).into());
            }
            loop {
                let response = origin.respond(user, &probe.request(request, &selection.record).1);
                let verdict = judge(request, &cached, probe, response.0, &response.1);
                if !matches!(verdict, Verdict::Retry(_)) {
                    self.learn(
                        request,
                        CLIENT,
                        Occasion::Revalidation(&cached, &verdict),
                        &response,
                        origin.now,
                    );
                }
                match verdict {
                    Verdict::Retry(next) => probe = next,
                    Verdict::Confirmed { .. } => {
                        let outcome = if cached.coverage == Coverage::Complete {
                            Outcome::Revalidated
                        } else {
                            Outcome::Partial
                        };
                        return (outcome, selection.status(), self.read(origin, user, request, selection));
                    }
                    Verdict::Unavailable if may_serve_stale(request, &cached, SystemTime::UNIX_EPOCH) => {
                        let body = self.read(origin, user, request, selection);
                        return (Outcome::Stale(Reason::OriginError), selection.status(), body);
                    }
                    Verdict::Forward | Verdict::Unavailable => {
                        return self.admit(request, response, origin.now);
                    }
                    Verdict::Refetch => break,
                }
            }
        }
        let response = origin.respond(user, &request.headers);
        if let Some(record) = self.variant(request).map(|index| Arc::clone(&self.records[index])) {
            self.learn(request, CLIENT, Occasion::Fetch(&record), &response, origin.now);
        }
        self.admit(request, response, origin.now)
    }

    /// Completes the revalidation in the background. Returns the origin's status, if there was one.
    fn refresh(&mut self, origin: &mut ModelOrigin, rules: &Arc<Rules>) -> Option<StatusCode> {
        if !std::mem::take(&mut self.has_refresh) {
            return None;
        }
        let request = Request { rules: Arc::clone(rules), ..request("", PATH, &[]) };
        let cached = self.lookup(&request, BACKGROUND, origin.now)?;
        let probe = probe(&request, &cached.selection);
        let response = origin.respond(0, &probe.request(&request, &cached.selection.record).1);
        let verdict = judge(&request, &cached, probe, response.0, &response.1);
        if !matches!(verdict, Verdict::Retry(_)) {
            self.learn(
                &request,
                BACKGROUND,
                Occasion::Revalidation(&cached, &verdict),
                &response,
                origin.now,
            );
        }
        Some(response.0)
    }

    fn variant(&self, request: &Request) -> Option<usize> {
        self.records.iter().rposition(|record| record.is_variant_for(request))
    }

    /// Takes the peer's body by name, if this node has none. Returns the bytes that have left the peer.
    fn adopt(&mut self, peer: &Self, request: &Request) -> Option<Vec<Byte>> {
        let sent = &peer.records[peer.variant(request)?];
        if self.variant(request).is_some()
            || proof::for_peer(request, sent, false, SystemTime::UNIX_EPOCH).is_none()
        {
            return None;
        }
        let (record, bytes) =
            (Record::decode(&sent.encode()).unwrap().adopted_by(request)?, &peer.objects[&sent.object.name]);
        self.objects.entry(record.object.name.clone()).or_default().extend(bytes);
        self.records.push(Arc::new(record));
        Some(bytes.values().copied().collect())
    }

    fn lookup(&mut self, request: &Request, reader: Reader, now: SystemTime) -> Option<Cached> {
        let selection = select(request, &self.records[self.variant(request)?])?;
        let name = &selection.record.object.name;
        let bytes = self.objects.entry(name.clone()).or_default();
        let coverage = match bytes.range(selection.range.clone()).count() as u64 {
            0 => Coverage::Nothing,
            count if count == selection.range.end - selection.range.start => Coverage::Complete,
            _ if bytes.contains_key(&selection.range.start) => Coverage::Start,
            _ => Coverage::Later,
        };
        Some(self.permits.recall(request, reader, (selection, coverage), (instant(now), now)).0)
    }

    /// Applies what a response proves.
    fn learn(
        &mut self,
        request: &Request,
        reader: Reader,
        occasion: Occasion<'_>,
        (status, headers, _): &Response,
        now: SystemTime,
    ) {
        let response = Evidence { status: *status, headers, sender: Sender::Origin, requested: now };
        let effects = learn(request, occasion, response);
        self.permits.apply(request, reader, &effects, response, self.permits.stamp(instant(now)));
        for change in effects.changes {
            let record = match change {
                Change::Store(record) => record,
                Change::SetAccess(record, access) => record.with_access(access),
                _ => continue,
            };
            self.records.retain(|older| !record.replaces(older, request));
            // Each record passes through its stored format.
            self.records.push(Arc::new(Record::decode(&record.encode()).unwrap()));
        }
    }

    fn admit(
        &mut self,
        request: &Request,
        (status, response, body): Response,
        now: SystemTime,
    ) -> (Outcome, StatusCode, Vec<Byte>) {
        let known = self.variant(request).map(|index| &self.records[index]);
        let selection = match admit(request, known, status, &response) {
            Ok(Admission::Bytes(selection)) => selection,
            Ok(other) => panic!("{other:?}"),
            Err(reason) => return (Outcome::Bypass(reason), status, body),
        };
        self.learn(request, CLIENT, Occasion::Admission(&selection), &(status, response, Vec::new()), now);
        // Bytes that are there already stay, as in the store.
        let bytes = self.objects.entry(selection.record.object.name.clone()).or_default();
        let body = selection
            .range
            .zip(body)
            .map(|(position, byte)| *bytes.entry(position).or_insert(byte))
            .collect();
        (Outcome::Miss(Reason::NotCached), status, body)
    }

    fn read(
        &mut self,
        origin: &mut ModelOrigin,
        user: usize,
        request: &Request,
        selection: &Selection,
    ) -> Vec<Byte> {
        let bytes = self.objects.get_mut(&selection.record.object.name).unwrap();
        let mut fetch = |position: u64| {
            let mut headers = request.headers.clone();
            if !request.fixes_range() {
                headers.insert(header::RANGE, format!("bytes={position}-{position}").parse().unwrap());
            }
            let (status, response, body) = origin.respond(user, &headers);
            let part = Part::of(status, &response).unwrap();
            assert_eq!(part.body, selection.record.body);
            body[(position - part.range.start) as usize]
        };
        selection
            .range
            .clone()
            .map(|position| *bytes.entry(position).or_insert_with(|| fetch(position)))
            .collect()
    }
}

/// Returns a user's request, and the bytes that it wants.
fn random_request(
    random: &mut Random,
    user: usize,
    origin: &ModelOrigin,
    rules: &Arc<Rules>,
) -> (Request, Range<u64>) {
    let start = random.below(LENGTH as usize) as u64;
    let range = if random.one_in(3) {
        0..LENGTH
    } else {
        start..start + 1 + random.below((LENGTH - start) as usize) as u64
    };
    let logins = [
        format!("Bearer {user}"),
        format!("AWS4-HMAC-SHA256 Credential={user}/eu, SignedHeaders=range, Signature={start}"),
    ];
    let asked = format!("bytes={}-{}", range.start, range.end - 1);
    let fields = [
        (user > 0).then(|| {
            (random.choose(&["authorization", "authorization", "cookie"]), random.pick(&logins).as_str())
        }),
        (range != (0..LENGTH)).then_some(("range", asked.as_str())),
        random.one_in(10).then_some(("x-amz-te", "append-md5")),
        (origin.needs_key && !random.one_in(3)).then(|| (KEY, random.choose(&["right", "wrong"]))),
    ];
    let mut request = request("", PATH, &fields.into_iter().flatten().collect::<Vec<_>>());
    request.rules = Arc::clone(rules);
    (request, range)
}

fn run(seed: u64, outcomes: &mut BTreeMap<&'static str, u32>) {
    let random = &mut Random::new(seed);
    let mut origin = ModelOrigin::new(random);
    let grace = Duration::from_secs(random.choose(&[0, 60]));
    let rules = Arc::new(Rules {
        grace,
        honor_max_age: random.one_in(2),
        has_packages: random.one_in(2),
        immutable_lifetime: IMMUTABLE_LIFETIME,
        trust_peers: random.one_in(2),
        stale_if_error: random.one_in(2),
        ..Rules::default()
    });
    let has_peer = random.one_in(2);
    let remember = Duration::from_secs(random.choose(&[0, 10]));
    let [mut node, mut peer] = [(); 2].map(|()| Node::new(remember, &rules));
    // The responses that users have got with the origin's consent: the user, the version, the request, and the time.
    let mut allowed: Vec<(usize, u32, Request, SystemTime)> = Vec::new();
    let mut was_refused = false;
    for step in 0..100 {
        origin.now += Duration::from_secs(1);
        match random.below(24) {
            0 => origin.version += 1,
            1 => origin.may_read[random.below(USERS)] ^= true,
            2 | 3 => origin.is_down ^= true,
            4 => node
                .objects
                .values_mut()
                .for_each(|bytes| _ = bytes.remove(&(random.below(LENGTH as usize) as u64))),
            5 => _ = node.records.pop(),
            6..12 if has_peer => std::mem::swap(&mut node, &mut peer),
            _ => {}
        }
        if random.one_in(2)
            && let Some(status) = node.refresh(&mut origin, &rules)
        {
            *outcomes.entry("refresh").or_default() += 1;
            was_refused |= is_refusal(status) && !origin.is_personal;
        }
        let user = random.below(USERS);
        let (request, range) = random_request(random, user, &origin, &rules);
        for (owner, version, _) in node.adopt(&peer, &request).unwrap_or_default() {
            *outcomes.entry("by name").or_default() += 1;
            assert!(
                rules.trust_peers || origin.offered.contains(&(0, owner, version)),
                "seed {seed}, step {step}"
            );
        }
        let (outcome, status, body) = node.get(&mut origin, user, &request);
        *outcomes.entry(outcome.name()).or_default() += 1;
        let place = || {
            format!(
                "seed {seed}, step {step}, user {user}: {outcome:?} for {:?} at {origin:?}",
                request.headers
            )
        };
        if let Outcome::Hit | Outcome::Stale(_) = outcome {
            let (owner, version, _) = body[0];
            assert_eq!(
                body,
                range.map(|position| (owner, version, position)).collect::<Vec<_>>(),
                "{}",
                place()
            );
            // A response that is marked as public, and that an anonymous client got, is for everybody.
            let is_public =
                origin.cache_control.starts_with("public") && origin.offered.contains(&(0, owner, version));
            let is_own = origin.offered.contains(&(user, owner, version)) && (user == 0 || !grace.is_zero());
            let lifetime = if rules.has_packages && node.has_refresh { IMMUTABLE_LIFETIME } else { LIFETIME };
            let is_fresh =
                || owner == 0 && origin.public_at.get(&version).is_some_and(|at| origin.now < *at + lifetime);
            let is_remembered = allowed.iter().any(|(reader, read, earlier, at)| {
                let is_covered = !request.is_signed() || earlier.headers == request.headers;
                (*reader, *read) == (user, version) && is_covered && origin.now < *at + remember
            });
            *outcomes.entry("remembered").or_default() +=
                u32::from(outcome == Outcome::Hit && !rules.honor_max_age);
            let is_allowed = match outcome {
                Outcome::Hit if is_remembered && origin.offered.contains(&(user, owner, version)) => true,
                Outcome::Hit => rules.honor_max_age && is_fresh() && (is_public || user == 0),
                _ => {
                    // With `has_packages`, the file is a release, which never changes.
                    let may_be_stale = rules.stale_if_error
                        || rules.has_packages
                        || is_fresh() && origin.cache_control.ends_with("max-age=5");
                    origin.is_down && (may_be_stale && (is_public || is_own) || user > 0 && is_own)
                }
            };
            assert!(is_allowed, "{}", place());
            // A peer may not have seen the refusal.
            assert!(user > 0 || has_peer || !was_refused, "{}", place());
            continue;
        }
        let place = place();
        let (direct_status, _, direct) = origin.respond(user, &request.headers);
        // The cache may serve a range that the origin would have ignored.
        let direct = if status == direct_status {
            &direct[..]
        } else {
            direct.get(range.start as usize..range.end as usize).expect(&place)
        };
        assert_eq!(body, direct, "{place}");
        if status.is_success() {
            allowed.push((user, origin.version, request.clone(), origin.now));
        }
        if user == 0 && !origin.is_down && !origin.is_personal && bypass(&request).is_none() {
            was_refused = !status.is_success();
        }
    }
}

#[test]
fn nobody_gets_bytes_that_the_origin_would_not_have_given() {
    let mut outcomes = BTreeMap::new();
    let seeds = test_kit::size::sized(500, 2000);
    (0..seeds).for_each(|seed| run(seed, &mut outcomes));
    for outcome in ["hit", "remembered", "by name", "revalidated", "partial", "stale", "miss", "bypass"] {
        assert!(outcomes.get(outcome).is_some_and(|count| u64::from(*count) > seeds / 2), "{outcomes:?}");
    }
    assert!(u64::from(outcomes["refresh"]) > seeds / 10, "{outcomes:?}");
}
