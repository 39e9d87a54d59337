//! The CA and the ledger, which are files in one folder. All methods block.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use fabric_quic::pki::files::{self, Readers};
use fabric_quic::pki::{Authority, Facts, SKEW, Validity};
use naming::{HostPort, NodeId};
use node_join::ledger::{Ledger, Refusal, Term};
use node_join::{Id, Sha256, Token, sha256};
use node_part::BoxError;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;

use super::part::lock;
use super::tls::{self, Credentials};
use super::unix;

/// The name of the ledger's file.
pub(super) const LEDGER: &str = "ledger.json";

pub(super) struct Issuer {
    ca: Mutex<Arc<Ca>>,
    ledger: Mutex<Ledger>,
    folder: PathBuf,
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
        let authority = Authority::open(folder)?;
        let own = Credentials::read(&folder.join("ca.crt"), &folder.join("ca.key"))?;
        let mut roots = RootCertStore::empty();
        roots.add(own.certificate.clone())?;
        Ok(Arc::new(Self {
            pin: sha256(&own.certificate),
            acceptor: tls::acceptor(own)?,
            pem: std::fs::read_to_string(folder.join("ca.crt"))?,
            authority,
            verifier: WebPkiClientVerifier::builder_with_provider(roots.into(), tls::provider()).build()?,
        }))
    }

    /// No certificate outlives the CA.
    fn term(&self, life: Duration) -> Result<(Validity, Term), BoxError> {
        let now = SystemTime::now();
        let until = (now + life).min(self.authority.facts().not_after);
        if until <= now {
            return Err("the CA has expired".into());
        }
        Ok((Validity { from: now - SKEW, until }, Term { now: unix(now), until: unix(until) }))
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
        Ok(Self { ca: Mutex::new(ca), ledger: Mutex::new(ledger), folder: folder.to_owned() })
    }

    pub(super) fn ca(&self) -> Arc<Ca> {
        Arc::clone(&lock(&self.ca))
    }

    /// Reads the CA's files again. After an error, the old CA stays in use.
    pub(super) fn reload(&self) -> Result<(), BoxError> {
        *lock(&self.ca) = Ca::open(&self.folder)?;
        Ok(())
    }

    /// Notes the issuer's address if it is the first one. Returns whether the ledger comes from another address or node.
    pub(super) fn note_address(&self, node: NodeId, address: &HostPort) -> bool {
        let address = Some(address.to_string());
        if self.ledger().first_address.is_none() {
            // If the disk fails, the next change saves the address.
            _ = self.change(|ledger| Ok(std::mem::replace(&mut ledger.first_address, address.clone())));
        }
        let ledger = self.ledger();
        ledger.first_address != address || ledger.nodes.contains_key(&Id(node))
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the ledger, and returns once that is on disk. If the disk fails, a revocation still holds until a restart.
    pub(super) fn change<T>(
        &self,
        change: impl FnOnce(&mut Ledger) -> Result<T, Refusal>,
    ) -> Result<T, BoxError> {
        let mut ledger = self.ledger();
        let outcome = change(&mut ledger)?;
        files::replace(&self.folder.join(LEDGER), &serde_json::to_string(&*ledger)?, Readers::Owner)?;
        Ok(outcome)
    }

    /// Makes a token for an issuer at `server`.
    pub(super) fn create_token(&self, server: HostPort, ttl: Duration) -> Result<Token, BoxError> {
        let (mut secret, now) = ([0; 16], unix(SystemTime::now()));
        tls::provider().secure_random.fill(&mut secret).map_err(|_| "the system has no random numbers")?;
        let token = Token { secret, pin: self.ca().pin, server };
        self.change(|ledger| ledger.add_token(&token, now, now + ttl.as_secs()))?;
        Ok(token)
    }

    /// Returns the id and the certificate of a new node. Only the public key is taken from the certificate that it has `shown`.
    pub(super) fn join(
        &self,
        token: &Token,
        name: &str,
        shown: &CertificateDer<'_>,
        life: Duration,
    ) -> Result<(NodeId, String), BoxError> {
        let key = Facts::of(shown).ok_or("the client's certificate cannot be read")?.public_key;
        let ca = self.ca();
        // The tokens of a replaced CA are still in the ledger.
        if token.pin != ca.pin {
            return Err(Refusal::UnknownToken.into());
        }
        let (validity, term) = ca.term(life)?;
        let node = self.change(|ledger| ledger.join(token, &key, name, term))?;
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
        // A certificate that is not valid yet was signed while this node's clock was ahead.
        let time = UnixTime::since_unix_epoch(Duration::from_secs(unix(not_before.max(SystemTime::now()))));
        let ca = self.ca();
        ca.verifier.verify_client_cert(shown, &[], time).map_err(|error| {
            format!("the certificate cannot be renewed ({error}); run `smartswitch join` with a new token")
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
        let ca = self.ca();
        Ok(ca.authority.sign(node, names, ca.term(life)?.0, key)?)
    }
}
