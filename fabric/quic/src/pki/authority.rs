//! Making certificates.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use naming::NodeId;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SerialNumber, SubjectPublicKeyInfo,
};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::ca_key::CaKey;
use super::files::{self, Readers};
use super::{Facts, PkiError, facts};
use crate::identity::Files;
use crate::node_name;

/// A certificate is valid for so long before it was made: clocks of other machines may be slow.
pub const SKEW: Duration = Duration::from_secs(300);
/// RFC 5280 lets serial numbers have 20 bytes, the first of them below 128.
const SERIAL_LEN: usize = 16;

/// From when to when a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Its first moment.
    pub from: SystemTime,
    /// Its last.
    pub until: SystemTime,
}

impl Validity {
    /// From five minutes ago, since clocks differ, for so many days from now.
    ///
    /// # Errors
    /// If that is beyond the calendar.
    pub fn days(days: u32) -> Result<Self, PkiError> {
        let now = SystemTime::now();
        let until =
            now.checked_add(Duration::from_secs(86_400 * u64::from(days))).ok_or(PkiError::TooLong)?;
        // Certificates have four digits for a year, and end 9999-12-31.
        let last = SystemTime::UNIX_EPOCH + Duration::from_secs(253_402_300_799);
        if until > last { Err(PkiError::TooLong) } else { Ok(Self { from: now - SKEW, until }) }
    }
}

/// An authority in its directory.
pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, CaKey>,
    facts: Facts,
    /// The certificates from this CA up to its root, without the root.
    intermediates: Vec<CertificateDer<'static>>,
}

impl Authority {
    /// Makes an authority in a directory that has none. It calls itself `name` and a random number: of authorities of the
    /// same name one could not tell whose a certificate is.
    ///
    /// # Errors
    /// If one is there, or the files cannot be written.
    pub fn create(dir: &Path, name: &str, validity: Validity) -> Result<Self, PkiError> {
        files::directory(dir)?;
        let (certificate_file, key_file) = (dir.join("ca.crt"), dir.join("ca.key"));
        let number = HEXLOWER.encode(&random::<4>()?);
        let mut params = params(&format!("{name} {number}"), vec![], validity)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(unmade)?;
        let certificate = params.self_signed(&key).map_err(unmade)?;
        if certificate_file.exists() {
            return Err(PkiError::Exists(certificate_file));
        }
        files::write_new(&key_file, &key.serialize_pem(), Readers::Owner)?;
        files::write_new(&certificate_file, &certificate.pem(), Readers::All)
            .inspect_err(|_| drop(std::fs::remove_file(&key_file)))?;
        Self::open(dir)
    }

    /// The authority in `dir`.
    ///
    /// # Errors
    /// If there is none, or its files cannot be used.
    pub fn open(dir: &Path) -> Result<Self, PkiError> {
        let (certificate_file, key_file) = (dir.join("ca.crt"), dir.join("ca.key"));
        if !certificate_file.exists() {
            return Err(PkiError::NoAuthority(dir.to_owned()));
        }
        Ok(Self { dir: dir.to_owned(), ..Self::from_files(&certificate_file, &key_file)? })
    }

    /// Opens the CA that has the key in `key_file`. Its certificate may be followed by its chain, or be part of a bundle of roots.
    pub(crate) fn from_files(certificate_file: &Path, key_file: &Path) -> Result<Self, PkiError> {
        let unfit = |path: &Path, reason| PkiError::Unfit { path: path.to_owned(), reason };
        let (mut chain, key) = (facts::certificates(certificate_file)?, CaKey::read(key_file)?);
        let public_key = key.subject_public_key_info();
        let own = chain.iter().position(|(_, facts)| facts.public_key == public_key);
        let own = own
            .ok_or_else(|| unfit(key_file, format!("it is not the key of {}", certificate_file.display())))?;
        let (der, facts) = chain[own].clone();
        let issuer = Issuer::from_ca_cert_der(&der, key)
            .map_err(|error| unfit(certificate_file, error.to_string()))?;
        let below_root = chain.drain(own..).take_while(|(_, facts)| facts.subject != facts.issuer);
        let intermediates = below_root.map(|(der, _)| der).collect();
        Ok(Self { dir: certificate_file.with_file_name(""), issuer, facts, intermediates })
    }

    /// Makes a key and a certificate chain for a node, and writes no file. The certificate expires with the CA at the latest.
    pub(crate) fn issue_in_memory(
        &self,
        node: NodeId,
        lifetime: Duration,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), PkiError> {
        let now = SystemTime::now();
        let Ok(left) = self.facts.not_after.duration_since(now) else {
            return Err(PkiError::CaExpired { dir: self.dir.clone(), at: self.facts.not_after });
        };
        let key = KeyPair::generate().map_err(unmade)?;
        let validity = Validity { from: now - SKEW, until: now + lifetime.min(left) };
        let mut chain = vec![self.certificate(node, &[], validity, &key)?.into()];
        chain.extend_from_slice(&self.intermediates);
        Ok((chain, key.into()))
    }

    /// What is in its certificate.
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Where a node's files are, or will be.
    pub fn files(&self, node: NodeId) -> Files {
        let file = |extension: &str| self.dir.join(format!("{node}.{extension}"));
        Files { ca: self.dir.join("ca.crt"), certificate: file("crt"), key: file("key") }
    }

    /// Makes a key and a certificate for a node that has none. `names` are host names and addresses that it is to be
    /// valid for besides the node's own name, for whoever reaches the node's other servers by TLS.
    ///
    /// # Errors
    /// If it has one, or the files cannot be written.
    pub fn issue(&self, node: NodeId, names: &[String], validity: Validity) -> Result<Files, PkiError> {
        let files = self.files(node);
        if let Some(path) = [&files.certificate, &files.key].into_iter().find(|path| path.exists()) {
            return Err(PkiError::NodeExists { path: path.clone(), node });
        }
        let key = KeyPair::generate().map_err(unmade)?;
        let certificate = self.certificate(node, names, validity, &key)?.pem();
        files::write_new(&files.key, &key.serialize_pem(), Readers::Owner)?;
        files::write_new(&files.certificate, &certificate, Readers::All)
            .inspect_err(|_| drop(std::fs::remove_file(&files.key)))?;
        Ok(files)
    }

    /// Puts a new certificate in the place of a node's, for the same key, so that the two files always belong
    /// together. Without `names`, those of the old one stay.
    ///
    /// # Errors
    /// If it has none, or the files cannot be used or written.
    pub fn renew(&self, node: NodeId, names: &[String], validity: Validity) -> Result<Files, PkiError> {
        let files = self.files(node);
        if let Some(path) = [&files.certificate, &files.key].into_iter().find(|path| !path.exists()) {
            return Err(PkiError::NothingToRenew { path: path.clone(), node });
        }
        let key = KeyPair::from_pem(&files::read(&files.key)?)
            .map_err(|error| PkiError::Unfit { path: files.key.clone(), reason: error.to_string() })?;
        let kept = match names {
            [] => facts(&files.certificate)?.swap_remove(0).names,
            names => names.to_vec(),
        };
        let certificate = self.certificate(node, &kept, validity, &key)?.pem();
        files::replace(&files.certificate, &certificate, Readers::All)?;
        Ok(files)
    }

    /// Returns a node's certificate in PEM for a `public_key` as in [`Facts`], so that the private key can stay on its node. Writes no
    /// file.
    ///
    /// # Errors
    /// If the key or a name cannot be used, or the certificate would outlive the CA.
    pub fn sign(
        &self,
        node: NodeId,
        names: &[String],
        validity: Validity,
        public_key: &[u8],
    ) -> Result<String, PkiError> {
        let key = SubjectPublicKeyInfo::from_der(public_key).map_err(unmade)?;
        Ok(self.certificate(node, names, validity, &key)?.pem())
    }

    fn certificate(
        &self,
        node: NodeId,
        names: &[String],
        validity: Validity,
        key: &impl PublicKeyData,
    ) -> Result<Certificate, PkiError> {
        if validity.until > self.facts.not_after {
            return Err(PkiError::Outlives { dir: self.dir.clone(), ends: self.facts.not_after });
        }
        let own = node_name::dns_name(node);
        let others = names.iter().filter(|name| node_name::of_dns_name(name).is_none());
        let names = std::iter::once(&own).chain(others).cloned().collect();
        let mut params = params(&format!("SmartSwitch node {node}"), names, validity)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(key, &self.issuer).map_err(unmade)?;
        // rcgen keeps only one value of each attribute, and no peer would find the CA by the resulting name.
        if Facts::of(certificate.der()).is_some_and(|signed| signed.issuer != self.facts.subject) {
            return Err(PkiError::RepeatedAttribute(self.facts.subject.clone()));
        }
        Ok(certificate)
    }
}

fn params(name: &str, names: Vec<String>, validity: Validity) -> Result<CertificateParams, PkiError> {
    for name in &names {
        let host = rustls::pki_types::ServerName::try_from(name.as_str());
        host.map_err(|_| PkiError::Name(name.clone()))?;
    }
    let mut params = CertificateParams::new(names).map_err(unmade)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = validity.from.into();
    params.not_after = validity.until.into();
    params.serial_number = Some(serial()?);
    Ok(params)
}

/// Never the same twice, even for the same key.
fn serial() -> Result<SerialNumber, PkiError> {
    let mut bytes = random::<SERIAL_LEN>()?;
    // Positive, and without a leading zero.
    bytes[0] = bytes[0] & 0x7f | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

fn random<const LEN: usize>() -> Result<[u8; LEN], PkiError> {
    let mut bytes = [0; LEN];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| PkiError::Unmade("the system has no randomness".to_owned()))?;
    Ok(bytes)
}

fn unmade(error: rcgen::Error) -> PkiError {
    PkiError::Unmade(error.to_string())
}
