//! The records that go into and come out of a topology that runs in memory.

use vltava_protocol::ids::{PartitionIndex, Timestamp};

/// A record that owns its bytes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OwnedRecord {
    /// The key; `None` is a null.
    pub key: Option<Vec<u8>>,
    /// The value; `None` is a null.
    pub value: Option<Vec<u8>>,
    /// Names and values, in order.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// The timestamp; by default, the virtual time.
    pub timestamp: Option<Timestamp>,
    /// The partition; by default, that of the key.
    pub partition: Option<PartitionIndex>,
}

impl OwnedRecord {
    /// A record with key and value.
    pub fn new(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        let key = Some(key.as_ref().to_vec());
        Self { key, value: Some(value.as_ref().to_vec()), ..Self::default() }
    }

    /// A record without key.
    pub fn keyless(value: impl AsRef<[u8]>) -> Self {
        Self { value: Some(value.as_ref().to_vec()), ..Self::default() }
    }

    /// The same record with one more header.
    #[must_use]
    pub fn header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.headers.push((name.to_owned(), Some(value.as_ref().to_vec())));
        self
    }

    /// The same record with another timestamp.
    #[must_use]
    pub fn at(self, timestamp: Timestamp) -> Self {
        Self { timestamp: Some(timestamp), ..self }
    }

    /// The same record in a specific partition.
    #[must_use]
    pub fn to_partition(self, partition: PartitionIndex) -> Self {
        Self { partition: Some(partition), ..self }
    }

    /// The key, if it is text.
    pub fn key_text(&self) -> Option<&str> {
        std::str::from_utf8(self.key.as_deref()?).ok()
    }

    /// The value, if it is text.
    pub fn value_text(&self) -> Option<&str> {
        std::str::from_utf8(self.value.as_deref()?).ok()
    }

    /// The value of a header, if it is there and text. Of several with this name, it is the last.
    pub fn header_text(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().rfind(|(key, _)| key == name)?;
        std::str::from_utf8(value.as_deref()?).ok()
    }
}
