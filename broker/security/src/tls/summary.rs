//! What operators need to know about a certificate in use.

use vltava_client::security::certificate::Certificate;
use vltava_protocol::ids::Timestamp;
use x509_cert::time::{Time, Validity};

use super::subject::{distinguished_name, hex};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Summary {
    pub role: Role,
    pub file: String,
    pub subject: String,
    /// In hexadecimal. A renewed certificate has the same subject, and another serial number.
    pub serial: String,
    validity: Validity,
}

/// What a certificate is used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// It is the node's own.
    Node,
    /// It has issued the node's certificate, and is sent with it.
    Issuer,
    /// It is sent with these. Clients may have another path to a CA, without it.
    Chain,
    /// It is in a truststore.
    ClientAuthority,
}

impl Role {
    /// The name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Issuer => "issuer",
            Self::Chain => "chain",
            Self::ClientAuthority => "client-authority",
        }
    }

    /// Whether clients cannot connect while such a certificate is not valid.
    pub fn is_essential(self) -> bool {
        matches!(self, Self::Node | Self::Issuer)
    }
}

impl Summary {
    pub fn new(role: Role, file: &str, certificate: &Certificate<'_>) -> Self {
        Self {
            role,
            file: file.to_owned(),
            subject: subject_of(certificate),
            serial: hex(certificate.serial_number()),
            validity: certificate.validity(),
        }
    }

    pub fn valid_from(&self) -> Timestamp {
        timestamp(self.validity.not_before)
    }

    /// The first moment at which it is expired.
    pub fn expiry(&self) -> Timestamp {
        expiry(self.validity)
    }

    /// Its last second, as in `2027-01-31T12:00:00Z`.
    pub fn last_valid_time(&self) -> String {
        self.validity.not_after.to_string()
    }

    /// An error is a sentence with the subject, the file and the date.
    pub fn check_validity(&self, now: Timestamp) -> Result<(), String> {
        let Self { subject, file, .. } = self;
        check_validity(self.validity, now)
            .map_err(|reason| format!("the certificate of {subject} in {file} {reason}"))
    }
}

/// The subject, for messages.
pub(super) fn subject_of(certificate: &Certificate<'_>) -> String {
    let subject = distinguished_name(certificate.subject()).filter(|it| !it.is_empty());
    subject.unwrap_or_else(|| "(no subject)".to_owned())
}

/// The subject and the URI of a client's certificate, for messages. With SPIFFE, only the URI identifies it.
pub(super) fn client_of(certificate: &Certificate<'_>) -> String {
    let uri = certificate.only_uri().map(|uri| format!(" with the URI {}", uri.escape_debug()));
    subject_of(certificate) + &uri.unwrap_or_default()
}

/// The period includes its last second (RFC 5280, section 4.1.2.5).
pub(super) fn expiry(validity: Validity) -> Timestamp {
    Timestamp(timestamp(validity.not_after).0 + 1000)
}

/// An error is the predicate of a sentence about the certificate.
pub(super) fn check_validity(validity: Validity, now: Timestamp) -> Result<(), String> {
    if now < timestamp(validity.not_before) {
        Err(format!("is not valid before {}", validity.not_before))
    } else if now >= expiry(validity) {
        Err(format!("expired at {}", validity.not_after))
    } else {
        Ok(())
    }
}

fn timestamp(time: Time) -> Timestamp {
    Timestamp(i64::try_from(time.to_unix_duration().as_millis()).expect("years have four digits"))
}
