//! The fields of an X.509 certificate (RFC 5280) that rustls does not expose, also of certificates of version
//! 1, which it does not read at all.

use rustls::pki_types::{AlgorithmIdentifier, SignatureVerificationAlgorithm};
use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Any, AnyRef, Decode, Encode, Reader, SliceReader};
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_cert::time::Validity;

#[derive(Debug)]
pub(super) struct Certificate<'a> {
    /// `Raw` accepts serial numbers of any length, as rustls does.
    fields: TbsCertificateInner<Raw>,
    /// What the issuer has signed: the fields as they were encoded.
    signed: &'a [u8],
    signature: Vec<u8>,
}

impl<'a> Certificate<'a> {
    /// Returns `None` if it is malformed.
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let CertificateInner::<Raw> { tbs_certificate: fields, signature_algorithm, signature } =
            Decode::from_der(der).ok()?;
        let signed =
            SliceReader::new(AnyRef::from_der(der).ok()?.value()).ok()?.tlv_bytes().ok()?;
        let is_consistent = fields.signature == signature_algorithm
            && (fields.version != Version::V1 || fields.extensions.is_none());
        is_consistent.then_some(Self { fields, signed, signature: signature.as_bytes()?.to_vec() })
    }

    pub(super) fn is_version_1(&self) -> bool {
        self.fields.version == Version::V1
    }

    pub(super) fn validity(&self) -> Validity {
        self.fields.validity
    }

    /// The encoded `SubjectPublicKeyInfo`.
    pub(super) fn key_info(&self) -> Option<Vec<u8>> {
        self.fields.subject_public_key_info.to_der().ok()
    }

    pub(super) fn has_extension(&self, id: ObjectIdentifier) -> bool {
        self.fields.extensions.iter().flatten().any(|extension| extension.extn_id == id)
    }

    /// The last common name of the subject, which is the most specific one.
    pub(super) fn common_name(&self) -> Option<&str> {
        let mut attributes = self.fields.subject.0.iter().flat_map(|name| name.0.as_slice());
        std::str::from_utf8(attributes.rfind(|it| it.oid == COMMON_NAME)?.value.value()).ok()
    }

    /// Whether the key of this certificate has made a signature, with one of these algorithms.
    pub(super) fn has_signed(
        &self,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let info = &self.fields.subject_public_key_info;
        let Some(key) = info.subject_public_key.as_bytes() else { return false };
        algorithms.iter().any(|algorithm| {
            is_same(&info.algorithm, algorithm.public_key_alg_id())
                && algorithm.verify_signature(key, message, signature).is_ok()
        })
    }

    /// Whether `issuer` has signed this certificate, with one of these algorithms.
    pub(super) fn is_issued_by(
        &self,
        issuer: &Certificate<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let mut named = algorithms.to_vec();
        named.retain(|algorithm| is_same(&self.fields.signature, algorithm.signature_alg_id()));
        self.fields.issuer == issuer.fields.subject
            && issuer.has_signed(&named, self.signed, &self.signature)
    }
}

/// The identifiers of rustls are encoded without tag and length.
fn is_same(parsed: &AlgorithmIdentifierOwned, id: AlgorithmIdentifier) -> bool {
    Any::encode_from(parsed).is_ok_and(|encoded| *encoded.value() == *id)
}
