//! Keeps this node's certificate valid. It is renewed after a third of its lifetime, so the issuer may be down for the other two thirds.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use fabric_quic::pki::{Facts, SKEW, date, facts};
use fabric_quic::{Files, Identity};
use naming::HostPort;
use naming_directory_part::Directory;
use node_join::message::{Reply, Request};
use node_part::BoxError;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::block_in_place;

use super::certificate::{self, ClockMismatch, install};
use super::issuer::Issuer;
use super::kind::{Config, Role};
use super::published;
use super::tls::{self, Credentials};

/// The node looks at its certificate a hundred times in its lifetime, within these limits for the pause.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Maximum pause while the certificate is not valid, or the clocks differ.
const CUT_OFF_PAUSE: Duration = Duration::from_secs(5);
/// The pause between two checks whether the clock was set. A change by more than that counts.
const CLOCK_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct Renewal {
    config: watch::Sender<Config>,
    files: Files,
    directory: Arc<Directory>,
    /// The issuer signs its own certificate.
    issuer: Option<Arc<Issuer>>,
    failure: Mutex<Option<Failure>>,
    /// A sign of a wrong clock in the certificate that was replaced last.
    clock_hint: Mutex<Option<String>>,
}

/// The reason why the last renewal failed.
#[derive(Clone, PartialEq)]
pub(super) struct Failure {
    pub(super) text: String,
    /// Whether less than a third of the certificate's lifetime is left, it is not valid, or the clocks differ.
    pub(super) is_urgent: bool,
}

impl Renewal {
    pub(super) fn new(
        config: Config,
        files: Files,
        directory: Arc<Directory>,
        issuer: Option<Arc<Issuer>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            config: watch::Sender::new(config),
            files,
            directory,
            issuer,
            failure: Mutex::default(),
            clock_hint: Mutex::default(),
        })
    }

    pub(super) fn config(&self) -> Config {
        self.config.borrow().clone()
    }

    /// Returns the issuer's addresses: the published one, and then the configured one. The issuer itself gets none.
    pub(super) fn servers(&self) -> Vec<HostPort> {
        let Role::Member(configured) = self.config().role else { return Vec::new() };
        let published = published::issuer(&self.directory).filter(|published| *published != configured);
        published.into_iter().chain([configured]).collect()
    }

    /// Applies a new configuration, and tries again at once.
    pub(super) fn configure(&self, config: Config) {
        self.config.send_replace(config);
    }

    pub(super) fn failure(&self) -> Option<Failure> {
        self.failure.lock().clone()
    }

    pub(super) fn describe(&self) -> String {
        let until = self.directory.endpoint().map(|endpoint| date(endpoint.certificate_expires()));
        let until = until.map(|until| format!(" is valid until {until}, and")).unwrap_or_default();
        match self.servers().first() {
            None => format!("the certificate{until} is renewed by this node's CA"),
            Some(server) => format!("the certificate{until} is renewed at {server}"),
        }
    }

    /// Returns a hint if the clock may be the reason why nodes miss each other.
    pub(super) fn clock_note(&self) -> Option<String> {
        if let Some(problem) = self.issuer.as_ref().and_then(|issuer| issuer.clock_problem()) {
            return Some(problem);
        }
        let is_whole =
            self.directory.knows_fleet() && self.directory.nodes().borrow().values().all(|node| node.lives);
        if is_whole {
            return None;
        }
        self.clock_hint.lock().clone()
    }

    /// Returns a hint if the last renewal was not an ordinary one.
    fn find_clock_hint(&self) -> Option<String> {
        // After an ordinary renewal, the replaced certificate is valid until the next renewal and beyond.
        let replaced = certificate::last_replaced(&self.files)?;
        if !replaced.is_valid_at(SystemTime::now()) {
            return Some(format!(
                "by this machine's clock, the previous certificate was not valid (from {} until {}); if the clock is wrong, correct it",
                date(replaced.not_before),
                date(replaced.not_after)
            ));
        }
        // The issuer waits for nobody. So it renews late only if it was off, or its clock has jumped ahead.
        let due = replaced.not_before + SKEW + lifetime(&replaced) / 3;
        let signed = facts(&self.files.certificate).ok()?.first()?.not_before + SKEW;
        if self.issuer.is_none() || signed <= due + SKEW {
            return None;
        }
        Some(format!(
            "the certificate was due at {}, but was renewed only at {}; if this machine's clock is ahead, correct it",
            date(due),
            date(signed)
        ))
    }

    pub(super) async fn keep(self: Arc<Self>) {
        let mut configured = self.config.subscribe();
        loop {
            let pause = self.step().await;
            *self.clock_hint.lock() = block_in_place(|| self.find_clock_hint());
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                _ = configured.changed() => {}
                () = clock_is_set() => {}
            }
        }
    }

    /// Renews the certificate if it is due. Returns the pause until the next look.
    async fn step(&self) -> Duration {
        // The directory reports a certificate that cannot be read.
        let Some(old) = block_in_place(|| self.current()) else { return MAX_PAUSE };
        let now = SystemTime::now();
        let mut life = lifetime(&old);
        if self.issuer.is_some() {
            life = life.min(self.config().life);
        }
        // Either this clock is behind, or the certificate was signed by one that was ahead.
        let is_early = now < old.not_before;
        let has_new_ca =
            self.issuer.as_ref().is_some_and(|issuer| issuer.ca().authority.facts().subject != old.issuer);
        let is_due = is_early || has_new_ca || now >= old.not_before + SKEW + life / 3;
        let renewed = if is_due { self.renew(&old).await } else { Ok(()) };
        let applied = block_in_place(|| self.apply(is_due && renewed.is_ok()));
        let error = renewed.and(applied).err();
        let is_cut_off =
            !old.is_valid_at(now) || error.as_ref().is_some_and(|error| error.is::<ClockMismatch>());
        let (verb, time) =
            if is_early { ("only becomes valid", old.not_before) } else { ("expires", old.not_after) };
        self.report(error.map(|error| Failure {
            text: format!("the certificate {verb} at {}, and renewing it failed: {error}", date(time)),
            is_urgent: is_cut_off || now + life / 3 >= old.not_after,
        }));
        (life / 100).clamp(MIN_PAUSE, if is_cut_off { CUT_OFF_PAUSE } else { MAX_PAUSE })
    }

    /// Reads the certificate. If it is not valid now, a kept one that is valid takes its place.
    fn current(&self) -> Option<Facts> {
        let current = facts(&self.files.certificate).ok()?.swap_remove(0);
        if current.is_valid_at(SystemTime::now()) {
            return Some(current);
        }
        certificate::return_to_kept(&self.files, self.directory.node()).or(Some(current))
    }

    /// Stores the outcome of a step. Logs a failure if it is new, or its urgency has changed.
    fn report(&self, failure: Option<Failure>) {
        let before = std::mem::replace(&mut *self.failure.lock(), failure.clone());
        if let Some(failure) =
            failure.filter(|failure| before.is_none_or(|before| before.is_urgent != failure.is_urgent))
        {
            tracing::warn!("{}", failure.text);
        }
    }

    async fn renew(&self, old: &Facts) -> Result<(), BoxError> {
        let node = self.directory.node();
        let certificate = match &self.issuer {
            Some(issuer) => issuer.sign_own(node, &old.names, &old.public_key, self.config().life)?,
            None => self.request().await?,
        };
        let now = SystemTime::now();
        // A valid certificate does not give way to one that is due for renewal at once.
        if let Some(new) = certificate::parse(&certificate)
            && old.is_valid_at(now)
            && now >= new.not_before + SKEW + lifetime(&new) / 3
            && let Some(mismatch) = ClockMismatch::find(&new, now)
        {
            return Err(mismatch.into());
        }
        let identity = block_in_place(|| install(&self.files, node, &certificate))?;
        tracing::info!(until = date(identity.expires()), "this node's certificate was renewed");
        Ok(())
    }

    /// Requests a certificate at each address of the issuer, until one gives it.
    async fn request(&self) -> Result<String, BoxError> {
        let mut failures = Vec::new();
        for server in self.servers() {
            let own = block_in_place(|| Credentials::read(&self.files.certificate, &self.files.key))?;
            let pins = block_in_place(|| tls::pins(&self.files.ca))?;
            failures.push(match tls::ask(&server, pins, own, &Request::Renew {}).await {
                Ok((Reply::Renewed(certificate), _)) => return Ok(certificate),
                Ok((Reply::Refused(reason), _)) => format!("{server} refuses: {reason}"),
                Ok((Reply::Welcome(_), _)) => format!("{server} sent the wrong reply"),
                Err(error) => error.to_string(),
            });
        }
        Err(failures.join("; ").into())
    }

    /// Has new connections use the certificate in the file. `smartswitch join` may have replaced it, too.
    fn apply(&self, is_renewed: bool) -> Result<(), BoxError> {
        let identity = Identity::open(&self.files).map_err(|error| error.for_joined_node())?;
        match self.directory.endpoint() {
            Some(endpoint) if is_renewed || endpoint.certificate_expires() != identity.expires() => {
                Ok(endpoint.reload(identity)?)
            }
            _ => Ok(()),
        }
    }
}

/// Returns the time from a certificate's signing to its end.
fn lifetime(certificate: &Facts) -> Duration {
    certificate.not_after.duration_since(certificate.not_before + SKEW).unwrap_or_default()
}

/// Waits until somebody sets the clock, as NTP does after a boot.
async fn clock_is_set() {
    let began = Instant::now();
    let began_by_clock = SystemTime::now();
    loop {
        tokio::time::sleep(CLOCK_PAUSE).await;
        let expected = began_by_clock + began.elapsed();
        if !(expected - CLOCK_PAUSE..expected + CLOCK_PAUSE).contains(&SystemTime::now()) {
            return;
        }
    }
}
