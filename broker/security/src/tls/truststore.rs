//! Decides whether to trust the certificate of a client.
//!
//! The rules are those of rustls. Two kinds of certificate are accepted in addition, as in Kafka: one that is
//! itself in the truststore, and one of version 1 whose issuer is. The dates of a CA in the
//! truststore are not checked (RFC 5280, section 6.1.1). An entry that is not a CA can issue nothing.

use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use vltava_client::security::certificate::Certificate;
use vltava_protocol::ids::Timestamp;
use x509_cert::der::oid::db::rfc5280::{ID_CE_NAME_CONSTRAINTS, ID_KP_CLIENT_AUTH};

use super::pem::{File, Store};
use super::subject::distinguished_name;
use super::summary::{Role, Summary, check_validity, client_of};
use super::{TRUSTSTORE, provider};

/// The most certificates that a client may send, as in Java (`jdk.tls.maxCertificateChainLength`).
const CHAIN_LENGTH_MAX: usize = 10;

#[derive(Debug)]
pub(super) struct Truststore {
    entries: Vec<CertificateDer<'static>>,
    /// Verifies paths to the entries that are CAs, if there are any.
    paths: Option<Arc<dyn ClientCertVerifier>>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    /// The issuers by which a client selects its certificate.
    pub(super) hints: Vec<DistinguishedName>,
    pub(super) summaries: Vec<Summary>,
}

impl Truststore {
    pub(super) fn read(files: &[File]) -> Result<Self, String> {
        let mut entries = Vec::new();
        let mut roots = RootCertStore::empty();
        let mut hints = Vec::new();
        let mut summaries = Vec::new();
        for file in files {
            let malformed = || format!("{} has a malformed certificate", file.name);
            for der in file.certificates(Store::Authorities)? {
                if entries.contains(&der) {
                    continue;
                }
                let certificate = Certificate::parse(&der).ok_or_else(malformed)?;
                let hint = if certificate.is_authority() {
                    roots.add(der.clone()).map_err(|_| malformed())?;
                    certificate.subject()
                } else {
                    certificate.issuer()
                };
                hints.push(DistinguishedName::from(hint.to_vec()));
                summaries.push(Summary::new(Role::ClientAuthority, &file.name, &certificate));
                entries.push(der);
            }
        }
        if entries.is_empty() {
            return Err(format!("no PEM certificate in {}", File::names(files)));
        }
        let provider = provider();
        let algorithms = provider.signature_verification_algorithms;
        // This fails only without a CA.
        let paths =
            WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build().ok();
        Ok(Self { entries, paths, algorithms, hints, summaries })
    }

    /// Verifies the certificate of a client, and returns it. An error is the reason, for the log.
    pub(super) fn verify<'a>(
        &self,
        der: &'a CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Timestamp,
    ) -> Result<Certificate<'a>, String> {
        let certificate = Certificate::parse(der).ok_or("the client's certificate is malformed")?;
        match self.check(der, &certificate, intermediates, now) {
            Ok(()) => Ok(certificate),
            Err(reason) => Err(format!("the certificate of {} {reason}", client_of(&certificate))),
        }
    }

    /// An error is the predicate of a sentence about the certificate.
    fn check(
        &self,
        der: &CertificateDer<'_>,
        certificate: &Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Timestamp,
    ) -> Result<(), String> {
        if intermediates.len() >= CHAIN_LENGTH_MAX {
            return Err(format!("has a chain of more than {CHAIN_LENGTH_MAX} certificates"));
        }
        check_validity(certificate.validity(), now)?;
        if !certificate.allows(ID_KP_CLIENT_AUTH) {
            return Err("is not for clients: its extended key usage lacks clientAuth".to_owned());
        }
        if self.entries.iter().any(|entry| **entry == **der) {
            return Ok(());
        }
        let foreign = |what: &str| {
            let issuer = distinguished_name(certificate.issuer()).unwrap_or_default();
            format!("{what} a certificate authority in {TRUSTSTORE}; it names the issuer {issuer}")
        };
        if certificate.is_version_1() {
            // Name constraints cover extensions, which it cannot have.
            let is_issuer = |entry: Certificate<'_>| {
                entry.is_authority()
                    && !entry.has_extension(ID_CE_NAME_CONSTRAINTS)
                    && certificate.is_issued_by(&entry, self.algorithms.all)
            };
            let is_issued =
                self.entries.iter().filter_map(|it| Certificate::parse(it)).any(is_issuer);
            return is_issued
                .then_some(())
                .ok_or_else(|| foreign("has version 1, and is not signed directly by"));
        }
        if certificate.is_authority() {
            return Err(format!(
                "is that of a certificate authority (CA:TRUE), and is not itself in {TRUSTSTORE}"
            ));
        }
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now.0.unsigned_abs()));
        let paths = self.paths.as_ref().ok_or(CertificateError::UnknownIssuer.into());
        match paths.and_then(|paths| paths.verify_client_cert(der, intermediates, now)) {
            Ok(_) => Ok(()),
            Err(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => Err(foreign("is not signed by")),
            Err(Error::InvalidCertificate(error)) => Err(format!("has an invalid chain: {error}")),
            Err(error) => Err(format!("cannot be verified: {error}")),
        }
    }
}
