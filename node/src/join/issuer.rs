//! The CA and the ledger, which are files in one folder. All methods block.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use fabric_quic::pki::files::{self, Readers};
use fabric_quic::pki::{Authority, Facts, SKEW, Validity, date};
use naming::{HostPort, NodeId};
use node_join::ledger::{Ledger, Refusal, Term};
use node_join::{Id, Sha256, Token, sha256};
use node_part::BoxError;
use parking_lot::{Mutex, MutexGuard};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;

use super::tls::{self, Credentials};
use super::unix;

/// The name of the ledger's file.
pub(super) const LEDGER: &str = "ledger.json";

/// The time for which the issuer signs nothing while its clock is before the CA's beginning. NTP corrects a clock sooner. After that
/// it signs, because the clock may be right: it may have been ahead when the CA was made.
const CLOCK_GRACE: Duration = Duration::from_secs(120);

pub(super) struct Issuer {
    ca: Mutex<Arc<Ca>>,
    ledger: Mutex<Ledger>,
    folder: PathBuf,
    /// The time at which a request first found the clock before the CA's beginning.
    behind_since: Mutex<Option<Instant>>,
}

/// The CA that signs: the first certificate in `ca.crt`, with `ca.key`.
pub(super) struct Ca {
    pub(super) acceptor: TlsAcceptor,
    /// All certificates in `ca.crt`, in PEM.
    pub(super) pem: String,
    pub(super) authority: Authority,
    pin: Sha256,
    /// Checks that the CA has signed a certificate, and that it is valid.
    verifier: Arc<dyn ClientCertVerifier>,
}

impl Ca {
    fn open(folder: &Path) -> Result<Arc<Self>, BoxError> {
        let is_missing = |path: &PathBuf| path.try_exists().is_ok_and(|exists| !exists);
        if let Some(path) = [folder.join("ca.crt"), folder.join("ca.key")].into_iter().find(is_missing) {
            let remedy = "copy it from the issuer's backup, or replace `listen` in [join] by `server`";
            return Err(format!("the issuer needs {}; {remedy}", path.display()).into());
        }
        let authority = Authority::open(folder)?;
        let own = Credentials::read(&folder.join("ca.crt"), &folder.join("ca.key"))?;
        let mut roots = RootCertStore::empty();
        roots.add(own.certificate.clone())?;
        Ok(Arc::new(Self {
            pin: sha256(&own.certificate),
            acceptor: tls::acceptor(own)?,
            pem: node_budget::small_file::read_to_string(folder.join("ca.crt"))?,
            authority,
            verifier: WebPkiClientVerifier::builder_with_provider(roots.into(), node_part::tls::provider())
                .build()?,
        }))
    }

    /// No certificate outlives the CA.
    fn term(&self, life: Duration) -> Result<(Validity, Term), BoxError> {
        let now = SystemTime::now();
        let until = (now + life).min(self.authority.facts().not_after);
        if until <= now {
            let remedy = "correct the issuer's clock, or replace the CA";
            return Err(format!("the CA has expired at {}; {remedy}", date(until)).into());
        }
        Ok((Validity { from: now - SKEW, until }, Term { now: unix(now), until: unix(until) }))
    }

    /// Checks that the CA has signed a certificate, and that it is valid at `time`.
    fn verify(&self, certificate: &CertificateDer<'_>, time: SystemTime) -> Result<(), BoxError> {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(unix(time)));
        self.verifier.verify_client_cert(certificate, &[], time)?;
        Ok(())
    }
}

impl Issuer {
    pub(super) fn open(folder: &Path) -> Result<Self, BoxError> {
        let (ca, ledger_file) = (Ca::open(folder)?, folder.join(LEDGER));
        let ledger = match std::fs::read(&ledger_file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Ledger::default()),
            bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };
        let remedy = "restore it, or remove it to forget all tokens";
        let ledger =
            ledger.map_err(|error| format!("cannot use {}: {error}; {remedy}", ledger_file.display()))?;
        Ok(Self {
            ca: Mutex::new(ca),
            ledger: Mutex::new(ledger),
            folder: folder.to_owned(),
            behind_since: Mutex::default(),
        })
    }

    pub(super) fn ca(&self) -> Arc<Ca> {
        Arc::clone(&self.ca.lock())
    }

    /// Returns a message with its remedy if the clock is before the CA's beginning.
    pub(super) fn clock_problem(&self) -> Option<String> {
        let begins = self.ca().authority.facts().not_before;
        if SystemTime::now() >= begins {
            return None;
        }
        let remedy = "correct it, unless the CA was made with a wrong clock";
        Some(format!(
            "the issuer's clock is behind, because its CA is not valid before {}; {remedy}",
            date(begins)
        ))
    }

    /// Returns the CA for a new signature. Fails during the [`CLOCK_GRACE`].
    fn signer(&self) -> Result<Arc<Ca>, BoxError> {
        let mut since = self.behind_since.lock();
        let Some(problem) = self.clock_problem() else {
            *since = None;
            return Ok(self.ca());
        };
        if since.get_or_insert_with(Instant::now).elapsed() < CLOCK_GRACE {
            return Err(problem.into());
        }
        Ok(self.ca())
    }

    /// Reads the CA's files again. After an error, the old CA stays in use.
    pub(super) fn reload(&self) -> Result<(), BoxError> {
        *self.ca.lock() = Ca::open(&self.folder)?;
        Ok(())
    }

    /// Notes the issuer's address if it is the first one. Returns whether the ledger comes from another address or node.
    pub(super) fn note_address(&self, node: NodeId, address: &HostPort) -> bool {
        let address = Some(address.to_string());
        if self.ledger().first_address.is_none() {
            // If the disk fails, the next start saves the address.
            _ = self.change(|ledger| Ok(std::mem::replace(&mut ledger.first_address, address.clone())));
        }
        let ledger = self.ledger();
        (ledger.first_address.is_some() && ledger.first_address != address)
            || ledger.nodes.contains_key(&Id(node))
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// Changes the ledger, and returns once that is on disk. An error changes nothing.
    pub(super) fn change<T>(
        &self,
        change: impl FnOnce(&mut Ledger) -> Result<T, Refusal>,
    ) -> Result<T, BoxError> {
        let mut ledger = self.ledger();
        let mut changed = ledger.clone();
        let outcome = change(&mut changed)?;
        files::replace(&self.folder.join(LEDGER), &serde_json::to_string(&changed)?, Readers::Owner)?;
        *ledger = changed;
        Ok(outcome)
    }

    /// Makes a token for an issuer at `server`.
    pub(super) fn create_token(&self, server: HostPort, ttl: Duration) -> Result<Token, BoxError> {
        let (mut secret, now) = ([0; 16], unix(SystemTime::now()));
        node_part::tls::provider()
            .secure_random
            .fill(&mut secret)
            .map_err(|_| "the system has no random numbers")?;
        let token = Token { secret, pin: self.signer()?.pin, server };
        self.change(|ledger| ledger.add_token(&token, now, now + ttl.as_secs()))?;
        Ok(token)
    }

    /// Returns the id and the certificate of a new node. The public key is that of the certificate that it has `shown`.
    /// If the CA has signed that certificate, the node keeps its id, even after the certificate's end.
    pub(super) fn join(
        &self,
        token: &Token,
        name: &str,
        shown: &CertificateDer<'_>,
        life: Duration,
    ) -> Result<(NodeId, String), BoxError> {
        let facts = Facts::of(shown).ok_or("the client's certificate cannot be read")?;
        let key = facts.public_key;
        let ca = self.signer()?;
        let certified = facts.node.filter(|_| ca.verify(shown, facts.not_before).is_ok());
        // The tokens of a replaced CA are still in the ledger.
        if token.pin != ca.pin {
            return Err(Refusal::UnknownToken.into());
        }
        let (validity, term) = ca.term(life)?;
        let node = self.change(|ledger| ledger.join(token, &key, certified, name, term))?;
        Ok((node, ca.authority.sign(node, &[], validity, &key)?))
    }

    /// Returns a new certificate with the id, the key and the names of the one that a node has `shown`.
    pub(super) fn renew(
        &self,
        shown: &CertificateDer<'_>,
        life: Duration,
    ) -> Result<(NodeId, String), BoxError> {
        let Some(Facts { node: Some(node), names, public_key, not_before, .. }) = Facts::of(shown) else {
            return Err("the certificate names no node".into());
        };
        let ca = self.signer()?;
        // A certificate that is not valid yet may have been signed while this node's clock was ahead.
        ca.verify(shown, not_before.max(SystemTime::now())).map_err(|error| {
            let remedy = "if the issuer's clock is right, run `smartswitch join` with a new token";
            format!("the certificate cannot be renewed ({error}); {remedy}")
        })?;
        let (validity, term) = ca.term(life)?;
        self.change(|ledger| ledger.renew(node, &public_key, term))?;
        Ok((node, ca.authority.sign(node, &names, validity, &public_key)?))
    }

    /// Returns a certificate for the issuer's own node, which the ledger does not list.
    pub(super) fn sign_own(
        &self,
        node: NodeId,
        names: &[String],
        key: &[u8],
        life: Duration,
    ) -> Result<String, BoxError> {
        let ca = self.signer()?;
        Ok(ca.authority.sign(node, names, ca.term(life)?.0, key)?)
    }
}
