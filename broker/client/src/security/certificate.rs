//! Reads the fields of an X.509 certificate (RFC 5280) that rustls does not expose, also from certificates of
//! version 1, which it does not read at all.

use rustls::pki_types::SignatureVerificationAlgorithm;

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;

const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
pub(super) const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
pub(super) const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x1e];

/// Slices of a certificate. Unless stated otherwise, they are without tag and length.
#[derive(Debug)]
pub(super) struct Certificate<'a> {
    pub is_version_1: bool,
    issuer: &'a [u8],
    subject: &'a [u8],
    /// Seconds since the Unix epoch.
    pub not_before: i64,
    pub not_after: i64,
    /// `SubjectPublicKeyInfo`, with tag and length.
    pub key_info: &'a [u8],
    key_algorithm: &'a [u8],
    key: &'a [u8],
    /// The identifiers of the extensions.
    extensions: Vec<&'a [u8]>,
    /// What the issuer has signed, with tag and length.
    signed: &'a [u8],
    signature_algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// Returns `None` if it is malformed.
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let mut outer = Der(Der(der).take(SEQUENCE)?);
        let signed = outer.take_whole(SEQUENCE)?;
        let (signature_algorithm, signature) = (outer.take(SEQUENCE)?, outer.take_bits()?);
        let mut fields = Der(Der(signed).take(SEQUENCE)?);
        let is_version_1 = fields.take(VERSION).is_none();
        fields.take(INTEGER)?;
        fields.take(SEQUENCE).filter(|algorithm| *algorithm == signature_algorithm)?;
        let issuer = fields.take(SEQUENCE)?;
        let mut validity = Der(fields.take(SEQUENCE)?);
        let (not_before, not_after) = (validity.take_time()?, validity.take_time()?);
        let subject = fields.take(SEQUENCE)?;
        let key_info = fields.take_whole(SEQUENCE)?;
        let mut key = Der(Der(key_info).take(SEQUENCE)?);
        let (key_algorithm, key) = (key.take(SEQUENCE)?, key.take_bits()?);
        let mut extensions = Vec::new();
        while !fields.0.is_empty() {
            let (tag, content) = fields.take_any().filter(|_| !is_version_1)?;
            if tag == EXTENSIONS {
                let mut list = Der(Der(content).take(SEQUENCE)?);
                while !list.0.is_empty() {
                    extensions.push(Der(list.take(SEQUENCE)?).take(OID)?);
                }
            }
        }
        Some(Self {
            is_version_1,
            issuer,
            subject,
            not_before,
            not_after,
            key_info,
            key_algorithm,
            key,
            extensions,
            signed,
            signature_algorithm,
            signature,
        })
    }

    pub(super) fn has_extension(&self, id: &[u8]) -> bool {
        self.extensions.contains(&id)
    }

    /// The last common name of the subject, which is the most specific one.
    pub(super) fn common_name(&self) -> Option<&'a str> {
        let (mut names, mut found) = (Der(self.subject), None);
        while let Some(set) = names.take(SET) {
            let mut set = Der(set);
            while let Some(attribute) = set.take(SEQUENCE) {
                let mut attribute = Der(attribute);
                if attribute.take(OID)? == COMMON_NAME {
                    found = Some(attribute.take_any()?.1);
                }
            }
        }
        std::str::from_utf8(found?).ok()
    }

    /// Whether the key of this certificate has made a signature, with one of these algorithms.
    pub(super) fn has_signed(
        &self,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        algorithms.iter().any(|algorithm| {
            *algorithm.public_key_alg_id() == *self.key_algorithm
                && algorithm.verify_signature(self.key, message, signature).is_ok()
        })
    }

    /// Whether `issuer` has signed this certificate, with one of these algorithms.
    pub(super) fn is_issued_by(
        &self,
        issuer: &Certificate<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let mut named = algorithms.to_vec();
        named.retain(|algorithm| *algorithm.signature_alg_id() == *self.signature_algorithm);
        self.issuer == issuer.subject && issuer.has_signed(&named, self.signed, self.signature)
    }
}

/// The remaining values of a DER encoding.
struct Der<'a>(&'a [u8]);

impl<'a> Der<'a> {
    /// The tag and the content of the next value.
    fn take_any(&mut self) -> Option<(u8, &'a [u8])> {
        let (tag, length, rest) = match *self.0 {
            [tag, length @ 0..=0x7f, ref rest @ ..] | [tag, 0x81, length, ref rest @ ..] => {
                (tag, usize::from(length), rest)
            }
            [tag, 0x82, high, low, ref rest @ ..] => {
                (tag, usize::from(u16::from_be_bytes([high, low])), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, content))
    }

    /// The content of the next value, if it has this tag.
    fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.0.first().filter(|next| **next == tag)?;
        Some(self.take_any()?.1)
    }

    /// Like [`Der::take`], with tag and length.
    fn take_whole(&mut self, tag: u8) -> Option<&'a [u8]> {
        let before = self.0;
        self.take(tag)?;
        Some(&before[..before.len() - self.0.len()])
    }

    fn take_bits(&mut self) -> Option<&'a [u8]> {
        self.take(BIT_STRING)?.strip_prefix(&[0])
    }

    /// Seconds since the Unix epoch.
    fn take_time(&mut self) -> Option<i64> {
        let (tag, text) = self.take_any()?;
        let digits = text.strip_suffix(b"Z").filter(|it| it.iter().all(u8::is_ascii_digit))?;
        let pair = |pair: &[u8]| pair.iter().fold(0, |sum, it| sum * 10 + i64::from(it - b'0'));
        let pairs: Vec<i64> = digits.chunks(2).map(pair).collect();
        let (year, rest) = match (tag, digits.len()) {
            (UTC_TIME, 12) => (pairs[0] + if pairs[0] < 50 { 2000 } else { 1900 }, &pairs[1..]),
            (GENERALIZED_TIME, 14) => (pairs[0] * 100 + pairs[1], &pairs[2..]),
            _ => return None,
        };
        let [month @ 1..=12, day, hour, minute, second] = *rest else { return None };
        // With years that begin in March, the leap day is the last one.
        let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
        let leap_days = year / 4 - year / 100 + year / 400;
        let days = year * 365 + leap_days + (153 * month + 2) / 5 + day - 719_469;
        Some(((days * 24 + hour) * 60 + minute) * 60 + second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_converted_to_unix_seconds() {
        for (tag, text, expected) in [
            (UTC_TIME, "700101000000Z", Some(0)),
            (UTC_TIME, "240229123456Z", Some(1_709_210_096)),
            (GENERALIZED_TIME, "21000301000000Z", Some(4_107_542_400)),
            (UTC_TIME, "241301000000Z", None),
            (UTC_TIME, "2402291234Z", None),
            (GENERALIZED_TIME, "240229123456Z", None),
        ] {
            let der = [&[tag, text.len() as u8], text.as_bytes()].concat();
            assert_eq!(Der(&der).take_time(), expected, "{text}");
        }
    }
}
