//! Keeps this node's certificate valid. It is renewed after a third of its lifetime, so the issuer may be down for the other two thirds.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use fabric_quic::pki::files::{self, Readers};
use fabric_quic::pki::{Facts, SKEW, date, facts};
use fabric_quic::{Files, Identity};
use naming::{HostPort, NodeId};
use naming_directory_part::Directory;
use node_join::message::{Reply, Request};
use node_part::BoxError;
use tokio::sync::watch;
use tokio::task::block_in_place;

use super::issuer::Issuer;
use super::kind::{Config, Role};
use super::part::lock;
use super::published;
use super::tls::{self, Credentials};

/// The node looks at its certificate a hundred times in its lifetime, within these limits for the pause.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Maximum pause while the certificate is not valid yet, and the node is therefore cut off.
const CUT_OFF_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct Renewal {
    config: watch::Sender<Config>,
    files: Files,
    directory: Arc<Directory>,
    /// The issuer signs its own certificate.
    issuer: Option<Arc<Issuer>>,
    failure: Mutex<Option<Failure>>,
}

/// The reason why the last renewal failed.
#[derive(Clone, PartialEq)]
pub(super) struct Failure {
    pub(super) text: String,
    /// Whether less than a third of the certificate's lifetime is left, or it is not valid yet.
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
        lock(&self.failure).clone()
    }

    pub(super) fn describe(&self) -> String {
        let until = self.directory.endpoint().map(|endpoint| date(endpoint.certificate_expires()));
        let until = until.map(|until| format!(" is valid until {until}, and")).unwrap_or_default();
        match self.servers().first() {
            None => format!("the certificate{until} is renewed by this node's CA"),
            Some(server) => format!("the certificate{until} is renewed at {server}"),
        }
    }

    pub(super) async fn keep(self: Arc<Self>) {
        let mut configured = self.config.subscribe();
        loop {
            let pause = self.step().await;
            _ = tokio::time::timeout(pause, configured.changed()).await;
        }
    }

    /// Renews the certificate if it is due. Returns the pause until the next look.
    async fn step(&self) -> Duration {
        // The directory reports a certificate that cannot be read.
        let Ok(old) = block_in_place(|| facts(&self.files.certificate)).map(|mut chain| chain.swap_remove(0))
        else {
            return MAX_PAUSE;
        };
        let (issued, now) = (old.not_before + SKEW, SystemTime::now());
        let mut life = old.not_after.duration_since(issued).unwrap_or_default();
        if self.issuer.is_some() {
            life = life.min(self.config().life);
        }
        // A certificate that is not valid yet was signed by a clock that was ahead.
        let is_early = now < old.not_before;
        let has_new_ca =
            self.issuer.as_ref().is_some_and(|issuer| issuer.ca().authority.facts().subject != old.issuer);
        let is_due = is_early || has_new_ca || now >= issued + life / 3;
        let renewed = if is_due { self.renew(&old).await } else { Ok(()) };
        let (verb, time) = if is_early { ("only begins", old.not_before) } else { ("ends", old.not_after) };
        let failure =
            renewed.and_then(|()| block_in_place(|| self.apply(is_due))).err().map(|error| Failure {
                text: format!("the certificate {verb} at {}, and renewing it failed: {error}", date(time)),
                is_urgent: is_early || now + life / 3 >= old.not_after,
            });
        let before = std::mem::replace(&mut *lock(&self.failure), failure.clone());
        if let Some(failure) =
            failure.filter(|failure| before.is_none_or(|before| before.is_urgent != failure.is_urgent))
        {
            tracing::warn!("{}", failure.text);
        }
        (life / 100).clamp(MIN_PAUSE, if is_early { CUT_OFF_PAUSE } else { MAX_PAUSE })
    }

    async fn renew(&self, old: &Facts) -> Result<(), BoxError> {
        let node = self.directory.node();
        let certificate = match &self.issuer {
            Some(issuer) => issuer.sign_own(node, &old.names, &old.public_key, self.config().life)?,
            None => self.request().await?,
        };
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
        let identity = Identity::open(&self.files)?;
        match self.directory.endpoint() {
            Some(endpoint) if is_renewed || endpoint.certificate_expires() != identity.expires() => {
                Ok(endpoint.reload(identity)?)
            }
            _ => Ok(()),
        }
    }
}

/// Replaces a node's certificate, but only by one that works with its key, its CA and its clock.
pub(super) fn install(files: &Files, node: NodeId, certificate: &str) -> Result<Identity, BoxError> {
    let trial = Files { certificate: files.certificate.with_extension("next"), ..files.clone() };
    files::replace(&trial.certificate, certificate, Readers::All)?;
    let identity = Identity::open(&trial).and_then(|identity| identity.must_be(node).map(|()| identity));
    _ = std::fs::remove_file(&trial.certificate);
    let identity = identity.map_err(|error| {
        format!("the new certificate does not work, so compare the clocks of both nodes: {error}")
    })?;
    files::replace(&files.certificate, certificate, Readers::All)?;
    Ok(identity)
}
