//! Replaces this node's certificate, and keeps the replaced ones.
//!
//! A node cannot tell a wrong clock from a wrong certificate. So it replaces a certificate that is not valid, and returns to it if
//! the clock is corrected.

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use fabric_quic::pki::files::{self, Readers};
use fabric_quic::pki::{Facts, SKEW, date};
use fabric_quic::{Files, Identity};
use naming::NodeId;
use node_part::BoxError;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

/// Maximum number of kept certificates. A node renews three times in a lifetime, so the oldest of these has expired by any clock.
const MAX_KEPT: usize = 8;

/// The issuer has signed a certificate at a time that is far from this machine's.
#[derive(Debug, thiserror::Error)]
#[error(
    "this machine's clock is {distance} {direction} the issuer's; compare `date` on both machines, and correct the wrong clock"
)]
pub(super) struct ClockMismatch {
    distance: String,
    direction: &'static str,
}

impl ClockMismatch {
    /// Compares the clock with that of the issuer, which has just signed `new`. Returns `None` if they agree.
    pub(super) fn find(new: &Facts, now: SystemTime) -> Option<Self> {
        let (distance, direction) = match now.duration_since(new.not_before + SKEW) {
            Ok(distance) => (distance, "ahead of"),
            Err(error) => (error.duration(), "behind"),
        };
        if distance <= SKEW {
            return None;
        }
        // Each new message is logged, so the distance is rounded.
        let minutes = (distance.as_secs() + 30) / 60;
        let hours = (minutes + 30) / 60;
        let distance = match hours {
            0..2 => format!("{minutes} minutes"),
            2..48 => format!("{hours} hours"),
            _ => format!("{} days", (hours + 12) / 24),
        };
        Some(Self { distance, direction })
    }
}

/// Reads the first certificate in a PEM text.
pub(super) fn parse(pem: &str) -> Option<Facts> {
    Facts::of(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
}

/// Replaces a node's certificate, but only by one that works with its key, its CA and its clock. An error changes nothing.
pub(super) fn install(files: &Files, node: NodeId, certificate: &str) -> Result<Identity, BoxError> {
    let new = parse(certificate).ok_or("the new certificate cannot be read")?;
    let now = SystemTime::now();
    if !new.is_valid_at(now) {
        return Err(match ClockMismatch::find(&new, now) {
            Some(mismatch) => mismatch.into(),
            None => "the new certificate is not valid now; compare the clocks of both machines".into(),
        });
    }
    let trial = Files { certificate: files.certificate.with_extension("next"), ..files.clone() };
    files::replace(&trial.certificate, certificate, Readers::All)?;
    let installed = try_and_rename(files, &trial, node, certificate);
    if installed.is_err() {
        _ = fs::remove_file(&trial.certificate);
    }
    installed
}

/// The rename comes last, because it needs no space on the disk.
fn try_and_rename(files: &Files, trial: &Files, node: NodeId, new: &str) -> Result<Identity, BoxError> {
    let identity =
        Identity::open(trial).map_err(|error| format!("the new certificate does not work: {error}"))?;
    if identity.node() != node {
        let other = identity.node();
        let remedy = "correct `id` in [node], or upgrade the issuer";
        return Err(
            format!("the new certificate is for node {other}, but this is node {node}; {remedy}").into()
        );
    }
    if let Ok(old) = node_budget::small_file::read_to_string(&files.certificate) {
        let mut kept = read_kept(files);
        kept.retain(|other| *other != old && other != new);
        kept.insert(0, old);
        kept.truncate(MAX_KEPT);
        files::replace(&kept_file(files), &serde_json::to_string(&kept)?, Readers::All)?;
    }
    files::rename(&trial.certificate, &files.certificate)?;
    Ok(identity)
}

/// Installs the kept certificate that is valid now and lasts longest, if there is one. Returns its contents.
pub(super) fn return_to_kept(files: &Files, node: NodeId) -> Option<Facts> {
    let mut kept: Vec<_> = read_kept(files).into_iter().filter_map(|pem| Some((parse(&pem)?, pem))).collect();
    kept.sort_by_key(|(facts, _)| facts.not_after);
    let (facts, _) = kept.into_iter().rfind(|(_, pem)| install(files, node, pem).is_ok())?;
    tracing::info!(
        until = date(facts.not_after),
        "the clock has changed; an earlier certificate is in use again"
    );
    Some(facts)
}

/// Returns the certificate that was replaced last.
pub(super) fn last_replaced(files: &Files) -> Option<Facts> {
    parse(read_kept(files).first()?)
}

/// Returns the path of the kept certificates: a JSON list of PEM texts, with the one that was replaced last at its beginning.
fn kept_file(files: &Files) -> PathBuf {
    files.certificate.with_extension("replaced")
}

/// A missing or damaged file counts as empty.
fn read_kept(files: &Files) -> Vec<String> {
    let bytes = fs::read(kept_file(files)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fabric_quic::pki::{Authority, Validity, facts};

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn a_certificate_from_another_time_is_refused_and_names_the_clock() {
        let folder = std::env::temp_dir().join(format!("smartswitch-certificate-{}", std::process::id()));
        let ca = Authority::create(&folder, "test", Validity::days(3650).unwrap()).unwrap();
        let files = ca.issue(NodeId::FIRST, &[], Validity::days(1).unwrap()).unwrap();
        let good = facts(&files.certificate).unwrap().swap_remove(0);
        let now = SystemTime::now();
        for (signed, words) in [(now - 730 * DAY, "730 days ahead of"), (now + DAY, "24 hours behind")] {
            let validity = Validity { from: signed - SKEW, until: signed + DAY };
            let new = ca.sign(NodeId::FIRST, &[], validity, &good.public_key).unwrap();
            let error = install(&files, NodeId::FIRST, &new).err().unwrap().to_string();
            assert!(error.contains(words), "{error}");
        }
        assert_eq!(facts(&files.certificate).unwrap()[0], good);
        fs::remove_dir_all(folder).unwrap();
    }
}
