//! Who this node is, and whom it believes: its certificate and key, and the authorities of all nodes.
//!
//! TLS 1.3 only, with certificates from both sides on every connection: sessions are not resumed, so no ticket
//! outlives a certificate.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use naming::NodeId;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use ring::hmac;
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring as ring_provider};
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::node_name::{self, NoNode};
use crate::pki::{Authority, Facts, PkiError};
use crate::tcp;

/// The name of the protocol between nodes. A peer that does not offer it fails the handshake.
const ALPN: &[u8] = b"smartswitch/2";

/// The files of an identity, all in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// Certificates of the authorities that are believed. Two while one takes the other's place.
    pub ca: PathBuf,
    /// The node's certificate, followed by those between it and an authority, if there are any.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

/// The files make no identity.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum IdentityError {
    #[error("cannot read {}: {source}; check the path and who may read it", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{} holds no {wanted}; give a PEM file with one, starting with \
         `-----BEGIN ...-----`", path.display())]
    Empty { path: PathBuf, wanted: &'static str },
    #[error("cannot use {}: {reason}; `smartswitch pki show FILE` says what is in a certificate", path.display())]
    Unfit { path: PathBuf, reason: String },
    #[error("the certificate in {} expired at {}; if this machine's clock is right, renew it: `smartswitch pki node DIR --id {node} --renew`", path.display(), crate::pki::date(*at))]
    Expired { path: PathBuf, node: NodeId, at: SystemTime },
    #[error("the certificate in {} is not valid before {}; correct this machine's clock, or renew the \
         certificate if it was signed with a wrong one", path.display(), crate::pki::date(*at))]
    NotValidYet { path: PathBuf, at: SystemTime },
    #[error("the certificate in {} is not a node certificate: {reason}", path.display())]
    NoNode { path: PathBuf, reason: NoNode },
    #[error(
        "the certificate in {} is for node {found}, but this is node {own}; use the files that `smartswitch pki node DIR --id {own}` makes, or run this node as {found}", path.display()
    )]
    OtherNode { path: PathBuf, found: NodeId, own: NodeId },
    #[error(transparent)]
    Signing(#[from] PkiError),
    #[error("{} does not validate the certificates that the CA in {} signs: {reason}; give a valid CA with \
         its chain, and add its root to `ca`", ca.display(), signer.display())]
    UntrustedSigner { ca: PathBuf, signer: PathBuf, reason: String },
}

impl IdentityError {
    /// Returns the message for a node that gets its certificates from an issuer, and not from `smartswitch pki`.
    pub fn for_joined_node(&self) -> String {
        match self {
            Self::Expired { path, at, .. } => format!(
                "the certificate in {} expired at {}; if this machine's clock is right, run `smartswitch join` with a new token",
                path.display(),
                crate::pki::date(*at)
            ),
            Self::NotValidYet { path, at } => format!(
                "the certificate in {} is not valid before {}; correct this machine's clock, and if it is \
                 right, the node renews the certificate by itself",
                path.display(),
                crate::pki::date(*at)
            ),
            Self::OtherNode { path, found, own } => format!(
                "the certificate in {} is for node {found}, but this is node {own}; set `id = \"{found}\"` in [node]",
                path.display()
            ),
            other => other.to_string(),
        }
    }
}

/// A node's certificate and key, and the authorities it believes.
#[derive(Clone)]
pub struct Identity {
    node: NodeId,
    expires: SystemTime,
    verifier: Arc<dyn ClientCertVerifier>,
    client: Arc<QuicClientConfig>,
    server: Arc<QuicServerConfig>,
    tcp_client: Arc<ClientConfig>,
    tcp_server: Arc<ServerConfig>,
    secret: hmac::Key,
    certificate: PathBuf,
}

impl Identity {
    /// Reads `files` and checks that other nodes will believe them: the certificate names a node, is signed by one of
    /// the authorities, valid now, and of this key.
    ///
    /// # Errors
    /// [`IdentityError`] names the file and what to do.
    pub fn open(files: &Files) -> Result<Self, IdentityError> {
        Self::new(files, certificates(&files.certificate)?, private_key(&files.key)?)
    }

    /// Makes a new key and a certificate for `node`, which exist only in memory. `files` has the certificate and the key of the CA
    /// that signs, in place of the node's.
    ///
    /// # Errors
    /// If the CA cannot sign, or if other nodes would not trust it.
    pub fn sign(files: &Files, node: NodeId, lifetime: Duration) -> Result<Self, IdentityError> {
        let Files { ca, certificate: signer, key: ca_key } = files;
        let (chain, key) = Authority::from_files(signer, ca_key)?.issue_in_memory(node, lifetime)?;
        if let Err(reason) =
            verifier(ca, roots(ca)?)?.verify_client_cert(&chain[0], &chain[1..], UnixTime::now())
        {
            return Err(IdentityError::UntrustedSigner {
                ca: ca.clone(),
                signer: signer.clone(),
                reason: reason.to_string(),
            });
        }
        // The secret must outlast the node's key, so that a restarted node can reset the connections of its previous process.
        let ca_secret = hmac::Key::new(hmac::HMAC_SHA256, private_key(ca_key)?.secret_der());
        let secret = hmac::sign(&ca_secret, node_name::dns_name(node).as_bytes());
        Ok(Self {
            secret: hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref()),
            ..Self::new(files, chain, key)?
        })
    }

    fn new(
        files: &Files,
        chain: Vec<CertificateDer<'static>>,
        secret_key: PrivateKeyDer<'static>,
    ) -> Result<Self, IdentityError> {
        let Files { ca, certificate, key } = files;
        let node = node_name::of_certificate(&chain[0])
            .map_err(|reason| IdentityError::NoNode { path: certificate.clone(), reason })?;

        let roots = roots(ca)?;
        let verifier = verifier(ca, Arc::clone(&roots))?;
        let checked = verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
        let expires = expiry(&chain).map_err(|error| unfit(certificate, error))?;
        if expires < SystemTime::now() {
            return Err(IdentityError::Expired { path: certificate.clone(), node, at: expires });
        }
        if let Some(own) = Facts::of(&chain[0])
            && SystemTime::now() < own.not_before
        {
            return Err(IdentityError::NotValidYet { path: certificate.clone(), at: own.not_before });
        }
        checked.map_err(|error| unfit(certificate, error))?;

        let secret = hmac::Key::new(hmac::HMAC_SHA256, secret_key.secret_der());
        let mut tcp_server = server(Arc::clone(&verifier), chain.clone(), secret_key.clone_key())
            .map_err(|error| unfit(key, error))?;
        let mut tcp_client = client(roots, chain, secret_key).map_err(|error| unfit(key, error))?;
        let server = QuicServerConfig::try_from(tcp_server.clone()).map_err(|error| unfit(key, error))?;
        let client = QuicClientConfig::try_from(tcp_client.clone()).map_err(|error| unfit(key, error))?;
        tcp_server.alpn_protocols = vec![tcp::wire::ALPN.to_vec()];
        tcp_client.alpn_protocols = vec![tcp::wire::ALPN.to_vec()];
        Ok(Self {
            node,
            expires,
            verifier,
            client: Arc::new(client),
            server: Arc::new(server),
            tcp_client: Arc::new(tcp_client),
            tcp_server: Arc::new(tcp_server),
            secret,
            certificate: certificate.clone(),
        })
    }

    /// The node that the certificate names.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// When the certificate, or one between it and its authority, ends.
    pub fn expires(&self) -> SystemTime {
        self.expires
    }

    /// Whose certificates these are, the node's first, if the authorities vouch for them now, and until when.
    pub(crate) fn verify(&self, chain: &[CertificateDer<'_>]) -> Result<(NodeId, SystemTime), String> {
        let (first, between) = chain.split_first().ok_or("it showed no certificate")?;
        let checked = self.verifier.verify_client_cert(first, between, UnixTime::now());
        checked.map_err(|error| error.to_string())?;
        let node = node_name::of_certificate(first).map_err(|error| error.to_string())?;
        Ok((node, expiry(chain)?))
    }

    /// Checks that the certificate names `own`.
    ///
    /// # Errors
    /// If it names another node.
    pub fn must_be(&self, own: NodeId) -> Result<(), IdentityError> {
        if self.node == own {
            return Ok(());
        }
        Err(IdentityError::OtherNode { path: self.certificate.clone(), found: self.node, own })
    }

    pub(crate) fn client(&self) -> Arc<QuicClientConfig> {
        Arc::clone(&self.client)
    }

    pub(crate) fn server(&self) -> Arc<QuicServerConfig> {
        Arc::clone(&self.server)
    }

    pub(crate) fn tcp_client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.tcp_client)
    }

    pub(crate) fn tcp_server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.tcp_server)
    }

    /// A key for `purpose` that is the same each time the node starts with these files.
    pub(crate) fn lasting_key(&self, purpose: &str) -> [u8; 32] {
        let mut key = [0; 32];
        key.copy_from_slice(hmac::sign(&self.secret, purpose.as_bytes()).as_ref());
        key
    }
}

fn server(
    verifier: Arc<dyn ClientCertVerifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    // The server chooses the first of its names that the client offers.
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

fn client(
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Prefers AES-128-GCM, as browsers do. It has ten rounds, and AES-256 fourteen.
#[expect(deprecated, reason = "ring has no post-quantum key exchange; Cargo.toml says why it stays")]
fn provider() -> Arc<CryptoProvider> {
    let mut provider = ring_provider::default_provider();
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

fn verifier(ca: &Path, roots: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, IdentityError> {
    WebPkiClientVerifier::builder_with_provider(roots, provider()).build().map_err(|error| unfit(ca, error))
}

fn roots(path: &Path) -> Result<Arc<RootCertStore>, IdentityError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|error| unfit(path, error))?;
    }
    Ok(Arc::new(roots))
}

/// The earliest end of all of them.
fn expiry(chain: &[CertificateDer<'_>]) -> Result<SystemTime, String> {
    let ends = chain.iter().map(|certificate| {
        let (_, certificate) = X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
        let seconds = certificate.validity().not_after.timestamp();
        Ok(SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
    });
    ends.collect::<Result<Vec<_>, String>>()?.into_iter().min().ok_or_else(|| "no certificate".to_owned())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let pem = read(path)?;
    let certificates: Result<Vec<_>, PemError> = CertificateDer::pem_slice_iter(&pem).collect();
    match certificates.map_err(|error| unfit(path, error))? {
        none if none.is_empty() => Err(IdentityError::Empty { path: path.to_owned(), wanted: "certificate" }),
        certificates => Ok(certificates),
    }
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, IdentityError> {
    PrivateKeyDer::from_pem_slice(&read(path)?).map_err(|error| match error {
        PemError::NoItemsFound => {
            IdentityError::Empty { path: path.to_owned(), wanted: "private key without a passphrase" }
        }
        error => unfit(path, error),
    })
}

fn read(path: &Path) -> Result<Vec<u8>, IdentityError> {
    node_budget::small_file::read(path)
        .map_err(|source| IdentityError::Unreadable { path: path.to_owned(), source })
}

fn unfit(path: &Path, reason: impl Display) -> IdentityError {
    IdentityError::Unfit { path: path.to_owned(), reason: reason.to_string() }
}
