//! The ends of all certificates that a configuration names, for `check`, the log, the status and the metrics.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use fabric_quic::pki::{date, facts};
use naming_directory_part::JoinedFiles;
use node_budget::unix_time;
use node_part::config::{Document, Span};
use node_part::metrics::Metrics;
use node_part::node::Node;

/// The warning begins this long before the end, but only in the last quarter of a certificate's life. Tools renew earlier than that.
const NOTICE: Duration = Duration::from_secs(30 * 86_400);

/// A file with certificates, as it was when it was read.
pub(crate) struct Certificate {
    file: Source,
    ends: SystemTime,
    life: Duration,
    renewal: Renewal,
}

/// A file, and the key that names it or has it as its default.
#[derive(Clone)]
struct Source {
    path: PathBuf,
    key: &'static str,
    section: String,
    span: Span,
}

/// The way in which a new certificate reaches the running node.
#[derive(Clone, Copy, PartialEq)]
enum Renewal {
    /// The operator replaces the file, and reloads the node.
    Reload,
    /// The node watches the file, because it has `[fabric.signer]`.
    Watched,
    /// The node gets it from the issuer in `[join]`.
    Issuer,
}

/// Reads the certificates of the sections that were read. Leaves out files that cannot be used: their probes report them.
pub(crate) fn read(document: &Document<'_>) -> Vec<Certificate> {
    let place = |certificate: &Certificate| (certificate.file.path.clone(), certificate.file.section.clone());
    let mut certificates: Vec<_> = sources(document).into_iter().filter_map(Certificate::read).collect();
    let has_signer = document.files().iter().any(|file| file.section == "[fabric.signer]");
    for Certificate { file, renewal, .. } in &mut certificates {
        *renewal = match file.section.as_str() {
            "[fabric]" | "[fabric.signer]" if has_signer => Renewal::Watched,
            "[fabric]" if document.has("join") && file.key == "certificate" => Renewal::Issuer,
            _ => Renewal::Reload,
        };
    }
    certificates.sort_by_key(place);
    certificates.dedup_by_key(|certificate| place(certificate));
    certificates
}

/// Returns the files of the sections that were read, with those that `[join]` gives to `[fabric]`.
fn sources(document: &Document<'_>) -> Vec<Source> {
    let named = document.files().into_iter();
    let mut sources: Vec<_> = named
        .map(|file| Source { path: file.path, key: file.key, section: file.section, span: file.span })
        .collect();
    let Some(join) = document.table("join") else { return sources };
    let Some(data) = Node::read(document).data() else { return sources };
    let defaults = JoinedFiles::in_data(&data).files;
    for (key, path) in [("ca", defaults.ca), ("certificate", defaults.certificate)] {
        if !sources.iter().any(|source| source.section == "[fabric]" && source.key == key) {
            sources.push(Source { path, key, section: "[fabric]".to_owned(), span: join.span.clone() });
        }
    }
    sources
}

/// Warns of certificates that end soon.
pub(crate) fn check(document: &Document<'_>) {
    for certificate in read(document) {
        if let Some(warning) = certificate.warning(SystemTime::now()) {
            document.warn(&certificate.file.span, warning, certificate.remedy());
        }
    }
}

impl Certificate {
    fn read(file: Source) -> Option<Self> {
        let all = || facts(&file.path).into_iter().flatten();
        // A chain ends with its first link. A list of authorities may have old ones beside their successors.
        let decisive = match file.key {
            "certificate" => all().min_by_key(|facts| facts.not_after)?,
            "ca" | "client_ca" => all().max_by_key(|facts| facts.not_after)?,
            _ => return None,
        };
        let life = decisive.not_after.duration_since(decisive.not_before).unwrap_or_default();
        Some(Self { file, ends: decisive.not_after, life, renewal: Renewal::Reload })
    }

    /// Reads the file again if it takes effect without a reload.
    pub(crate) fn refresh(&mut self) {
        if self.renewal != Renewal::Reload
            && let Some(new) = Self::read(self.file.clone())
        {
            (self.ends, self.life) = (new.ends, new.life);
        }
    }

    fn remedy(&self) -> &'static str {
        match self.renewal {
            Renewal::Reload => "renew it, and run `smartswitch reload`",
            Renewal::Watched => "renew the CA, and replace its files",
            Renewal::Issuer => "`smartswitch status` says why it is not renewed",
        }
    }

    fn warning(&self, now: SystemTime) -> Option<String> {
        let verb = match self.ends.duration_since(now) {
            Ok(left) if left > NOTICE.min(self.life / 4) => return None,
            Ok(_) => "expires",
            Err(_) => "expired",
        };
        let Source { path, key, section, .. } = &self.file;
        Some(format!("{}, the `{key}` in {section}, {verb} at {}", path.display(), date(self.ends)))
    }

    /// Returns a fault if the certificate has expired. The parts that renew a certificate by themselves report their own failures.
    pub(crate) fn fault(&self) -> Option<String> {
        let now = SystemTime::now();
        if self.renewal != Renewal::Reload || now <= self.ends {
            return None;
        }
        Some(format!("{}; {}", self.warning(now)?, self.remedy()))
    }

    /// Logs a warning if the certificate ends soon.
    pub(crate) fn log(&self) {
        if let Some(warning) = self.warning(SystemTime::now()) {
            tracing::warn!("{warning}; {}", self.remedy());
        }
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        let labels = [
            ("section", self.file.section.trim_matches(['[', ']'])),
            ("file", &self.file.path.to_string_lossy()),
        ];
        let ends = unix_time(self.ends).as_secs_f64();
        metrics.gauge(
            "smartswitch_certificate_expires_seconds",
            "Unix time at which a certificate expires.",
            &labels,
            ends,
        );
    }
}
