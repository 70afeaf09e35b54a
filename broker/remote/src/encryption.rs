//! Encrypts and authenticates the objects of a store. `docs/internals/store-encryption.md` has the design.
//!
//! ```text
//! object = salt | chunk | chunk | ...
//! chunk  = AES-256-GCM of 64 KiB of content, or of the rest | tag
//! key    = HKDF-SHA-256(store key, salt, label | length of the cluster id | cluster id | name)
//! nonce  = zeros | number of the chunk: u64 | is last: u8
//! ```
//!
//! This is the STREAM construction of Hoang, Reyhanitabar, Rogaway and Vizár (CRYPTO 2015).
//!
//! **Invariant:** the caller says whether an object is encrypted, and with which key. Salts come from the
//! operating system, and no decision depends on them, so the simulator stays deterministic.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use ring::rand::SystemRandom;
use vltava_protocol::ids::StoreKeyId;
use vltava_storage::bugs::{Bug, planted};

const SALT_BYTES: usize = 32;
pub(crate) const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
const STORED_CHUNK_BYTES: usize = CHUNK_BYTES + TAG_BYTES;
const ID_LABEL: &[u8] = b"vltava store key id 1";
const OBJECT_LABEL: &[u8] = b"vltava store object 1";

/// One key of `store.key.file`. `Debug` shows only its id.
#[derive(Clone)]
struct Key {
    id: StoreKeyId,
    secret: [u8; 32],
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Key").field(&self.id).finish()
    }
}

/// The keys of a node or a command, the newest last. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    all: Arc<[Key]>,
    /// The keys that an operator has declared lost for good.
    lost: Arc<[StoreKeyId]>,
}

impl Keys {
    /// Derives the id of each key from its secret, so that a wrong key counts as a missing one.
    pub fn new(secrets: impl IntoIterator<Item = [u8; 32]>) -> Self {
        let key = |secret: [u8; 32]| {
            let prk = Prk::new_less_safe(HKDF_SHA256, &secret);
            let mut hash = [0; 32];
            let expanded = prk.expand(&[ID_LABEL], HKDF_SHA256);
            expanded.and_then(|it| it.fill(&mut hash)).expect("32 bytes are not too many");
            let id = u32::from_be_bytes(*hash.first_chunk().expect("a hash is longer"));
            Key { id: StoreKeyId(id), secret }
        };
        Self { all: secrets.into_iter().map(key).collect(), lost: Arc::default() }
    }

    /// Declares that these keys will not return.
    #[must_use]
    pub fn with_lost(self, lost: &[StoreKeyId]) -> Self {
        Self { lost: lost.into(), ..self }
    }

    pub fn contains(&self, id: StoreKeyId) -> bool {
        self.ids().any(|it| it == id)
    }

    /// Whether a key is missing, and was declared lost.
    pub fn is_lost(&self, id: StoreKeyId) -> bool {
        self.lost.contains(&id) && !self.contains(id)
    }

    /// The ids, oldest first.
    pub fn ids(&self) -> impl Iterator<Item = StoreKeyId> {
        self.all.iter().map(|key| key.id)
    }

    /// The key that the cluster uses once it is the newest one of all nodes.
    pub fn newest(&self) -> Option<StoreKeyId> {
        self.ids().last()
    }
}

/// A node or a command lacks a key. That says nothing about the objects that need it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the key {0} is missing from store.key.file")]
pub struct MissingKey(pub StoreKeyId);

/// The keys for the objects of one cluster.
#[derive(Clone, Debug, Default)]
pub struct Keyring {
    pub keys: Keys,
    /// The last part of the cluster's prefix. It must not come from an object.
    pub cluster_id: Arc<str>,
}

impl Keyring {
    /// Returns the cipher for the objects with this key, or for unencrypted ones.
    pub fn cipher(&self, key: Option<StoreKeyId>) -> Result<Cipher, MissingKey> {
        let find = |id| self.keys.all.iter().find(|it| it.id == id).cloned().ok_or(MissingKey(id));
        Ok(Cipher { key: key.map(find).transpose()?, cluster_id: self.cluster_id.clone() })
    }
}

/// Converts between the content of an object and what the store has. Without a key, they are equal.
#[derive(Clone, Debug, Default)]
pub struct Cipher {
    key: Option<Key>,
    cluster_id: Arc<str>,
}

/// The size in the store of an object with so many bytes of content.
pub fn stored_bytes(content_bytes: u64, key: Option<StoreKeyId>) -> u64 {
    let overhead = SALT_BYTES as u64 + chunk_count(content_bytes) * TAG_BYTES as u64;
    content_bytes.saturating_add(if key.is_some() { overhead } else { 0 })
}

/// Empty content has one chunk, so that it is authenticated too.
fn chunk_count(content_bytes: u64) -> u64 {
    content_bytes.div_ceil(CHUNK_BYTES as u64).max(1)
}

/// The parts of a stored object that have a range of its content.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    /// `None` if the salt is a part of `data`, or there is none.
    pub(crate) salt: Option<Range<u64>>,
    pub(crate) data: Range<u64>,
    content: Range<u64>,
    content_bytes: u64,
}

impl Cipher {
    pub fn key(&self) -> Option<StoreKeyId> {
        self.key.as_ref().map(|key| key.id)
    }

    pub(crate) fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Returns what to store under `name`. Each call gives other bytes, so keep them for a retry.
    pub fn encrypt(&self, name: &str, content: Bytes) -> Bytes {
        let salt = || ring::rand::generate(&SystemRandom::new()).expect("the system has entropy");
        match &self.key {
            Some(key) => self.encrypt_with(key, name, &salt().expose(), content),
            None => content,
        }
    }

    /// Works in place, because the memory of an upload is reserved only once.
    fn encrypt_with(
        &self,
        key: &Key,
        name: &str,
        salt: &[u8; SALT_BYTES],
        content: Bytes,
    ) -> Bytes {
        let length = content.len();
        let aead = self.aead(key, name, salt);
        let count = chunk_count(length as u64);
        let mut data = Vec::from(content);
        let stored = stored_bytes(length as u64, Some(key.id)) as usize;
        data.reserve_exact(stored - length);
        data.resize(stored, 0);
        for number in (0..count).rev() {
            let from = number as usize * CHUNK_BYTES;
            let to = SALT_BYTES + number as usize * STORED_CHUNK_BYTES;
            let bytes = CHUNK_BYTES.min(length - from);
            data.copy_within(from..from + bytes, to);
            let (chunk, rest) = data[to..].split_at_mut(bytes);
            let tag = aead.seal_in_place_separate_tag(nonce(number, count), Aad::empty(), chunk);
            rest[..TAG_BYTES].copy_from_slice(tag.expect("a chunk is not too long").as_ref());
        }
        data[..SALT_BYTES].copy_from_slice(salt);
        data.into()
    }

    /// Returns the content of a whole object. `None` unless this cluster has stored it under `name`.
    pub fn decrypt(&self, name: &str, stored: Bytes) -> Option<Bytes> {
        self.decrypt_start(name, stored, 0)
    }

    /// Like [`Self::decrypt`], for the whole chunks in the start of an object that has `unread` more bytes.
    pub(crate) fn decrypt_start(&self, name: &str, start: Bytes, unread: u64) -> Option<Bytes> {
        let Some(key) = &self.key else { return Some(start) };
        let bytes = start.len().checked_sub(SALT_BYTES)? as u64;
        let count = bytes.saturating_add(unread).div_ceil(STORED_CHUNK_BYTES as u64).max(1);
        let whole = if unread == 0 { count } else { bytes / STORED_CHUNK_BYTES as u64 };
        let aead = self.aead(key, name, &start[..SALT_BYTES]);
        open(&aead, start.into(), SALT_BYTES, 0..whole, count)
    }

    /// Returns where an object with `content_bytes` has a range of them.
    pub(crate) fn locate(&self, content: Range<u64>, content_bytes: u64) -> Location {
        let mut salt = None;
        let mut data = content.clone();
        if self.key.is_some() {
            let start_of = |chunk| SALT_BYTES as u64 + chunk * STORED_CHUNK_BYTES as u64;
            let chunks = chunks_of(&content);
            data.end = start_of(chunks.end).min(stored_bytes(content_bytes, self.key()));
            data.start = if chunks.start == 0 { 0 } else { start_of(chunks.start) };
            salt = (chunks.start > 0).then_some(0..SALT_BYTES as u64);
        }
        Location { salt, data, content, content_bytes }
    }

    /// Like [`Self::decrypt`], for the `salt` and the `data` at a location.
    pub(crate) fn decrypt_range(
        &self,
        name: &str,
        location: &Location,
        salt: Option<&[u8]>,
        data: Bytes,
    ) -> Option<Bytes> {
        let Some(key) = &self.key else { return Some(data) };
        let Location { content, content_bytes, .. } = location;
        let aead = self.aead(key, name, salt.or(data.get(..SALT_BYTES))?);
        let skipped = if salt.is_some() { 0 } else { SALT_BYTES };
        let chunks = chunks_of(content);
        let opened = open(&aead, data.into(), skipped, chunks, chunk_count(*content_bytes))?;
        let start = content.start as usize % CHUNK_BYTES;
        let end = start + content.end.checked_sub(content.start)? as usize;
        (end <= opened.len()).then(|| opened.slice(start..end))
    }

    /// Each object has its own key, so no nonce is used twice.
    fn aead(&self, key: &Key, name: &str, salt: &[u8]) -> LessSafeKey {
        let cluster_id =
            if planted(Bug::ObjectOfOtherClusterAccepted) { "" } else { self.cluster_id() };
        let id_bytes = (cluster_id.len() as u64).to_be_bytes();
        let info = [OBJECT_LABEL, &id_bytes, cluster_id.as_bytes(), name.as_bytes()];
        let prk = Salt::new(HKDF_SHA256, salt).extract(&key.secret);
        let derived = prk.expand(&info, &AES_256_GCM).expect("32 bytes are not too many");
        LessSafeKey::new(UnboundKey::from(derived))
    }
}

/// The numbers of the chunks that have a range of the content.
fn chunks_of(content: &Range<u64>) -> Range<u64> {
    content.start / CHUNK_BYTES as u64..chunk_count(content.end)
}

/// Decrypts in place some of the `count` chunks of an object. They begin at `data[skipped]`.
fn open(
    aead: &LessSafeKey,
    mut data: Vec<u8>,
    skipped: usize,
    numbers: Range<u64>,
    count: u64,
) -> Option<Bytes> {
    let (mut from, mut to) = (skipped, 0);
    for number in numbers {
        let end = data.len().min(from + STORED_CHUNK_BYTES);
        let chunk = data.get_mut(to..end)?;
        to += aead.open_within(nonce(number, count), Aad::empty(), chunk, from - to..).ok()?.len();
        from = end;
    }
    data.truncate(to);
    Some(data.into())
}

fn nonce(number: u64, count: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[3..11].copy_from_slice(&number.to_be_bytes());
    nonce[11] = u8::from(number + 1 == count);
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cipher(secret: u8, cluster_id: &str) -> Cipher {
        let keys = Keys::new([[secret; 32]]);
        let newest = keys.newest();
        Keyring { keys, cluster_id: cluster_id.into() }.cipher(newest).unwrap()
    }

    fn content(bytes: usize) -> Bytes {
        (0..bytes).map(|at| (at % 251) as u8).collect()
    }

    #[test]
    fn encrypted_object_matches_its_sample() {
        let mut samples = vltava_samples::Samples::new("encryption");
        let cipher = cipher(1, "c");
        let key = cipher.key.as_ref().unwrap();
        let stored = cipher.encrypt_with(key, "a/b", &[2; 32], content(CHUNK_BYTES + 3));
        samples.text("id", key.id.to_string());
        samples.text("object", format!("{} {:08x}", stored.len(), crc32fast::hash(&stored)));
        samples.check();
    }

    #[test]
    fn each_range_of_each_size_is_read_back() {
        let edges = [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES];
        for (cipher, bytes) in
            edges.into_iter().flat_map(|it| [(cipher(1, "c"), it), (Cipher::default(), it)])
        {
            let (content, stored) = (content(bytes), cipher.encrypt("a", content(bytes)));
            assert_eq!(stored.len() as u64, stored_bytes(bytes as u64, cipher.key()));
            assert_eq!(cipher.decrypt("a", stored.clone()).as_ref(), Some(&content));
            let ranges = edges.into_iter().flat_map(|start| edges.map(|end| start..end));
            for range in ranges.filter(|it| !it.is_empty() && it.end <= bytes) {
                let location = cipher.locate(range.start as u64..range.end as u64, bytes as u64);
                let get = |it: Range<u64>| stored.slice(it.start as usize..it.end as usize);
                let salt = location.salt.clone().map(get);
                let data = get(location.data.clone());
                let read = cipher.decrypt_range("a", &location, salt.as_deref(), data);
                assert_eq!(read, Some(content.slice(range.clone())), "{range:?} of {bytes}");
            }
        }
    }

    #[test]
    fn changed_or_moved_object_is_rejected() {
        let own = cipher(1, "c");
        let [stored, other] = [(); 2].map(|()| own.encrypt("a", content(3 * CHUNK_BYTES)));
        let chunk = |of: &Bytes, number: usize| {
            of.slice(SALT_BYTES + number * STORED_CHUNK_BYTES..).split_to(STORED_CHUNK_BYTES)
        };
        let salt = stored.slice(..SALT_BYTES);
        let [a, b, c] = [0, 1, 2].map(|it| chunk(&stored, it));
        for (case, parts) in [
            ("empty", vec![]),
            ("only the salt", vec![&salt]),
            ("without its last chunk", vec![&salt, &a, &b]),
            ("reordered", vec![&salt, &b, &a, &c]),
            ("extended", vec![&salt, &a, &b, &c, &c]),
            ("a chunk of another upload", vec![&salt, &a, &chunk(&other, 1), &c]),
            ("its content", vec![&content(3 * CHUNK_BYTES)]),
        ] {
            let changed = parts.into_iter().flatten().copied().collect();
            assert_eq!(own.decrypt("a", changed), None, "{case}");
        }
        for at in [0, SALT_BYTES, stored.len() / 2, stored.len() - 1] {
            let mut changed = stored.to_vec();
            changed[at] ^= 1;
            assert_eq!(own.decrypt("a", changed.into()), None, "byte {at}");
        }
        for (cipher, name) in
            [(own, "b"), (cipher(2, "c"), "a"), (cipher(1, "d"), "a"), (cipher(1, ""), "ca")]
        {
            assert_eq!(cipher.decrypt(name, stored.clone()), None, "{cipher:?} {name}");
        }
    }
}
