//! The identity provider's public keys: a JWK Set (RFC 7517), with the key types of RFC 7518 and RFC 8037.
//!
//! A key determines the algorithms with which it is used. There is no symmetric algorithm, and no `none`.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

/// The most keys of a set.
const KEYS_MAX: usize = 1_000;
/// The lengths of an RSA modulus: 2,048 to 8,192 bits.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// The signature algorithms, by their names in `alg`.
pub(super) const ALGORITHMS: [&str; 9] =
    ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"];

/// A key that verifies signatures.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) id: Option<String>,
    /// The only algorithm for this key, if the provider names one.
    algorithm: Option<String>,
    material: Material,
    /// Set when the provider no longer publishes the key. Each login with it has a reference.
    pub(super) is_withdrawn: Arc<AtomicBool>,
}

/// Numbers are big-endian, and points uncompressed.
#[derive(PartialEq, Eq, Debug)]
enum Material {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    P256(Vec<u8>),
    P384(Vec<u8>),
    Ed25519(Vec<u8>),
}

/// Reads a JWK Set. Keys for other purposes or algorithms are skipped, as RFC 7517 requires. A set without a
/// usable key is an error: more likely a fault of the provider than its wish to end all sessions.
pub(super) fn parse_set(set: &Value) -> Result<Vec<Key>, String> {
    let all = set["keys"].as_array().ok_or("it is not a JWK Set: it has no list \"keys\"")?;
    if all.len() > KEYS_MAX {
        return Err(format!("it has more than {KEYS_MAX} keys"));
    }
    let keys: Vec<Key> = all.iter().filter_map(Key::parse).collect();
    if keys.is_empty() {
        let algorithms = ALGORITHMS.join(", ");
        return Err(format!("it has no key for {algorithms}; an RSA key needs at least 2048 bits"));
    }
    Ok(keys)
}

impl Key {
    fn parse(key: &Value) -> Option<Self> {
        let text = |name: &str| key[name].as_str();
        // Some providers pad these, although they must not.
        let bytes = |name| URL_SAFE_NO_PAD.decode(text(name)?.trim_end_matches('=')).ok();
        let number = |name| Some(bytes(name)?.into_iter().skip_while(|it| *it == 0).collect());
        let point = |width: usize| {
            let mut point = vec![4];
            for name in ["x", "y"] {
                let coordinate: Vec<u8> = number(name)?;
                point.resize(point.len() + width.checked_sub(coordinate.len())?, 0);
                point.extend(coordinate);
            }
            Some(point)
        };
        let operations = key["key_ops"].as_array();
        if text("use").is_some_and(|it| it != "sig")
            || operations.is_some_and(|all| all.iter().all(|it| it != "verify"))
        {
            return None;
        }
        let material = match (text("kty")?, text("crv")) {
            ("RSA", _) => Material::Rsa {
                modulus: number("n").filter(|it: &Vec<u8>| MODULUS_BYTES.contains(&it.len()))?,
                exponent: number("e")?,
            },
            ("EC", Some("P-256")) => Material::P256(point(32)?),
            ("EC", Some("P-384")) => Material::P384(point(48)?),
            ("OKP", Some("Ed25519")) => Material::Ed25519(bytes("x")?),
            _ => return None,
        };
        let id = text("kid").map(str::to_owned);
        let algorithm = text("alg").map(str::to_owned);
        let key = Self { id, algorithm, material, is_withdrawn: Arc::default() };
        ALGORITHMS.iter().any(|algorithm| key.is_for(algorithm)).then_some(key)
    }

    /// Whether the key may be used with one of the [`ALGORITHMS`].
    pub(super) fn is_for(&self, algorithm: &str) -> bool {
        let fits = match self.material {
            Material::Rsa { .. } => rsa_parameters(algorithm).is_some(),
            Material::P256(_) => algorithm == "ES256",
            Material::P384(_) => algorithm == "ES384",
            Material::Ed25519(_) => algorithm == "EdDSA",
        };
        fits && self.algorithm.as_deref().is_none_or(|own| own == algorithm)
    }

    /// Whether both have the same public key, whatever their ids.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.material == other.material
    }

    /// Whether `signature` was made with this key. Takes a millisecond at most.
    pub(super) fn verifies(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        if !self.is_for(algorithm) {
            return false;
        }
        let with = |algorithm: &'static dyn signature::VerificationAlgorithm, key: &[u8]| {
            UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
        };
        match &self.material {
            Material::Rsa { modulus, exponent } => rsa_parameters(algorithm).is_some_and(|it| {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                key.verify(it, message, signature).is_ok()
            }),
            Material::P256(point) => with(&signature::ECDSA_P256_SHA256_FIXED, point),
            Material::P384(point) => with(&signature::ECDSA_P384_SHA384_FIXED, point),
            Material::Ed25519(point) => with(&signature::ED25519, point),
        }
    }
}

fn rsa_parameters(algorithm: &str) -> Option<&'static signature::RsaParameters> {
    Some(match algorithm {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}
