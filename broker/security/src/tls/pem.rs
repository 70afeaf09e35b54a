//! Reads certificates and keys from PEM files (RFC 7468). The error for any other format ends with the
//! command that converts it.

use std::fmt;
use std::path::Path;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use vltava_client::security::certificate::Certificate;
use vltava_metadata::shell::word;

use super::subject::Element;

const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const JCEKS_MAGIC: [u8; 4] = [0xce; 4];
/// A PKCS #12 file starts with its version, 3 (RFC 7292), and a PKCS #7 file with an object identifier.
const PKCS12_START: [u8; 3] = [2, 1, 3];
const PKCS7_START: [u8; 1] = [6];

/// A file with its content.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct File {
    pub(super) name: String,
    content: Vec<u8>,
}

/// What a file is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Store {
    Keys,
    Authorities,
}

impl fmt::Debug for File {
    /// Without the content, which may be a key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("File").field("name", &self.name).finish_non_exhaustive()
    }
}

impl File {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let name = path.display().to_string();
        let content = std::fs::read(path).map_err(|error| format!("{name}: {error}"))?;
        Ok(Self { name, content })
    }

    pub(super) fn names(files: &[Self]) -> String {
        files.iter().map(|file| file.name.as_str()).collect::<Vec<_>>().join(" and ")
    }

    /// Its certificates, if any.
    pub(super) fn certificates(
        &self,
        store: Store,
    ) -> Result<Vec<CertificateDer<'static>>, String> {
        if let Some((format, command)) = self.other_format(store) {
            let name = &self.name;
            let new = format!("{}.pem", self.name);
            return Err(format!("{name} is {format}. Use {new} instead, after running: {command}"));
        }
        let all: Result<_, _> = CertificateDer::pem_slice_iter(&self.content).collect();
        all.map_err(|_| self.malformed())
    }

    /// Its first private key, if any.
    pub(super) fn key(&self) -> Result<Option<PrivateKeyDer<'static>>, String> {
        match PrivateKeyDer::from_pem_slice(&self.content) {
            Ok(key) => Ok(Some(key)),
            Err(pem::Error::NoItemsFound) => Ok(None),
            Err(_) => Err(self.malformed()),
        }
    }

    /// The parser's error is left out, because it may quote a key.
    fn malformed(&self) -> String {
        format!("{} has a PEM section that is incomplete or malformed", self.name)
    }

    /// The format of the file and the command that converts it, unless it is plain PEM or unknown.
    fn other_format(&self, store: Store) -> Option<(&'static str, String)> {
        let content = &self.content[..];
        let has = |text: &str| content.windows(text.len()).any(|it| it == text.as_bytes());
        let starts = |start| Element::first(content).is_some_and(|it| it.value.starts_with(start));
        let [file, new, p12] = ["", ".pem", ".p12"].map(|end| word(&format!("{}{end}", self.name)));
        let list = format!("keytool -list -rfc -keystore {file} > {new}");
        let unpack = |from: &str| format!("openssl pkcs12 -legacy -nodes -in {from} -out {new}");
        let unbundle =
            |form| format!("openssl pkcs7 -print_certs -inform {form} -in {file} -out {new}");
        let is_keys = store == Store::Keys;
        Some(if content.starts_with(&JKS_MAGIC) || content.starts_with(&JCEKS_MAGIC) {
            let export = format!(
                "keytool -importkeystore -srckeystore {file} -destkeystore {p12} -deststoretype PKCS12"
            );
            (
                "a Java keystore",
                if is_keys { format!("{export} && {}", unpack(&p12)) } else { list },
            )
        } else if has("-----BEGIN ENCRYPTED PRIVATE KEY") || has("Proc-Type: 4,ENCRYPTED") {
            let decrypt = format!("openssl pkey -in {file} -out {new}");
            let copy = format!("sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' {file} >> {new}");
            is_keys.then(|| ("encrypted", format!("{decrypt} && {copy}")))?
        } else if has("-----BEGIN PKCS7") {
            ("a PKCS #7 file", unbundle("PEM"))
        } else if has("-----BEGIN ") {
            return None;
        } else if starts(&PKCS12_START) {
            ("a PKCS #12 file", unpack(&file))
        } else if starts(&PKCS7_START) {
            ("a PKCS #7 file", unbundle("DER"))
        } else if Certificate::parse(content).is_some() {
            ("a certificate in DER", format!("openssl x509 -inform DER -in {file} -out {new}"))
        } else if PrivateKeyDer::try_from(content).is_ok() {
            ("a key in DER", format!("openssl pkey -inform DER -in {file} -out {new}"))
        } else {
            return None;
        })
    }
}
