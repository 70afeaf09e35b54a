//! The generated certificate authority: `ca.pem` and `ca.key` in one directory.
//!
//! It is changed in two steps. After [`Authority::add_successor`], the new authority signs, and the old one
//! vouches for it with a *cross-certificate*, which follows every certificate that is issued. So a client may
//! trust either of them. [`Authority::retire`] ends that.
//!
//! | | `ca.pem` | `ca.key` |
//! | --- | --- | --- |
//! | before | old | old key |
//! | after adding | new, old | new key, cross-certificate |
//! | after retiring | new | new key |
//!
//! Each step writes the files in an order in which a crash between them leaves a pair that fits.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use vltava_protocol::ids::Timestamp;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::name::Name;

use super::files::{PRIVATE, replace_file, write_file};
use super::secrets::short_id;

/// The file with the certificates that clients trust.
pub const CERTIFICATES: &str = "ca.pem";
/// The file with the private key.
pub const KEY: &str = "ca.key";
pub(super) const DAY: Duration = Duration::from_hours(24);
const AUTHORITY_DAYS: u32 = 30 * 365;
/// Apple's systems reject certificates of servers that are valid for much longer.
pub(super) const BROKER_DAYS: u32 = 365;
/// The common name of an authority, before its id.
const NAME: &str = "Vltava authority ";
/// The bytes in one line of PEM (RFC 7468).
const PEM_LINE_BYTES: usize = 48;

/// Why an authority cannot be used or changed.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{} contains no private key of a certificate authority", .0.display())]
    NoKey(PathBuf),
    #[error("{KEY} in {} is not the key of a certificate authority in {CERTIFICATES}: copy both \
        files from one node", .0.display())]
    ForeignKey(PathBuf),
    #[error("the certificate authority {0} is already being replaced; retire it first")]
    InProgress(String),
    #[error("cannot create a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
}

/// An authority with its private key.
#[derive(Debug)]
pub struct Authority {
    dir: PathBuf,
    key: KeyPair,
    /// The cross-certificate, while this authority replaces another one.
    cross: Vec<CertificateDer<'static>>,
    /// The content of `ca.pem`.
    trusted: Vec<CertificateDer<'static>>,
}

impl Authority {
    /// Creates the files of a directory that has no `ca.pem`. An existing key is kept.
    pub(super) fn create(dir: &Path, now: Timestamp) -> Result<(), AuthorityError> {
        let (certificates, key) = (dir.join(CERTIFICATES), dir.join(KEY));
        if certificates.exists() {
            return Ok(());
        }
        if !key.exists() {
            let pem = KeyPair::generate()?.serialize_pem();
            write_file(&key, PRIVATE, pem.as_bytes()).map_err(about(&key))?;
        }
        let (key, _) = read_key(&key)?;
        let pem = authority_params(&key, now).self_signed(&key)?.pem();
        write_file(&certificates, 0o644, pem.as_bytes()).map_err(about(&certificates))
    }

    /// Reads both files, and checks that they fit.
    pub fn open(dir: &Path) -> Result<Self, AuthorityError> {
        let (key, cross) = read_key(&dir.join(KEY))?;
        let trusted = trusted(dir)?;
        let is_own = |der: &CertificateDer<'_>| {
            Certificate::from_der(der).is_ok_and(|it| {
                let fields = it.tbs_certificate();
                fields.subject_public_key_info().subject_public_key.raw_bytes()
                    == key.public_key_raw()
                    && id_in(fields.subject()) == Some(id_of(&key))
            })
        };
        if !trusted.iter().any(is_own) {
            return Err(AuthorityError::ForeignKey(dir.to_owned()));
        }
        Ok(Self { dir: dir.to_owned(), key, cross, trusted })
    }

    /// Eight hexadecimal digits that name the authority in its subject, in logs and in commands.
    pub fn id(&self) -> String {
        id_of(&self.key)
    }

    /// The ids of the authorities that vouch for what is issued now, the newest last.
    pub fn ids(&self) -> Vec<String> {
        issuers(&self.cross).into_iter().chain([self.id()]).collect()
    }

    /// Replaces this authority with a new one, for which it vouches. Returns the id of the new one.
    pub fn add_successor(self, now: Timestamp) -> Result<String, AuthorityError> {
        if let Some(old) = issuers(&self.cross).pop() {
            return Err(AuthorityError::InProgress(old));
        }
        let key = KeyPair::generate()?;
        let mut params = authority_params(&key, now);
        let own = params.self_signed(&key)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let cross = params.signed_by(&key, &self.issuer(now))?;
        self.replace(CERTIFICATES, &(own.pem() + &pem(&self.trusted)))?;
        self.replace(KEY, &(key.serialize_pem() + &cross.pem()))?;
        Ok(id_of(&key))
    }

    /// Removes the cross-certificate, and all generated authorities but this one. Others stay in `ca.pem`.
    pub fn retire(self) -> Result<(), AuthorityError> {
        let is_kept = |der: &&CertificateDer<'_>| {
            let id = Certificate::from_der(der)
                .ok()
                .and_then(|it| id_in(it.tbs_certificate().subject()));
            id.is_none_or(|id| id == self.id())
        };
        let kept: Vec<_> = self.trusted.iter().filter(is_kept).cloned().collect();
        self.replace(KEY, &self.key.serialize_pem())?;
        self.replace(CERTIFICATES, &pem(&kept))
    }

    /// A new key and its certificate chain in PEM, for a broker with these host names and addresses.
    pub(super) fn issue_for_broker(
        &self,
        names: &[String],
        now: Timestamp,
    ) -> Result<String, AuthorityError> {
        let mut params = params("Vltava broker", now, BROKER_DAYS);
        params.subject_alt_names = CertificateParams::new(names)?.subject_alt_names;
        self.issue(params, ExtendedKeyUsagePurpose::ServerAuth, now)
    }

    /// A new key and its certificate chain in PEM, for a client with the subject `CN=name`.
    pub fn issue_for_client(
        &self,
        name: &str,
        days: u32,
        now: Timestamp,
    ) -> Result<String, AuthorityError> {
        self.issue(params(name, now, days), ExtendedKeyUsagePurpose::ClientAuth, now)
    }

    /// Each certificate has one purpose: a client cannot pose as a broker, nor a broker log in.
    fn issue(
        &self,
        mut params: CertificateParams,
        purpose: ExtendedKeyUsagePurpose,
        now: Timestamp,
    ) -> Result<String, AuthorityError> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![purpose];
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer(now))?;
        Ok([certificate.pem(), pem(&self.cross), key.serialize_pem()].concat())
    }

    fn issuer(&self, now: Timestamp) -> Issuer<'static, &KeyPair> {
        Issuer::new(authority_params(&self.key, now), &self.key)
    }

    fn replace(&self, name: &str, content: &str) -> Result<(), AuthorityError> {
        let path = self.dir.join(name);
        replace_file(&path, content.as_bytes()).map_err(about(&path))
    }
}

/// The certificates in the `ca.pem` of a directory.
pub(super) fn trusted(dir: &Path) -> Result<Vec<CertificateDer<'static>>, AuthorityError> {
    Ok(certificates(&read(&dir.join(CERTIFICATES))?))
}

/// The ids of the generated authorities that have signed a chain, beginning at its end.
pub(super) fn issuers(chain: &[CertificateDer<'_>]) -> Vec<String> {
    let parsed = chain.iter().rev().filter_map(|der| Certificate::from_der(der).ok());
    parsed.filter_map(|it| id_in(it.tbs_certificate().issuer())).collect()
}

pub(super) fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).collect()
}

/// Adds the path to an error.
pub(super) fn about(path: &Path) -> impl FnOnce(io::Error) -> AuthorityError {
    move |source| AuthorityError::File { path: path.to_owned(), source }
}

fn read(path: &Path) -> Result<String, AuthorityError> {
    std::fs::read_to_string(path).map_err(about(path))
}

fn read_key(path: &Path) -> Result<(KeyPair, Vec<CertificateDer<'static>>), AuthorityError> {
    let text = read(path)?;
    let key = KeyPair::from_pem(&text).map_err(|_| AuthorityError::NoKey(path.to_owned()))?;
    Ok((key, certificates(&text)))
}

fn id_of(key: &KeyPair) -> String {
    short_id(digest(&SHA256, key.public_key_raw()).as_ref())
}

fn id_in(name: &Name) -> Option<String> {
    Some(name.to_string().strip_prefix("CN=")?.strip_prefix(NAME)?.to_owned())
}

/// Valid from a day ago, for verifiers whose clocks are behind.
fn params(common_name: &str, now: Timestamp, days: u32) -> CertificateParams {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(now.0.unsigned_abs());
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    // RFC 5280 requires it, and so do Python 3.13 and `openssl verify -x509_strict`.
    params.use_authority_key_identifier_extension = true;
    params
}

/// The name follows from the key, so two authorities never have the same.
fn authority_params(key: &KeyPair, now: Timestamp) -> CertificateParams {
    let mut params = params(&format!("{NAME}{}", id_of(key)), now, AUTHORITY_DAYS);
    // One level for the authority that replaces it.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn pem(certificates: &[CertificateDer<'_>]) -> String {
    let mut text = String::new();
    for der in certificates {
        text.push_str("-----BEGIN CERTIFICATE-----\n");
        for line in der.chunks(PEM_LINE_BYTES) {
            STANDARD.encode_string(line, &mut text);
            text.push('\n');
        }
        text.push_str("-----END CERTIFICATE-----\n");
    }
    text
}
