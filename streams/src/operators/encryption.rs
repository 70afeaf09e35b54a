//! Encrypts single fields. The prefix tells the two forms apart:
//!
//! ```text
//! sealed    enc:1:<key id>:<purpose>:<nonce, text and tag>    AES-256-GCM-SIV, different each time
//! token     tok:1:<key id>:<purpose>:<16 bytes>               HMAC-SHA-256, equal for equal texts
//! ```
//!
//! The last part is URL-safe base64. A sealed field can be decrypted with the key. A token cannot: it is for
//! joins, groups and patterns, which only compare. The prefix, with key id and purpose, is authenticated too.
//! Topic and offset are not, so a field can be decrypted wherever its record has been copied.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use aes_gcm_siv::aead::{Aead, Generate, Payload};
use aes_gcm_siv::{Aes256GcmSiv, KeyInit, Nonce};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use hmac::{Hmac, Mac};
use serde_json::value::RawValue;
use sha2::Sha256;

use crate::buffer::Buffer;
use crate::format::json::Json;
use crate::operators::Reject;
use crate::topology::Topology;

const SEALED: &str = "enc:1:";
const TOKEN: &str = "tok:1:";
const KEY_BYTES: usize = 32;
const NONCE_BYTES: usize = 12;
const TOKEN_BYTES: usize = 16;

/// Keys by id. The first one encrypts, all of them decrypt: so put a new key in front of the old ones. Tokens
/// are made with the first key, too. Do not change it while a join by tokens still has state.
#[derive(Clone)]
pub struct Keys(Arc<[Key]>);

struct Key {
    id: String,
    cipher: Aes256GcmSiv,
    tokens: Hmac<Sha256>,
}

/// Why the keys could not be read.
#[derive(thiserror::Error)]
pub enum KeyError {
    /// A line is not `id=key`.
    #[error("line {0} is not `id=key`, with an id of letters and digits and 32 bytes in base64")]
    Malformed(usize),
    /// There is no line.
    #[error("there is no key")]
    None,
    /// The file cannot be read.
    #[error(transparent)]
    File(#[from] io::Error),
}

impl Keys {
    /// Parses keys, one per line: `id=key`, where the key is 32 bytes in base64 (`openssl rand -base64 32`).
    /// Empty lines and lines that start with `#` are ignored.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let lines = text.lines().map(str::trim).enumerate();
        let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let keys = lines.map(|(at, line)| Key::parse(line).ok_or(KeyError::Malformed(at + 1)));
        let keys: Arc<[Key]> = keys.collect::<Result<_, _>>()?;
        if keys.is_empty() { Err(KeyError::None) } else { Ok(Self(keys)) }
    }

    /// Reads keys from a file. See [`Keys::parse`].
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, KeyError> {
        Self::parse(&std::fs::read_to_string(path)?)
    }

    /// Encrypts a text. `purpose` says what it is, such as `card`: letters, digits, `_`, `-` and `.`.
    ///
    /// # Panics
    /// If the purpose has other characters, or the system has no random number generator.
    pub fn seal(&self, purpose: &str, text: &str) -> String {
        assert!(is_name(purpose), "{purpose:?} cannot be a purpose");
        let key = &self.0[0];
        let head = format!("{SEALED}{}:{purpose}:", key.id);
        let nonce = Nonce::generate();
        let payload = Payload { msg: text.as_bytes(), aad: head.as_bytes() };
        let sealed = key.cipher.encrypt(&nonce, payload).expect("no field has 64 GiB");
        head + &BASE64_URL_SAFE_NO_PAD.encode([&nonce[..], &sealed].concat())
    }

    /// Encrypts the whole value of a record that has failed or was rejected, unless it is encrypted already.
    pub(super) fn seal_record(&self, value: &[u8]) -> Option<String> {
        let text = String::from_utf8_lossy(value);
        self.open(&text).is_none().then(|| self.seal("record", &text))
    }

    /// The token of a text: equal for equal text, purpose and key.
    ///
    /// # Panics
    /// If the purpose has other characters than those of [`Keys::seal`].
    pub fn token(&self, purpose: &str, text: &str) -> String {
        assert!(is_name(purpose), "{purpose:?} cannot be a purpose");
        let key = &self.0[0];
        let head = format!("{TOKEN}{}:{purpose}:", key.id);
        let mut mac = key.tokens.clone();
        mac.update(head.as_bytes());
        mac.update(text.as_bytes());
        head + &BASE64_URL_SAFE_NO_PAD.encode(&mac.finalize().into_bytes()[..TOKEN_BYTES])
    }

    /// Decrypts a field. `None` if it is not sealed, was changed, or its key is missing.
    pub fn open(&self, sealed: &str) -> Option<String> {
        let (head, data) = sealed.split_at(sealed.rfind(':')? + 1);
        let id = head.strip_prefix(SEALED)?.split(':').next()?;
        let key = self.0.iter().find(|key| key.id == id)?;
        let data = BASE64_URL_SAFE_NO_PAD.decode(data).ok()?;
        let (nonce, sealed) = data.split_first_chunk::<NONCE_BYTES>()?;
        let payload = Payload { msg: sealed, aad: head.as_bytes() };
        String::from_utf8(key.cipher.decrypt(&Nonce::from(*nonce), payload).ok()?).ok()
    }

    /// Writes a JSON object with some fields encrypted, and a token next to each: `card` becomes `card` and
    /// `card_token`. Rejects the object if one of the fields is missing or is not a string: other values can
    /// be written in several ways, and would have several tokens.
    ///
    /// # Panics
    /// If a field's name has other characters than those of [`Keys::seal`].
    pub fn seal_fields(
        &self,
        object: Json<'_>,
        fields: &[&str],
        out: &mut Buffer,
    ) -> Result<(), Reject> {
        // Everything must parse, names too: what does not parse would be dropped silently.
        object
            .parse::<BTreeMap<String, &RawValue>>()
            .map_err(|_| Reject::new("it is not a valid JSON object"))?;
        let mut missing = fields.to_vec();
        let mut separator = "{";
        for (name, value) in object.fields() {
            // A second field of the same name would stay in plain text.
            let known = fields.contains(&&*name);
            if known && !missing.contains(&&*name) {
                return Err(Reject::new(format!("{name} occurs twice")));
            }
            missing.retain(|field| *field != &*name);
            if name.strip_suffix("_token").is_some_and(|field| fields.contains(&field)) {
                return Err(Reject::new(format!("{name} is reserved for the token")));
            }
            out.text(separator);
            out.json(&name);
            out.text(":");
            separator = ",";
            if !known {
                out.text(value.text());
                continue;
            }
            let text =
                value.as_str().ok_or_else(|| Reject::new(format!("{name} is not a string")))?;
            out.json(&self.seal(&name, &text));
            out.text(",");
            out.json(&format!("{name}_token"));
            out.text(":");
            out.json(&self.token(&name, &text));
        }
        if let Some(field) = missing.first() {
            return Err(Reject::new(format!("{field} is missing")));
        }
        out.text("}");
        Ok(())
    }

    /// Decrypts all sealed fields in a text whose keys are present, so that people can read the record. JSON
    /// stays valid.
    pub fn reveal<'a>(&self, text: &'a str) -> Cow<'a, str> {
        let is_json = text.trim_start().starts_with(['{', '[', '"']);
        let mut revealed = String::new();
        let mut rest = text;
        while let Some(at) = rest.find(SEALED) {
            let (before, sealed) = rest.split_at(at);
            let is_part = |byte: u8| byte == b':' || is_name_byte(byte);
            let end = sealed.bytes().position(|byte| !is_part(byte)).unwrap_or(sealed.len());
            let (sealed, after) = sealed.split_at(end);
            revealed.push_str(before);
            match self.open(sealed) {
                Some(open) if is_json => {
                    let quoted = serde_json::to_string(&open).expect("a text is JSON");
                    revealed.push_str(&quoted[1..quoted.len() - 1]);
                }
                Some(open) => revealed.push_str(&open),
                None => revealed.push_str(sealed),
            }
            rest = after;
        }
        if rest.len() == text.len() {
            return Cow::Borrowed(text);
        }
        Cow::Owned(revealed + rest)
    }
}

impl Topology {
    /// Encrypts the whole value of every record that its operators write with a reason: dead letters, and
    /// rejected and late records. See [`Tried::seal_rejects`](crate::Tried::seal_rejects). If a sink or a
    /// worker rejects a record, its reason is encrypted too, because it may quote the value.
    #[must_use]
    pub fn seal_dead_letters(self, keys: &Keys) -> Self {
        let keys = keys.clone();
        self.plan.lock().seal = Some(Arc::new(move |value| keys.seal_record(value)));
        self
    }
}

impl Key {
    fn parse(line: &str) -> Option<Self> {
        let (id, key) = line.split_once('=')?;
        let id = id.trim();
        let key = BASE64_STANDARD.decode(key.trim()).ok()?;
        if !is_name(id) || key.len() != KEY_BYTES {
            return None;
        }
        // A separate key for each form, so that neither reveals anything about the other.
        let derive = |form: &str| {
            let mut mac = Hmac::<Sha256>::new_from_slice(&key).expect("any length will do");
            mac.update(form.as_bytes());
            mac.finalize().into_bytes()
        };
        let cipher = Aes256GcmSiv::new_from_slice(&derive(SEALED)).ok()?;
        let tokens = Hmac::new_from_slice(&derive(TOKEN)).ok()?;
        Some(Self { id: id.to_owned(), cipher, tokens })
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(is_name_byte)
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-.".contains(&byte)
}

/// Equal if the keys are the same, in the same order.
impl PartialEq for Keys {
    fn eq(&self, other: &Self) -> bool {
        let same = |(a, b): (&Key, &Key)| {
            let mark = |key: &Key| key.tokens.clone().finalize().into_bytes();
            a.id == b.id && mark(a) == mark(b)
        };
        self.0.len() == other.0.len() && self.0.iter().zip(&*other.0).all(same)
    }
}

impl Eq for Keys {}

/// Prints only the ids.
impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|key| &key.id)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(ids: &[&str]) -> Keys {
        let line = |id: &&str| format!("{id}={}\n", BASE64_STANDARD.encode([id.as_bytes()[0]; 32]));
        Keys::parse(&ids.iter().map(line).collect::<String>()).unwrap()
    }

    #[test]
    fn ciphertext_decrypts_only_with_its_key() {
        let (old, new) = (keys(&["a"]), keys(&["b", "a"]));
        let sealed = old.seal("card", "4111");
        assert_ne!(sealed, old.seal("card", "4111"), "another nonce");
        assert_eq!(new.open(&sealed).as_deref(), Some("4111"), "after a rotation");
        assert_eq!(keys(&["b"]).open(&sealed), None);
        assert_eq!(old.open(&sealed.replace(":card:", ":pin:")), None, "another purpose");
        for cut in 0..sealed.len() {
            assert_eq!(old.open(&sealed[..cut]), None);
        }
        assert_eq!(format!("{new:?}"), r#"["b", "a"]"#, "no key is printed");
        assert!(old == keys(&["a"]) && old != keys(&["b"]) && old != new);
    }

    #[test]
    fn equal_texts_have_equal_tokens() {
        let keys = keys(&["a"]);
        assert_eq!(keys.token("card", "4111"), keys.token("card", "4111"));
        assert_ne!(keys.token("card", "4111"), keys.token("phone", "4111"));
        assert_ne!(keys.token("card", "4111"), keys.token("card", "4112"));
        assert_eq!(keys.open(&keys.token("card", "4111")), None);
    }

    #[test]
    fn fields_are_sealed_or_rejected() {
        let keys = keys(&["a"]);
        let seal = |object: &str| {
            let mut out = Buffer::default();
            let object = Json::checked(object.as_bytes()).unwrap();
            keys.seal_fields(object, &["card"], &mut out)?;
            Ok::<_, Reject>(String::from_utf8(out.get().unwrap().to_vec()).unwrap())
        };
        let sealed = seal(r#"{"id":7,"card":"4\"1","more":[1, 2]}"#).unwrap();
        assert!(!sealed.contains("4\\\"1"), "{sealed}");
        let token = keys.token("card", "4\"1");
        let open = format!(r#"{{"id":7,"card":"4\"1","card_token":"{token}","more":[1, 2]}}"#);
        assert_eq!(keys.reveal(&sealed), open);
        for (object, reason) in [
            (r#"{"card":4111}"#, "card is not a string"),
            (r#"{"id":1}"#, "card is missing"),
            (r#"{"card":"1","card":"2"}"#, "card occurs twice"),
            (r#"{"card":"1","card_token":"2"}"#, "card_token is reserved for the token"),
            ("[1]", "it is not a valid JSON object"),
        ] {
            assert_eq!(seal(object).unwrap_err().reason(), reason, "{object}");
        }
        let forged = seal(r#"{"card":"enc:1:a:card:AAAA"}"#).unwrap();
        assert!(!forged.contains("AAAA\""), "what looks sealed is sealed like anything else");
    }

    #[test]
    fn keys_are_read_line_by_line() {
        assert!(matches!(Keys::parse("# none\n\n"), Err(KeyError::None)));
        assert!(matches!(Keys::parse("\na=AAAA"), Err(KeyError::Malformed(2))));
        assert!(matches!(Keys::parse("a b=AAAA"), Err(KeyError::Malformed(1))));
    }

    #[test]
    fn token_matches_its_sample_and_stored_field_decrypts() {
        let mut samples = vltava_samples::Samples::new("sealed-fields");
        samples.text("token", keys(&["a"]).token("card", "4111"));
        // Each encryption has another nonce, so the stored one is decrypted instead.
        let sealed = samples.stored_or("sealed", || keys(&["a"]).seal("card", "4111"));
        assert_eq!(keys(&["a"]).open(&sealed).as_deref(), Some("4111"));
        samples.check();
    }
}
