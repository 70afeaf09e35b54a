//! What all of Vltava's own formats have in common, on disk and between nodes.
//! `docs/internals/formats.md` lists them.
//!
//! A writer uses only what the cluster's version allows. A reader accepts all that its build knows, whatever
//! the cluster's version is, because its metadata may lag. Intact data with other content is [`Newer`].

use std::io;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::version::ClusterVersion;

mod strict;

/// The start of the reason in the dead letter of a record that has failed at the limit of its task's state.
/// Findings recognize it, also in the dead letters that other releases have written, so it must not change.
pub const STATE_LIMIT_REASON: &str = "it would add to the state of its task";

/// Data that is intact, but has content that this build does not know. It is not damage: it must not be
/// skipped, truncated, repaired or replaced.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0} was written by a newer version of Vltava")]
pub struct Newer(String);

impl Newer {
    /// `what` is the subject of the message, such as `segment format 2`.
    pub fn new(what: impl Into<String>) -> Self {
        Self(what.into())
    }

    /// The same error, with the file or the position of the data.
    #[must_use]
    pub fn at(self, place: impl std::fmt::Display) -> Self {
        Self(format!("{place}: {}", self.0))
    }
}

/// `io::Error::downcast` recovers the original.
impl From<Newer> for io::Error {
    fn from(newer: Newer) -> Self {
        Self::new(io::ErrorKind::Unsupported, newer)
    }
}

/// Like [`serde_json::from_slice`], but a field that its struct does not have is an error, at any depth.
///
/// Serde hides the fields of a struct with `flatten` and of an enum with `tag`, so those are not checked.
pub fn from_json<'a, T: Deserialize<'a>>(json: &'a [u8]) -> serde_json::Result<T> {
    let mut from = serde_json::Deserializer::from_slice(json);
    let value = T::deserialize(strict::Strict(&mut from))?;
    from.end().map(|()| value)
}

/// A field that cluster version `VERSION` adds to a JSON format. Declare it with
/// `#[serde(default, skip_serializing_if = "Since::is_absent")]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Since<const VERSION: u16, T>(Option<T>);

impl<const VERSION: u16, T> Default for Since<VERSION, T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<const VERSION: u16, T> Since<VERSION, T> {
    /// Has `value` only if the version of the cluster allows it.
    pub fn new(cluster: ClusterVersion, value: T) -> Self {
        Self((cluster.0 >= VERSION).then_some(value))
    }

    /// `None` if the writer's cluster had an earlier version.
    pub fn get(&self) -> Option<&T> {
        self.0.as_ref()
    }

    /// Like [`Self::get`], to change the value.
    pub fn get_mut(&mut self) -> Option<&mut T> {
        self.0.as_mut()
    }

    /// Whether the field must be left out.
    pub fn is_absent(&self) -> bool {
        self.0.is_none()
    }
}

/// A process that acts as an older build rejects the field, as that build would.
impl<'de, const VERSION: u16, T: Deserialize<'de>> Deserialize<'de> for Since<VERSION, T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if ClusterVersion::newest().0 < VERSION {
            return Err(D::Error::custom(format!("a field of cluster version {VERSION}")));
        }
        Option::deserialize(from).map(Self)
    }
}

/// FNV-1a of the concatenated parts, for a hash that is stored or sent to another node. The standard
/// library's hashers, and what its types feed them, may change with the compiler.
pub fn stable_hash(parts: &[&[u8]]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    parts.iter().copied().flatten().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::value::RawValue;

    use super::*;

    #[derive(Debug, Serialize, Deserialize)]
    struct Leaf {
        a: u8,
    }

    #[derive(Debug, Serialize, Deserialize)]
    struct Wrapper(Leaf);

    #[derive(Debug, Serialize, Deserialize)]
    enum Choice {
        Unit,
        One(Leaf),
        Two(u8, Leaf),
        Named { a: u8 },
    }

    #[derive(Debug, Serialize, Deserialize)]
    struct Tree {
        a: u8,
        option: Option<Leaf>,
        pair: (u8, Wrapper),
        map: BTreeMap<u8, Leaf>,
        choices: Vec<Choice>,
        raw: Box<RawValue>,
    }

    #[test]
    fn unknown_field_is_an_error_at_any_depth() {
        let json = r#"{"a":1,"option":{"a":1},"pair":[2,{"a":1}],"map":{"3":{"a":1}},"choices":["Unit",{"One":{"a":1}},{"Two":[4,{"a":1}]},{"Named":{"a":1}}],"raw":{"b":5}}"#;
        let tree: Tree = from_json(json.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&tree).unwrap(), json);
        assert_eq!(json.matches(r#""a":1"#).count(), 7);
        for (at, _) in json.match_indices(r#""a":1"#) {
            let newer = format!(r#"{}"new":0,{}"#, &json[..at], &json[at..]);
            let error = from_json::<Tree>(newer.as_bytes()).unwrap_err();
            assert!(error.to_string().starts_with("unknown field `new`"), "{newer}: {error}");
        }
    }

    #[test]
    fn field_is_written_and_read_only_from_its_version_on() {
        #[derive(Debug, Serialize, Deserialize)]
        struct Message {
            #[serde(default, skip_serializing_if = "Since::is_absent")]
            known: Since<{ ClusterVersion::FIRST.0 }, u8>,
            #[serde(default, skip_serializing_if = "Since::is_absent")]
            next: Since<{ ClusterVersion::NEXT.0 }, u8>,
        }
        let json = |cluster| {
            let message = Message { known: Since::new(cluster, 1), next: Since::new(cluster, 2) };
            serde_json::to_vec(&message).unwrap()
        };
        assert_eq!(json(ClusterVersion::FIRST), br#"{"known":1}"#);
        let read: Message = from_json(&json(ClusterVersion::FIRST)).unwrap();
        assert_eq!((read.known.get(), read.next.get()), (Some(&1), None));
        let error = from_json::<Message>(&json(ClusterVersion::NEXT)).unwrap_err();
        assert!(error.to_string().contains("cluster version 8"), "{error}");
    }

    #[test]
    fn stable_hash_matches_the_published_vectors() {
        assert_eq!(stable_hash(&[]), 0xcbf2_9ce4_8422_2325);
        assert_eq!(stable_hash(&[b"a"]), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(stable_hash(&[b"foo", b"bar"]), 0x8594_4171_f739_67e8);
    }
}
