//! Parses a `ConsumerProtocolSubscription` (`ConsumerProtocol.java`).
//!
//! In a classic group, a member's protocol metadata is opaque to the coordinator, with two exceptions:
//! offsets of topics that a stable group still reads do not expire and cannot be deleted. So the first
//! fields are parsed, which are the same in every version. In a consumer group, the coordinator needs
//! everything.

use std::collections::BTreeSet;

use vltava_protocol::ids::TopicName;

use crate::group::ids::Text;
use crate::wire::{DecodeError, Reader};

/// The protocol type whose metadata is a `ConsumerProtocolSubscription`.
pub const CONSUMER: &str = "consumer";

/// Adds the topics in one member's metadata to `topics`.
pub fn read_topics(metadata: &[u8], topics: &mut BTreeSet<TopicName>) -> Result<(), DecodeError> {
    let mut reader = Reader::new(metadata);
    if reader.i16()? < 0 {
        return Err(DecodeError);
    }
    for _ in 0..reader.array_length()? {
        let topic = reader.text()?;
        if !topics.contains(topic) {
            topics.insert(TopicName::new(topic));
        }
    }
    Ok(())
}

/// What a member reads, and what it still owns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerSubscription {
    pub topics: BTreeSet<TopicName>,
    /// From version 1 on.
    pub owned: Vec<(TopicName, Vec<i32>)>,
    /// From version 3 on.
    pub rack: Option<Text>,
}

impl ConsumerSubscription {
    pub fn read(metadata: &[u8]) -> Result<Self, DecodeError> {
        let mut subscription = Self::default();
        let mut reader = Reader::new(metadata);
        let version = reader.i16()?;
        if version < 0 {
            return Err(DecodeError);
        }
        for _ in 0..reader.array_length()? {
            subscription.topics.insert(TopicName::new(reader.text()?));
        }
        reader.nullable_bytes()?;
        if version >= 1 {
            for _ in 0..reader.array_length()? {
                let topic = TopicName::new(reader.text()?);
                let count = reader.array_length()?;
                let partitions = (0..count).map(|_| reader.i32()).collect::<Result<_, _>>()?;
                subscription.owned.push((topic, partitions));
            }
        }
        if version >= 2 {
            // The generation in which it owned them.
            reader.i32()?;
        }
        if version >= 3 {
            subscription.rack = reader.nullable_text()?.map(Text::from);
        }
        Ok(subscription)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_parse_from_any_version_and_garbage_fails() {
        let mut topics = BTreeSet::new();
        let metadata = b"\0\x03\0\0\0\x02\0\x01b\0\x01a\xff\xff\xff\xff rest of version 3";
        read_topics(metadata, &mut topics).unwrap();
        read_topics(b"\0\0\0\0\0\x01\0\x01a\xff\xff\xff\xff", &mut topics).unwrap();
        assert_eq!(topics.iter().map(TopicName::as_str).collect::<String>(), "ab");
        for bad in [
            &b""[..],
            b"\0",
            b"\xff\xff\0\0\0\0",
            b"\0\0\x7f\xff\xff\xff",
            b"\0\0\xff\xff\xff\xff",
            b"\0\0\0\0\0\x01\0\x05ab",
            b"\0\0\0\0\0\x01\0\x01\xff",
        ] {
            assert!(read_topics(bad, &mut topics).is_err(), "{bad:?}");
            assert!(ConsumerSubscription::read(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn subscription_parses_with_all_fields() {
        let metadata = b"\0\x03\0\0\0\x01\0\x01a\0\0\0\x01x\0\0\0\x01\0\x01a\0\0\0\x01\0\0\0\x05\
            \0\0\0\x07\0\x01r";
        let subscription = ConsumerSubscription::read(metadata).unwrap();
        let owned = vec![(TopicName::new("a"), vec![5])];
        let topics = [TopicName::new("a")].into();
        assert_eq!(subscription, ConsumerSubscription { topics, owned, rack: Some("r".into()) });
        let oldest = ConsumerSubscription::read(b"\0\0\0\0\0\0\xff\xff\xff\xff").unwrap();
        assert_eq!(oldest, ConsumerSubscription::default());
    }
}
