//! Both ends of a connection to the issuer: TLS 1.3 with a certificate from each side.
//!
//! The server shows the CA's own certificate. The client compares it with its pin, so only the holder of the CA's key gets a request.
//! The client shows any certificate. The handshake proves that it has that private key, and the issuer decides the rest.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use naming::HostPort;
use node_join::message::{ALPN, Malformed, Message, Reply, Request, decode, encode};
use node_join::{Sha256, sha256};
use node_part::BoxError;
use node_part::tls::provider;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::verify_tls13_signature;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    ServerConfig, SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The time for a whole connection, at both ends.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// A busy issuer closes new connections. A client tries so often, with this pause.
const ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(1);

const WRONG_CA: Error = Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure);

/// The reason why there is no reply.
#[derive(Debug, thiserror::Error)]
pub(super) enum AskError {
    #[error(
        "cannot connect to {0}: {1}; check that the first node runs, and that no firewall blocks this TCP port"
    )]
    Unreachable(HostPort, io::Error),
    #[error(
        "the server at {0} does not have the expected CA, so nothing was sent to it; it may belong to another fabric"
    )]
    WrongCa(HostPort),
    #[error("the connection to {0} failed: {1}; check that this is `listen` in [join] of the first node")]
    Broken(HostPort, io::Error),
}

/// A certificate and its private key.
pub(super) struct Credentials {
    pub(super) certificate: CertificateDer<'static>,
    pub(super) key: PrivateKeyDer<'static>,
}

impl Credentials {
    pub(super) fn read(certificate: &Path, key: &Path) -> Result<Self, BoxError> {
        Ok(Self { certificate: read_pem(certificate)?, key: read_pem(key)? })
    }
}

/// Reads the first certificate or key in a file.
pub(super) fn read_pem<T: PemObject>(path: &Path) -> Result<T, BoxError> {
    parse_pem(path, T::from_pem_slice)
}

/// Returns the pins of the CAs in a file.
pub(super) fn pins(ca: &Path) -> Result<Vec<Sha256>, BoxError> {
    parse_pem(ca, |pem| CertificateDer::pem_slice_iter(pem).map(|ca| Ok(sha256(&ca?))).collect())
}

fn parse_pem<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Result<T, pem::Error>) -> Result<T, BoxError> {
    let parsed = node_budget::small_file::read(path).map_err(pem::Error::Io).and_then(|pem| parse(&pem));
    Ok(parsed.map_err(|error| format!("cannot use {}: {error}", path.display()))?)
}

/// Returns the issuer's end. Sessions are not resumed, so each client proves its key.
pub(super) fn acceptor(ca: Credentials) -> Result<TlsAcceptor, Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(AnyKey))
        .with_single_cert(vec![ca.certificate], ca.key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config).into())
}

/// Sends a request to an issuer whose CA has one of the `pins`. Returns the reply, and the address from which this machine reached it.
pub(super) async fn ask(
    server: &HostPort,
    pins: Vec<Sha256>,
    own: Credentials,
    request: &Request,
) -> Result<(Reply, IpAddr), BoxError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Pinned(pins)))
        .with_client_auth_cert(vec![own.certificate], own.key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    for _ in 1..ATTEMPTS {
        match ask_once(&connector, server, request).await {
            Err(AskError::Broken(_, error)) if is_closed(&error) => sleep(PAUSE).await,
            outcome => return Ok(outcome?),
        }
    }
    Ok(ask_once(&connector, server, request).await?)
}

fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

async fn ask_once(
    connector: &TlsConnector,
    server: &HostPort,
    request: &Request,
) -> Result<(Reply, IpAddr), AskError> {
    let tcp = in_time(TcpStream::connect(server.to_string()))
        .await
        .map_err(|error| AskError::Unreachable(server.clone(), error))?;
    let exchange = async {
        let own = tcp.local_addr()?.ip();
        let mut tls = connector.connect(tcp.peer_addr()?.ip().into(), tcp).await?;
        send(&mut tls, request).await?;
        Ok((receive(&mut tls).await?.map_err(io::Error::other)?, own))
    };
    in_time(exchange).await.map_err(|error| {
        match error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) {
            Some(cause) if *cause == WRONG_CA => AskError::WrongCa(server.clone()),
            _ => AskError::Broken(server.clone(), error),
        }
    })
}

/// Limits `work` to [`TIMEOUT`].
pub(super) async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(TIMEOUT, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Sends a message, and ends this direction of the connection.
pub(super) async fn send(tls: &mut (impl AsyncWrite + Unpin), message: &impl Message) -> io::Result<()> {
    tls.write_all(&encode(message)).await?;
    tls.shutdown().await
}

pub(super) async fn receive<M: Message>(
    tls: &mut (impl AsyncRead + Unpin),
) -> io::Result<Result<M, Malformed>> {
    let mut bytes = Vec::new();
    tls.take(M::MAX_BYTES as u64 + 1).read_to_end(&mut bytes).await?;
    Ok(decode(&bytes))
}

/// Accepts the server whose certificate has one of these digests.
#[derive(Debug)]
struct Pinned(Vec<Sha256>);

/// Accepts each client that has the key of its certificate.
#[derive(Debug)]
struct AnyKey;

/// The methods that both verifiers share: they check the signature of the handshake as rustls does.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = provider().signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.contains(&sha256(certificate)).then(ServerCertVerified::assertion).ok_or(WRONG_CA)
    }

    verify_signatures!();
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
