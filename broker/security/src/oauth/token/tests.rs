use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;

use super::super::keys::parse_set;
use super::*;

const NOW: Timestamp = Timestamp(1_500_000);

/// Public keys, and a token for each algorithm that OpenSSL has signed.
fn signed() -> Value {
    serde_json::from_str(include_str!("signed.json")).unwrap()
}

fn check(token: &str, keys: &[Key]) -> Result<String, TokenError> {
    let expected = Expected {
        issuer: "https://id.example".to_owned(),
        audiences: vec!["other".to_owned(), "vltava".to_owned()],
        client_ids: vec!["app".to_owned()],
        name_claim: "sub".to_owned(),
        skew_ms: 30_000,
    };
    Ok(expected.admit(expected.verify(token, keys)?, NOW)?.name.to_string())
}

fn pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn public_key(seed: u8) -> Value {
    let x = URL_SAFE_NO_PAD.encode(pair(seed).public_key());
    json!({ "kty": "OKP", "crv": "Ed25519", "kid": "k", "x": x })
}

/// `base` with these changes. A null removes a field.
fn changed(mut base: Value, changes: &Value) -> Value {
    let fields = base.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    base
}

fn token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let header = changed(json!({ "alg": "EdDSA", "kid": "k" }), header);
    let usual = json!({
        "iss": "https://id.example", "aud": "vltava", "sub": "ada", "iat": 1000, "exp": 2000,
    });
    let parts = [header, changed(usual, claims)];
    let signed = parts.map(|it| URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(sign(signed.as_bytes())))
}

fn signer(seed: u8) -> impl Fn(&[u8]) -> Vec<u8> {
    move |message| pair(seed).sign(message).as_ref().to_vec()
}

#[test]
fn tokens_of_another_implementation_are_accepted_with_every_algorithm() {
    let (signed, keys) = (signed(), parse_set(&signed()).unwrap());
    for algorithm in ALGORITHMS {
        let token = signed["tokens"][algorithm].as_str().unwrap();
        assert_eq!(check(token, &keys).as_deref(), Ok("ada"), "{algorithm}");
    }
}

#[test]
fn mutated_tokens_are_never_accepted() {
    const ALPHABET: &[u8] =
        b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_.=+ \0";
    let (signed, keys) = (signed(), parse_set(&signed()).unwrap());
    let tokens = ALGORITHMS.map(|it| signed["tokens"][it].as_str().unwrap());
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut forged_signatures = 0;
    for token in tokens {
        for at in 0..token.len() {
            let mut bytes = token.as_bytes().to_vec();
            let letter = ALPHABET[random.random_range(0..ALPHABET.len())];
            match random.random_range(0..5) {
                0 => bytes.truncate(at),
                1 => bytes.insert(at + 1, letter),
                2 => drop(bytes.remove(at)),
                _ => bytes[at] = letter,
            }
            let mutated = String::from_utf8(bytes).unwrap();
            let result = check(&mutated, &keys);
            assert_eq!(result.is_ok(), mutated == token, "{mutated}");
            forged_signatures += usize::from(result == Err(TokenError::Signature));
        }
        let (head, _) = token.rsplit_once('.').unwrap();
        for other in tokens {
            let spliced = format!("{head}.{}", other.rsplit_once('.').unwrap().1);
            assert_eq!(check(&spliced, &keys).is_ok(), other == token, "{spliced}");
        }
    }
    assert!(forged_signatures > 500, "only {forged_signatures} reach the signature check");
}

#[test]
fn claims_decide_whether_a_signed_token_is_valid() {
    let keys = parse_set(&json!({ "keys": [public_key(1)] })).unwrap();
    for (claims, expected) in [
        (json!({}), "ada"),
        (json!({ "aud": ["web", "vltava"], "exp": 1e18, "nbf": 1530 }), "ada"),
        (json!({ "exp": 1470.5 }), "ada"),
        (json!({ "exp": 1470 }), "the token of ada expired 30 s ago"),
        (json!({ "exp": -1e300 }), "the token of ada expired"),
        (json!({ "nbf": 1531 }), "the token of ada is valid only in 31 s"),
        (json!({ "iat": 1531, "nbf": 0 }), "the token of ada is valid only in 31 s"),
        (json!({ "exp": null }), "the token's claim exp is missing"),
        (json!({ "exp": "2000" }), "the token's claim exp is missing"),
        (json!({ "nbf": "2000" }), "the token's claim nbf is missing"),
        (json!({ "iat": null }), "the token's claim iat is missing"),
        (json!({ "sub": null }), "the token's claim sub is missing"),
        (json!({ "sub": ["ada"] }), "the token's claim sub is missing"),
        (json!({ "aud": null }), "the token has no audience, and its client_id null"),
        (json!({ "aud": null, "client_id": "app" }), "ada"),
        (json!({ "aud": null, "client_id": "vltava" }), "the token has no audience"),
        (json!({ "aud": null, "client_id": ["app"] }), "the token has no audience"),
        (json!({ "aud": "web", "client_id": "app" }), "the token's audience \"web\""),
        (json!({ "aud": "app", "client_id": "app" }), "the token's audience \"app\""),
        (json!({ "aud": [], "client_id": "app" }), "the token's audience []"),
        (json!({ "client_id": "other" }), "ada"),
        (json!({ "aud": [] }), "the token's audience []"),
        (json!({ "aud": "vltava2" }), "the token's audience \"vltava2\""),
        (json!({ "iss": null }), "the token's issuer null"),
        (json!({ "iss": "https://id.example/" }), "the token's issuer"),
        (json!({ "sub": " admin " }), "the token's user is invalid"),
        (json!({ "sub": "ANONYMOUS" }), "the token's user is invalid"),
        (json!({ "sub": "*" }), "the token's user is invalid"),
        (json!({ "sub": "" }), "the token's user is invalid"),
    ] {
        let result = check(&token(&json!({}), &claims, signer(1)), &keys);
        let text = result.unwrap_or_else(|error| error.to_string());
        assert!(text.starts_with(expected), "{claims}: {text}");
    }
}

#[test]
fn header_cannot_choose_the_algorithm_or_bring_a_key() {
    let keys = parse_set(&json!({ "keys": [public_key(1)] })).unwrap();
    let with = |header: Value, sign: &dyn Fn(&[u8]) -> Vec<u8>| {
        check(&token(&header, &json!({}), sign), &keys)
    };
    let secret = hmac::Key::new(hmac::HMAC_SHA256, pair(1).public_key().as_ref());
    let with_public_key = |message: &[u8]| hmac::sign(&secret, message).as_ref().to_vec();
    let algorithm = |name: &str| Err(TokenError::Algorithm(format!("{name:?}")));
    let unknown = |id: &str| Err(TokenError::UnknownKey(id.to_owned()));
    assert_eq!(with(json!({ "kid": null }), &signer(1)).as_deref(), Ok("ada"));
    assert_eq!(with(json!({ "alg": "none" }), &|_| Vec::new()), algorithm("none"));
    assert_eq!(with(json!({ "alg": "HS256" }), &with_public_key), algorithm("HS256"));
    assert_eq!(with(json!({ "alg": "ES256" }), &signer(1)), unknown("\"k\""));
    assert_eq!(with(json!({ "kid": 7 }), &signer(1)), unknown("7"));
    assert_eq!(with(json!({ "jwk": public_key(2) }), &signer(2)), Err(TokenError::Signature));
    assert_eq!(with(json!({ "crit": ["b64"] }), &signer(1)), Err(TokenError::Critical));
    let deep = URL_SAFE_NO_PAD.encode("[".repeat(40_000));
    assert_eq!(check(&format!("{deep}.{deep}."), &keys), Err(TokenError::Malformed));
}

#[test]
fn key_is_used_only_as_its_provider_says() {
    let signed = signed();
    let rsa = &signed["keys"][0];
    let token = signed["tokens"]["RS256"].as_str().unwrap();
    for (changes, is_usable, is_accepted) in [
        (json!({ "alg": "RS256", "use": "sig", "key_ops": ["verify"] }), true, true),
        (json!({ "alg": "PS256" }), true, false),
        (json!({ "alg": "RSA-OAEP" }), false, false),
        (json!({ "use": "enc" }), false, false),
        (json!({ "key_ops": ["encrypt"] }), false, false),
        (json!({ "n": URL_SAFE_NO_PAD.encode([255; 128]) }), false, false),
        (json!({ "kty": "oct", "k": "c2VjcmV0" }), false, false),
    ] {
        let keys = parse_set(&json!({ "keys": [changed(rsa.clone(), &changes), 7] }));
        assert_eq!(keys.is_ok(), is_usable, "{changes}");
        assert_eq!(check(token, &keys.unwrap_or_default()).is_ok(), is_accepted, "{changes}");
    }
}
