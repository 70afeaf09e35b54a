//! Decides whether to trust the certificate of a broker.
//!
//! The rules are those of rustls. With a truststore, three kinds of certificate are accepted in addition,
//! as in Kafka's Java client, because private clusters have them:
//!
//! - one that is itself in the truststore;
//! - one of version 1 whose issuer is in the truststore;
//! - one without alternative names, if the common name of its subject is the host name.
//!
//! The validity period, the host name and the broker's possession of the key are verified for these, too. The
//! last two kinds are rejected if a CA has name constraints, which only cover alternative names.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
};
use x509_cert::der::oid::db::rfc5280::{ID_CE_NAME_CONSTRAINTS, ID_CE_SUBJECT_ALT_NAME};

use super::certificate::{Certificate, verify_tls12_signature, verify_tls13_signature};

/// Why a certificate is rejected, where rustls has no error for it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Rejected(String);

#[derive(Debug)]
pub(super) struct Verifier {
    roots: RootCertStore,
    /// Empty if the roots are those that browsers trust.
    truststore: Vec<CertificateDer<'static>>,
    /// False for an empty `ssl.endpoint.identification.algorithm`.
    is_name_checked: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(
        truststore: Vec<CertificateDer<'static>>,
        is_name_checked: bool,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(truststore.iter().cloned());
        if truststore.is_empty() {
            roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        }
        Self { roots, truststore, is_name_checked, algorithms }
    }

    fn verify_issuer(
        &self,
        der: &CertificateDer<'_>,
        certificate: &Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if !self.truststore.iter().any(|trusted| **trusted == **der) {
            let all = self.algorithms.all;
            if !certificate.is_version_1() {
                let parsed = ParsedCertificate::try_from(der)?;
                let roots = &self.roots;
                let verified = verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    roots,
                    intermediates,
                    now,
                    all,
                );
                // Otherwise the error would be about its being a CA.
                return verified.map_err(|error| {
                    if certificate.is_issued_by(certificate, all) {
                        return rejected(
                            "the broker's certificate is self-signed, and not in the truststore"
                                .to_owned(),
                        );
                    }
                    error
                });
            }
            let is_issuer = |issuer: Certificate<'_>| {
                !issuer.has_extension(ID_CE_NAME_CONSTRAINTS)
                    && certificate.is_issued_by(&issuer, all)
            };
            if !self.truststore.iter().filter_map(|it| Certificate::parse(it)).any(is_issuer) {
                return Err(rejected(
                    "the broker's certificate has version 1, and the truststore has neither the \
                     certificate nor its direct issuer"
                        .to_owned(),
                ));
            }
        }
        let validity = certificate.validity();
        match Duration::from_secs(now.as_secs()) {
            now if now < validity.not_before.to_unix_duration() => {
                Err(CertificateError::NotValidYet.into())
            }
            now if now > validity.not_after.to_unix_duration() => {
                Err(CertificateError::Expired.into())
            }
            _ => Ok(()),
        }
    }

    fn verify_name(
        &self,
        der: &CertificateDer<'_>,
        certificate: &Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
    ) -> Result<(), Error> {
        if certificate.has_extension(ID_CE_SUBJECT_ALT_NAME) || self.truststore.is_empty() {
            return verify_server_name(&ParsedCertificate::try_from(der)?, name);
        }
        let is_constrained = |der: &CertificateDer<'_>| {
            Certificate::parse(der).is_none_or(|it| it.has_extension(ID_CE_NAME_CONSTRAINTS))
        };
        let common_name = certificate.common_name().unwrap_or_default();
        let reason = match name {
            _ if self.truststore.iter().chain(intermediates).any(is_constrained) => {
                "a certificate authority has name constraints".to_owned()
            }
            ServerName::DnsName(host) if is_name_of(common_name, host.as_ref()) => return Ok(()),
            ServerName::DnsName(host) => {
                format!("its subject is {common_name:?}, not {:?}", host.as_ref())
            }
            _ => format!("its subject {common_name:?} is not valid for an IP address"),
        };
        Err(rejected(format!("the broker's certificate has no alternative names, and {reason}")))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = Certificate::parse(der).ok_or(CertificateError::BadEncoding)?;
        self.verify_issuer(der, &certificate, intermediates, now)?;
        if self.is_name_checked {
            self.verify_name(der, &certificate, intermediates, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, der, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, der, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn rejected(reason: String) -> Error {
    CertificateError::Other(OtherError(Arc::new(Rejected(reason)))).into()
}

/// Whether a name in a certificate matches a host. A leading `*.` stands for one label.
fn is_name_of(name: &str, host: &str) -> bool {
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => name.eq_ignore_ascii_case(host),
    }
}
