//! A node's summary of itself for the view of the fleet: its health, its traffic, its upstreams, and its transfers under way.
//!
//! Nodes send it to each other as JSON. Unknown fields are ignored and missing ones are zero, so later versions can add fields. Every
//! text and list has a limit, which the sender and the receiver both apply.

mod traffic;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use naming::Digest;
use serde::{Deserialize, Serialize};

pub use traffic::{Traffic, Waits};

/// The most bytes of an encoded report. A report within the limits below always fits.
pub const MAX_BYTES: usize = MAX_BASE_BYTES + MAX_LIST_BYTES;
/// Maximum size of a report without settings and upstreams.
const MAX_BASE_BYTES: usize = 32 << 10;
/// Maximum size of the settings and the upstreams together, as JSON. The upstreams get what the settings leave.
const MAX_LIST_BYTES: usize = MAX_SETTINGS_BYTES + (32 << 10);
/// The most bytes of a text, and of the name of a service or a reason.
const MAX_TEXT_BYTES: usize = 200;
const MAX_KEY_BYTES: usize = 24;
/// Maximum size of a problem with its remedy.
const MAX_PROBLEM_BYTES: usize = 480;
/// Maximum size of all settings as JSON. That is enough for about 1,000 pools.
const MAX_SETTINGS_BYTES: usize = 384 << 10;
const MAX_PROBLEMS: usize = 8;
const MAX_SERVICES: usize = 8;
const MAX_REASONS: usize = 24;
/// The transfers of the largest objects are kept.
const MAX_TRANSFERS: usize = 8;

/// The summary of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The name of the node.
    pub name: String,
    /// The version of the binary, with its commit.
    pub version: String,
    /// Milliseconds since the start. Counters count from there.
    pub uptime_ms: u64,
    /// The troubles and faults of all parts, without the outages of upstreams.
    pub problems: Vec<String>,
    /// The traffic of each service, such as `files` or `kafka`.
    pub traffic: BTreeMap<String, Traffic>,
    /// The origins, pools and clusters that the node uses.
    pub upstreams: Vec<Upstream>,
    /// Whether some upstreams did not fit into the report.
    pub omits_upstreams: bool,
    /// The objects that the node is downloading.
    pub transfers: Vec<Transfer>,
    /// The digests of the settings that other nodes should have too.
    pub settings: Vec<Setting>,
    /// Whether some settings did not fit into the report.
    pub omits_settings: bool,
    /// The node's use of the shared configuration. `None` if that part has not reported.
    pub config: Option<SharedConfig>,
}

/// One node's use of the shared configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedConfig {
    /// The version that the node runs, or 0.
    pub version: u64,
    /// The version that the node cannot apply. The reason is among its problems.
    pub failed: Option<u64>,
    /// The shared sections that local ones replace, such as `pool.web`. A list that was cut ends with an ellipsis.
    pub overrides: Vec<String>,
}

impl SharedConfig {
    /// Maximum size of all overrides as JSON.
    const MAX_OVERRIDE_BYTES: usize = 1024;

    fn bounded(mut self) -> Self {
        let all = self.overrides.len();
        truncate(&mut self.overrides, Self::MAX_OVERRIDE_BYTES);
        if self.overrides.len() < all {
            self.overrides.push("…".to_owned());
        }
        self
    }
}

/// The digest of one aspect of a section of the running configuration. Nodes that report the same aspect should have the same digest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setting {
    /// `pool`, `route` or `origin`.
    pub kind: String,
    /// The name of the section.
    pub name: String,
    /// The keys that the digest covers, for people.
    pub aspect: String,
    /// The digest. It is short enough to be the exact value of a metric.
    pub digest: u32,
}

impl Setting {
    /// Computes the digest of `value`, which must contain no secret.
    pub fn new(kind: &str, name: &str, aspect: &str, value: &impl Serialize) -> Self {
        let [a, b, c, d, ..] = *Digest::of(&serde_json::to_vec(value).unwrap_or_default()).as_bytes();
        let digest = u32::from_le_bytes([a, b, c, d]);
        Self { kind: kind.to_owned(), name: name.to_owned(), aspect: aspect.to_owned(), digest }
    }

    /// Keeps as many settings as fit into a report: those of pools first, and those of origins last.
    /// Returns their size as JSON.
    fn truncate(settings: &mut Vec<Self>) -> usize {
        settings.sort_by_key(|setting| (setting.kind != "pool", setting.kind == "origin"));
        truncate(settings, MAX_SETTINGS_BYTES)
    }
}

/// An origin, a pool, an HDFS cluster or a Kafka cluster, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Upstream {
    /// `origin`, `pool`, `hdfs`, `kafka`, or `server` for an intercepted server that is down.
    pub kind: String,
    /// Its name. Nodes that use the same upstream report the same kind and name.
    pub name: String,
    /// What the node's clients have requested from it, and what they got.
    pub traffic: Traffic,
    /// The reason why the node cannot use all of it now, with a remedy. That is no problem of the node.
    pub problem: Option<String>,
}

impl Upstream {
    fn bounded(self) -> Self {
        Self {
            kind: shorten(&self.kind, MAX_KEY_BYTES),
            name: shorten(&self.name, MAX_TEXT_BYTES),
            traffic: bounded_traffic(self.traffic),
            problem: self.problem.map(|problem| shorten(&problem, MAX_PROBLEM_BYTES)),
        }
    }
}

/// One node's download of one object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Transfer {
    /// A hash of the object's name, which is the same at all nodes.
    pub id: u64,
    /// The object's name for people. The admin server redacts it.
    pub label: String,
    /// The size of the object in bytes.
    pub length: u64,
    /// The highest byte that has arrived.
    pub position: u64,
    /// The recent throughput.
    pub bytes_per_s: u64,
    /// The ids of the nodes that send the even and the odd MiB. 0 stands for the origin.
    pub sources: [u64; 2],
}

impl Report {
    /// Returns the report as JSON of at most [`MAX_BYTES`].
    pub fn encode(self) -> Vec<u8> {
        serde_json::to_vec(&self.bounded()).unwrap_or_default()
    }

    /// Reads the report of another node.
    ///
    /// # Errors
    /// If the bytes are no report.
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes).map(Self::bounded)
    }

    /// Cuts all texts and lists to their limits.
    pub fn bounded(self) -> Self {
        let Self { name, version, uptime_ms, problems, traffic, mut transfers, mut settings, config, .. } =
            self;
        let all_settings = settings.len();
        let settings_bytes = Setting::truncate(&mut settings);
        let all_upstreams = self.upstreams.len();
        let mut upstreams = Vec::from_iter(self.upstreams.into_iter().map(Upstream::bounded));
        upstreams.sort_by_key(|upstream| (upstream.problem.is_none(), Reverse(upstream.traffic.requests)));
        truncate(&mut upstreams, MAX_LIST_BYTES - settings_bytes);
        let text = |text: String| shorten(&text, MAX_TEXT_BYTES);
        let service =
            |(name, traffic): (String, Traffic)| (shorten(&name, MAX_KEY_BYTES), bounded_traffic(traffic));
        let transfer = |transfer: &Transfer| Transfer { label: text(transfer.label.clone()), ..*transfer };
        transfers.sort_by_key(|transfer| (Reverse(transfer.length), transfer.id));
        Self {
            name: text(name),
            version: text(version),
            uptime_ms,
            problems: problems
                .iter()
                .take(MAX_PROBLEMS)
                .map(|text| shorten(text, MAX_PROBLEM_BYTES))
                .collect(),
            omits_settings: self.omits_settings || settings.len() < all_settings,
            settings,
            omits_upstreams: self.omits_upstreams || upstreams.len() < all_upstreams,
            upstreams,
            traffic: traffic.into_iter().take(MAX_SERVICES).map(service).collect(),
            transfers: transfers.iter().take(MAX_TRANSFERS).map(transfer).collect(),
            config: config.map(SharedConfig::bounded),
        }
    }
}

fn bounded_traffic(traffic: Traffic) -> Traffic {
    let reasons = traffic.bypasses.iter().take(MAX_REASONS);
    let bypasses = reasons.map(|(reason, count)| (shorten(reason, MAX_KEY_BYTES), *count)).collect();
    Traffic { bypasses, ..traffic }
}

/// Keeps the first items that take at most `max_bytes` as JSON. Returns their size.
fn truncate(items: &mut Vec<impl Serialize>, max_bytes: usize) -> usize {
    let mut bytes = 0;
    for (index, item) in items.iter().enumerate() {
        let with_item = bytes + serde_json::to_vec(item).unwrap_or_default().len() + 1;
        if with_item > max_bytes {
            items.truncate(index);
            break;
        }
        bytes = with_item;
    }
    bytes
}

/// Returns a text that takes at most `max` bytes in JSON. It ends with an ellipsis if it was cut.
fn shorten(text: &str, max: usize) -> String {
    let escaped_len = |character: char| match character {
        '\0'..' ' => 6,
        '"' | '\\' => 2,
        _ => character.len_utf8(),
    };
    if text.chars().map(escaped_len).sum::<usize>() <= max {
        return text.to_owned();
    }
    let mut bytes = '…'.len_utf8();
    let kept = text.chars().take_while(|character| {
        bytes += escaped_len(*character);
        bytes <= max
    });
    kept.chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_report_fits() {
        // JSON needs six bytes for each of these characters.
        let text = |number: u64| format!("{number}{}", "\x01".repeat(300));
        let max = u64::MAX;
        let traffic = Traffic {
            requests: max,
            failures: max,
            fetched_bytes: max,
            waits: Waits { counts: [max; _], sum_us: max },
            lookups: max,
            hits: max,
            served_bytes: max,
            peer_bytes: max,
            origin_bytes: max,
            bypasses: (0..40).map(|number| (text(number), max)).collect(),
        };
        let transfer = |length| Transfer { label: text(0), length, sources: [max; 2], ..Transfer::default() };
        let upstream = |number| Upstream {
            kind: text(0),
            name: text(number),
            traffic: traffic.clone(),
            problem: (number == 999).then(|| text(0)),
        };
        let report = Report {
            upstreams: (0..1000).map(upstream).collect(),
            omits_upstreams: false,
            name: text(0),
            version: "é".repeat(300),
            uptime_ms: max,
            problems: (0..40).map(text).collect(),
            traffic: (0..40).map(|number| (text(number), traffic.clone())).collect(),
            transfers: (0..40).map(transfer).collect(),
            settings: vec![Setting::new("pool", "web", "auto_eject", &true); 9999],
            omits_settings: false,
            config: Some(SharedConfig {
                version: max,
                failed: Some(max),
                overrides: vec!["a".to_owned(); 999],
            }),
        };
        let encoded = report.clone().encode();
        assert!(encoded.len() <= MAX_BYTES, "{}", encoded.len());
        let received = Report::decode(&serde_json::to_vec(&report).unwrap()).unwrap();
        assert_eq!(received, Report::decode(&encoded).unwrap(), "the receiver applies the limits, too");
        assert_eq!((received.transfers.len(), received.transfers[0].length), (MAX_TRANSFERS, 39));
        assert!(received.omits_settings && received.omits_upstreams);
        assert!(received.upstreams[0].problem.is_some(), "an upstream that fails is kept");
        assert_eq!(MAX_BYTES, 448 << 10, "nodes of all releases accept this size");
        assert!(
            Report { settings: Vec::new(), upstreams: Vec::new(), ..report }.encode().len() <= MAX_BASE_BYTES
        );
    }

    #[test]
    fn fields_of_later_versions_are_ignored() {
        let report = Report::decode(br#"{"name": "a", "new": [1], "traffic": {"nfs": {"new": 2}}}"#).unwrap();
        assert_eq!((&*report.name, &report.traffic["nfs"]), ("a", &Traffic::default()));
    }
}
