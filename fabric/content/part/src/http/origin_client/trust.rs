//! Verifies the certificates of origins against those that the machine trusts.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, and webpki refuses a CA certificate as a server's certificate.
//! curl accepts it if that exact certificate is in the trust store, and so does the node.

use std::sync::Arc;

use node_part::tls::provider;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// Returns the TLS settings toward origins. They trust the machine's certificates, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
pub(crate) fn client_config() -> Result<ClientConfig, Error> {
    let loaded = rustls_native_certs::load_native_certs();
    loaded.errors.iter().for_each(|error| tracing::warn!(%error, "trusted certificates cannot be read"));
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new(loaded.certs)?))
        .with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    webpki: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl Verifier {
    fn new(trusted: Vec<CertificateDer<'static>>) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.clone());
        let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), provider()).build();
        let advice = "the machine has no CA certificates; install ca-certificates, or set SSL_CERT_FILE";
        Ok(Self { webpki: webpki.map_err(|_| Error::General(advice.to_owned()))?, trusted })
    }
}

/// Checks the validity period and the host name of a server certificate that is itself in the trust store.
/// The common name is used only if the certificate has no subject alternative names.
fn verify_trusted(der: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, certificate) =
        x509_parser::parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    let (validity, now) = (certificate.validity(), now.as_secs() as i64);
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let common = certificate.subject().iter_common_name().last().and_then(|common| common.as_str().ok());
    if matches!(certificate.subject_alternative_name(), Ok(None))
        && common.is_some_and(|common| common.eq_ignore_ascii_case(&name.to_str()))
    {
        return Ok(());
    }
    verify_server_name(&der.try_into()?, name)
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trusted.contains(certificate) {
            return verify_trusted(certificate, name, now).map(|()| ServerCertVerified::assertion());
        }
        self.webpki.verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_self_signed_certificate_must_be_trusted_current_and_for_the_host() {
        let [named, untrusted, unnamed] = [Some("a.example"), Some("a.example"), None].map(|name| {
            let mut parameters = CertificateParams::new(Vec::from_iter(name.map(str::to_owned))).unwrap();
            parameters.distinguished_name.push(DnType::CommonName, "common.example");
            parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            (parameters.not_before, parameters.not_after) =
                (date_time_ymd(2020, 1, 1), date_time_ymd(2030, 1, 1));
            parameters.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
        });
        let verifier = Verifier::new(vec![named.clone(), unnamed.clone()]).unwrap();
        for (certificate, host, year, is_valid) in [
            (&named, "a.example", 2025, true),
            (&named, "a.example", 2019, false),
            (&named, "a.example", 2031, false),
            (&named, "common.example", 2025, false),
            (&untrusted, "a.example", 2025, false),
            (&unnamed, "common.example", 2025, true),
            (&unnamed, "a.example", 2025, false),
        ] {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 24 * 3600));
            let verified = verifier.verify_server_cert(certificate, &[], &host.try_into().unwrap(), &[], now);
            assert_eq!(verified.is_ok(), is_valid, "{host} {year}: {verified:?}");
        }
    }
}
