//! The fields of an X.509 certificate (RFC 5280) that rustls does not expose, also of certificates of version
//! 1, which it does not read at all.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, SignatureVerificationAlgorithm};
use rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Any, AnyRef, Decode, Encode, Reader, SliceReader};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, SubjectAltName};
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_cert::time::Validity;

/// The first byte of a `SEQUENCE` in DER.
const SEQUENCE: u8 = 0x30;

/// A certificate. Nothing in it is verified.
#[derive(Debug)]
pub struct Certificate<'a> {
    /// `Raw` accepts serial numbers of any length, as rustls does.
    fields: TbsCertificateInner<Raw>,
    /// What the issuer has signed: the fields as they were encoded.
    signed: &'a [u8],
    /// The names as they were encoded. `fields` has their attributes in another order.
    issuer: &'a [u8],
    subject: &'a [u8],
    signature: Vec<u8>,
}

impl<'a> Certificate<'a> {
    /// Returns `None` if it is malformed.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let decoded = CertificateInner::<Raw>::from_der(der).ok()?;
        let fields = decoded.tbs_certificate().clone();
        let signed =
            SliceReader::new(AnyRef::from_der(der).ok()?.value()).ok()?.tlv_bytes().ok()?;
        let is_consistent = fields.signature() == decoded.signature_algorithm()
            && (fields.version() != Version::V1 || fields.extensions().is_none());
        let mut reader = SliceReader::new(AnyRef::from_der(signed).ok()?.value()).ok()?;
        // The fields after the version and the serial number are the first sequences.
        let encoded = std::iter::from_fn(|| reader.tlv_bytes().ok());
        let mut sequences = encoded.skip_while(|field| field[0] != SEQUENCE);
        let (issuer, subject) = (sequences.nth(1)?, sequences.nth(1)?);
        let signature = decoded.signature().as_bytes()?.to_vec();
        is_consistent.then_some(Self { fields, signed, issuer, subject, signature })
    }

    /// The encoded `Name` of its issuer.
    pub fn issuer(&self) -> &'a [u8] {
        self.issuer
    }

    /// The encoded `Name` of its subject.
    pub fn subject(&self) -> &'a [u8] {
        self.subject
    }

    /// The URI among its alternative names, if there is exactly one.
    pub fn only_uri(&self) -> Option<String> {
        let (_, names) = self.fields.get_extension::<SubjectAltName>().ok()??;
        let mut uris = names.0.iter().filter_map(|name| match name {
            GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
            _ => None,
        });
        let first = uris.next()?;
        uris.next().is_none().then_some(first)
    }

    pub fn serial_number(&self) -> &[u8] {
        self.fields.serial_number().as_bytes()
    }

    /// Whether it may issue certificates. Version 1 cannot say so; there, it must be its own issuer.
    pub fn is_authority(&self) -> bool {
        if self.is_version_1() {
            return self.issuer == self.subject;
        }
        matches!(self.fields.get_extension(), Ok(Some((_, BasicConstraints { ca: true, .. }))))
    }

    /// Whether its extended key usage, if it has one, includes a purpose.
    pub fn allows(&self, purpose: ObjectIdentifier) -> bool {
        let usage = self.fields.get_extension::<ExtendedKeyUsage>();
        usage.is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.0.contains(&purpose)))
    }

    pub fn is_version_1(&self) -> bool {
        self.fields.version() == Version::V1
    }

    pub fn validity(&self) -> Validity {
        let validity = self.fields.validity();
        Validity::new(validity.not_before, validity.not_after)
    }

    /// The encoded `SubjectPublicKeyInfo`.
    pub fn key_info(&self) -> Option<Vec<u8>> {
        self.fields.subject_public_key_info().to_der().ok()
    }

    pub fn has_extension(&self, id: ObjectIdentifier) -> bool {
        self.fields.extensions().into_iter().flatten().any(|extension| extension.extn_id == id)
    }

    /// The last common name of the subject, which is the most specific one.
    pub(super) fn common_name(&self) -> Option<&str> {
        let common_names = self.fields.subject().iter().filter(|it| it.oid == COMMON_NAME);
        std::str::from_utf8(common_names.last()?.value.value()).ok()
    }

    /// Whether the key of this certificate has made a signature, with one of these algorithms.
    fn has_signed(
        &self,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let info = self.fields.subject_public_key_info();
        let Some(key) = info.subject_public_key.as_bytes() else { return false };
        algorithms.iter().any(|algorithm| {
            is_same(&info.algorithm, algorithm.public_key_alg_id())
                && algorithm.verify_signature(key, message, signature).is_ok()
        })
    }

    /// Whether `issuer` has signed this certificate, with one of these algorithms.
    pub fn is_issued_by(
        &self,
        issuer: &Certificate<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let mut named = algorithms.to_vec();
        named.retain(|algorithm| is_same(self.fields.signature(), algorithm.signature_alg_id()));
        self.fields.issuer() == issuer.fields.subject()
            && issuer.has_signed(&named, self.signed, &self.signature)
    }
}

/// Verifies the signature of a handshake in TLS 1.2, also with a certificate of version 1.
pub fn verify_tls12_signature(
    message: &[u8],
    der: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(certificate) = Certificate::parse(der).filter(Certificate::is_version_1) else {
        return crypto::verify_tls12_signature(message, der, signature, supported);
    };
    let is_valid = supported.mapping.iter().any(|(scheme, algorithms)| {
        *scheme == signature.scheme
            && certificate.has_signed(algorithms, message, signature.signature())
    });
    is_valid.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
}

/// The same in TLS 1.3.
pub fn verify_tls13_signature(
    message: &[u8],
    der: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let key = Certificate::parse(der).and_then(|certificate| certificate.key_info());
    let key = key.ok_or(CertificateError::BadEncoding)?.into();
    crypto::verify_tls13_signature_with_raw_key(message, &key, signature, supported)
}

/// The identifiers of rustls are encoded without tag and length.
fn is_same(parsed: &AlgorithmIdentifierOwned, id: AlgorithmIdentifier) -> bool {
    Any::encode_from(parsed).is_ok_and(|encoded| *encoded.value() == *id)
}
