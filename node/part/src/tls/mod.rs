//! TLS 1.2 and 1.3 to clients and to servers, with rustls.
//!
//! Sessions are resumed in both directions. Early data is refused, because an attacker who records it can send it again. Parts
//! hold a [`Stream`], which is plain TCP or TLS.
//!
//! | module | what it is |
//! |---|---|
//! | `files` | certificates and keys in PEM files |
//! | `renewal` | reads the files again |
//! | `stream` | one connection, plain or not |

mod files;
mod renewal;
mod stream;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use naming::Digest;
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::{ServerSessionMemoryCache, WebPkiClientVerifier};
use tokio_rustls::rustls::{ClientConfig, HandshakeKind, RootCertStore, ServerConfig};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

use files::File;
pub use files::TlsError;
use renewal::Renewable;
pub use renewal::renew_all;
pub use stream::Stream;

/// Has all libraries of the program use `ring` for TLS, unless another library was chosen before.
pub fn install_provider() {
    _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// `[embedded.tls]`, `[pool.tls]`, `[route.tls]`: TLS to clients.
#[derive(Clone, Debug, PartialEq)]
pub struct Tls {
    /// PEM file with the listener's certificate and those that signed it.
    pub certificate: PathBuf,
    /// PEM file with the certificate's private key.
    pub key: PathBuf,
    /// PEM file with the authority that signs the certificates of clients. Without it clients need none.
    pub client_ca: Option<PathBuf>,
}

impl Tls {
    /// Returns the CA of which clients need a certificate.
    pub fn demanded_ca(&self) -> Option<ClientCa> {
        self.client_ca.as_ref().map(|path| ClientCa(Digest::of(path.as_os_str().as_encoded_bytes())))
    }
}

/// Identifies a `client_ca` by its path, so that it stays the same when the file is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientCa(pub Digest);

/// `[pool.server_tls]`: TLS to servers.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerTls {
    /// PEM file with the authority that signs the servers' certificates.
    pub ca: PathBuf,
    /// PEM files with the certificate that the node shows to servers, and its private key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Name in the servers' certificates, if it is not the host of each server's address.
    pub server_name: Option<ServerName<'static>>,
}

/// How long a client may take for its handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Sessions of TLS 1.2 clients without tickets that can be resumed.
const KEPT_SESSIONS: usize = 4096;

/// The listening side.
pub struct Acceptor {
    tls: Arc<Renewable<ServerConfig>>,
    /// The CA of which clients need a certificate.
    pub client_ca: Option<ClientCa>,
}

impl Acceptor {
    /// Reads the files of `section`, such as `[pool.tls]`.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what to do.
    pub fn open(tls: &Tls, section: &str) -> Result<Self, TlsError> {
        let (files, section) = (tls.clone(), section.to_owned());
        Ok(Self { tls: Renewable::open(move || Self::read(&files, &section))?, client_ca: tls.demanded_ca() })
    }

    fn read(tls: &Tls, section: &str) -> Result<ServerConfig, TlsError> {
        let certificate = File { section, key: "certificate", path: &tls.certificate };
        let key = File { section, key: "key", path: &tls.key };
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().map_err(|error| key.unfit(error))?;
        let builder = match &tls.client_ca {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let file = File { section, key: "client_ca", path };
                let verifier = WebPkiClientVerifier::builder_with_provider(roots(file)?, provider());
                builder.with_client_cert_verifier(verifier.build().map_err(|error| file.unfit(error))?)
            }
        };
        let mut config = builder
            .with_single_cert(certificate.certificates()?, key.key()?)
            .map_err(|error| certificate.unfit(error))?;
        config.session_storage = ServerSessionMemoryCache::new(KEPT_SESSIONS);
        config.ticketer = ring::Ticketer::new().map_err(|error| certificate.unfit(error))?;
        Ok(config)
    }

    /// Does the handshake on a connection that was accepted.
    ///
    /// # Errors
    /// If the client does not go through with it, or not in time.
    pub async fn accept(&self, tcp: TcpStream) -> io::Result<Stream> {
        self.accept_offering(tcp, None).await
    }

    /// Like [`Self::accept`], but chooses `protocol` by ALPN if the client names it. Other clients get no ALPN, whatever they name.
    pub(crate) async fn accept_offering(
        &self,
        tcp: TcpStream,
        protocol: Option<&[u8]>,
    ) -> io::Result<Stream> {
        let handshake = async {
            let (start, mut config) =
                (LazyConfigAcceptor::new(Default::default(), tcp).await?, self.tls.current());
            if let Some(chosen) =
                start.client_hello().alpn().into_iter().flatten().find(|name| Some(*name) == protocol)
            {
                Arc::make_mut(&mut config).alpn_protocols = vec![chosen.to_vec()];
            }
            start.into_stream(config).await
        };
        Ok(Stream::Tls(Box::new(tokio::time::timeout(HANDSHAKE, Box::pin(handshake)).await??.into())))
    }
}

/// The connecting side.
pub struct Connector {
    tls: Arc<Renewable<ClientConfig>>,
    /// The name that the servers' certificates must be for; without one the host of each server's address.
    name: Option<ServerName<'static>>,
}

impl Connector {
    /// Reads the files of `section`, such as `[pool.server_tls]`.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what to do.
    pub fn open(tls: &ServerTls, section: &str) -> Result<Self, TlsError> {
        let (files, section) = (tls.clone(), section.to_owned());
        Ok(Self {
            tls: Renewable::open(move || Self::read(&files, &section))?,
            name: tls.server_name.clone(),
        })
    }

    fn read(tls: &ServerTls, section: &str) -> Result<ClientConfig, TlsError> {
        let ca = File { section, key: "ca", path: &tls.ca };
        let builder = ClientConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().map_err(|error| ca.unfit(error))?;
        let builder = builder.with_root_certificates(roots(ca)?);
        let config = match &tls.identity {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let certificate = File { section, key: "certificate", path: certificate };
                let key = File { section, key: "key", path: key };
                let mut config = builder
                    .with_client_auth_cert(certificate.certificates()?, key.key()?)
                    .map_err(|error| certificate.unfit(error))?;
                // memcached breaks the handshake off if a client with a certificate resumes a session: it gives OpenSSL
                // no session id context.
                config.resumption = Resumption::disabled();
                config
            }
        };
        Ok(config)
    }

    /// Does the handshake on a connection to the server at `address`, which is `HOST:PORT`.
    ///
    /// # Errors
    /// If the server does not go through with it, or is not who it should be.
    pub async fn connect(&self, tcp: TcpStream, address: &str) -> io::Result<Stream> {
        let name = match &self.name {
            Some(name) => name.clone(),
            None => host(address)?,
        };
        Ok(Stream::Tls(Box::new(TlsConnector::from(self.tls.current()).connect(name, tcp).await?.into())))
    }
}

/// The host of `HOST:PORT`, as a certificate names it.
fn host(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ServerName::try_from(host).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

/// Returns the cryptography for TLS.
#[expect(deprecated, reason = "ring has no post-quantum key exchange; Cargo.toml says why it stays")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn roots(file: File<'_>) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in file.certificates()? {
        roots.add(certificate).map_err(|error| file.unfit(error))?;
    }
    Ok(Arc::new(roots))
}

impl Stream {
    /// Whether an earlier TLS session was resumed.
    pub fn is_resumed(&self) -> bool {
        match self {
            Stream::Plain(_) => false,
            Stream::Tls(tls) => tls.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_for_the_host_of_an_address() {
        let name = |address: &str| host(address).unwrap().to_str().into_owned();
        assert_eq!(name("mc1.example:11211"), "mc1.example");
        assert_eq!(name("10.0.0.1:11211"), "10.0.0.1");
        assert_eq!(name("[fd00::1]:11211"), "fd00::1");
        assert!(host("a b:1").is_err());
    }
}
