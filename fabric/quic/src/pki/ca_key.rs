//! The private key of a CA, in the encodings that OpenSSL, Helm and cert-manager write.
//!
//! rcgen reads only PKCS#8. rustls also reads PKCS#1 and SEC1, so it loads the key and makes the signatures.

use std::path::Path;

use rcgen::{PublicKeyData, SignatureAlgorithm, SigningKey, SubjectPublicKeyInfo};
use rustls::SignatureScheme;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::Signer;

use super::{PkiError, files};

const UNSUPPORTED: &str = "it has no supported private key; give a PEM file without a passphrase, with RSA (2048, 3072 or 4096 bits), \
                           ECDSA (P-256 or P-384) or Ed25519";

pub(super) struct CaKey {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public: SubjectPublicKeyInfo,
}

impl CaKey {
    pub(super) fn read(path: &Path) -> Result<Self, PkiError> {
        Self::parse(&files::read(path)?)
            .ok_or_else(|| PkiError::Unfit { path: path.to_owned(), reason: UNSUPPORTED.to_owned() })
    }

    fn parse(pem: &str) -> Option<Self> {
        let key = any_supported_type(&PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?).ok()?;
        let public = SubjectPublicKeyInfo::from_der(&key.public_key()?).ok()?;
        let schemes = [
            (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
            (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
            (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
            (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
        ];
        let (signer, algorithm) = schemes
            .into_iter()
            .find_map(|(scheme, algorithm)| Some((key.choose_scheme(&[scheme])?, algorithm)))?;
        Some(Self { signer, algorithm, public })
    }
}

impl PublicKeyData for CaKey {
    fn der_bytes(&self) -> &[u8] {
        self.public.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl SigningKey for CaKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).or(Err(rcgen::Error::RemoteKeyError))
    }
}
