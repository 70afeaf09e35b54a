//! The secrets of a cluster: `cluster.secret.file` has one in each line, the newest last.
//!
//! Two nodes can connect if they have a secret in common (`peers::tls`). So a secret is changed in two steps,
//! each in any order of the nodes: [`add`] the new one everywhere, then [`retire`] the old one.

use std::path::Path;
use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hkdf;
use vltava_client::security::random;

use super::files::replace_file;

/// The minimum length of a secret.
const SECRET_BYTES_MIN: usize = 32;
/// The most secrets in a file. Each adds a certificate to every handshake between nodes.
pub const SECRETS_MAX: usize = 4;
const ID: &[u8] = b"vltava secret id 1";

/// Why a file with secrets cannot be used or changed. No message quotes a secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("the file is empty")]
    Empty,
    #[error(
        "the secret in line {line} is too short: its length is {length}, and must be at least \
         {SECRET_BYTES_MIN} bytes"
    )]
    Short { line: usize, length: usize },
    #[error("the file may have at most {0} secrets; retire the old ones")]
    TooMany(usize),
}

/// One secret. `Debug` shows only its id.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret(Vec<u8>);

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClusterSecret").field(&self.id()).finish()
    }
}

impl ClusterSecret {
    /// Eight hexadecimal digits that name the secret in logs and commands.
    pub fn id(&self) -> String {
        short_id(&self.derive(ID))
    }

    /// A key for one purpose (RFC 5869).
    pub fn derive(&self, purpose: &[u8]) -> [u8; 32] {
        let key = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(&self.0);
        let mut derived = [0; 32];
        let info = [purpose];
        let expanded = key.expand(&info, hkdf::HKDF_SHA256);
        expanded.and_then(|key| key.fill(&mut derived)).expect("32 bytes are not too many");
        derived
    }
}

/// The first four bytes of a hash, in hexadecimal.
pub(super) fn short_id(hash: &[u8]) -> String {
    format!("{:08x}", u32::from_be_bytes(*hash.first_chunk().expect("a hash is longer")))
}

/// 32 random bytes, as text.
pub(super) fn random_text() -> String {
    URL_SAFE_NO_PAD.encode(random::<32>())
}

/// The secrets in the content of a file, at least one. Blank lines and surrounding spaces are ignored.
pub fn parse(content: &[u8]) -> Result<Vec<ClusterSecret>, SecretError> {
    parse_up_to(content, SECRETS_MAX)
}

/// Like [`parse`], for a file that may have `count_max` secrets.
pub fn parse_up_to(content: &[u8], count_max: usize) -> Result<Vec<ClusterSecret>, SecretError> {
    let mut secrets = Vec::new();
    for (line, text) in (1..).zip(content.split(|byte| *byte == b'\n')) {
        let secret = ClusterSecret(text.trim_ascii().to_vec());
        match secret.0.len() {
            0 => {}
            length @ 1..SECRET_BYTES_MIN => return Err(SecretError::Short { line, length }),
            _ if secrets.contains(&secret) => {}
            _ if secrets.len() == count_max => return Err(SecretError::TooMany(count_max)),
            _ => secrets.push(secret),
        }
    }
    if secrets.is_empty() { Err(SecretError::Empty) } else { Ok(secrets) }
}

/// The secrets in a file, at least one.
pub fn read(path: &Path) -> Result<Vec<ClusterSecret>, SecretError> {
    parse(&std::fs::read(path)?)
}

/// The ids of these secrets, in their order.
pub fn ids(secrets: &[ClusterSecret]) -> Vec<String> {
    secrets.iter().map(ClusterSecret::id).collect()
}

/// Appends a random secret to a file. Returns its id.
pub fn add(path: &Path) -> Result<String, SecretError> {
    let mut secrets = read(path)?;
    if secrets.len() == SECRETS_MAX {
        return Err(SecretError::TooMany(SECRETS_MAX));
    }
    let new = ClusterSecret(random_text().into_bytes());
    let id = new.id();
    secrets.push(new);
    write(path, &secrets).map(|()| id)
}

/// Removes all secrets from a file except the newest.
pub fn retire(path: &Path) -> Result<(), SecretError> {
    let secrets = read(path)?;
    write(path, &secrets[secrets.len() - 1..])
}

fn write(path: &Path, secrets: &[ClusterSecret]) -> Result<(), SecretError> {
    let lines: Vec<&[u8]> = secrets.iter().flat_map(|it| [&it.0[..], b"\n"]).collect();
    Ok(replace_file(path, &lines.concat())?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::files::write_file;

    #[test]
    fn each_line_is_a_secret_of_at_least_32_bytes() {
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|letter| letter.repeat(32));
        for (content, expected) in [
            (a.clone(), Ok(1)),
            (format!("\n {a}\r\n\n{b}\n{a}\n"), Ok(2)),
            (format!("{a}\n{b}\n{c}\n{d}\n"), Ok(4)),
            (format!("{a}\n{b}\n{c}\n{d}\n{a}{b}\n"), Err("at most 4")),
            (format!("{a}\n\n{}", &b[1..]), Err("line 3 is too short: its length is 31")),
            (" \n".to_owned(), Err("empty")),
        ] {
            match (parse(content.as_bytes()), expected) {
                (Ok(secrets), Ok(count)) => assert_eq!(secrets.len(), count),
                (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{error}"),
                (parsed, _) => panic!("{content:?}: {parsed:?}"),
            }
        }
    }

    #[test]
    fn retiring_keeps_the_newest_secret_and_the_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        write_file(&path, 0o400, &[b'a'; 32]).unwrap();
        let old = ids(&read(&path).unwrap()).remove(0);
        let new = add(&path).unwrap();
        assert_eq!(ids(&read(&path).unwrap()), [old, new.clone()]);
        retire(&path).unwrap();
        assert_eq!(ids(&read(&path).unwrap()), [new]);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o400);
    }
}
