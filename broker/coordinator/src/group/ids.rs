//! Ids of groups, members, static instances and partitions. They are cheap to clone.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use vltava_protocol::ids::{PartitionIndex, TopicId};

/// The longest string in a record of a group, in bytes (16-bit length). Kafka does not accept longer strings
/// in requests either.
pub const TEXT_BYTES_MAX: usize = i16::MAX as usize;

macro_rules! text {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl From<&str> for $name {
            /// Copies the text, so that the id does not keep a request frame in memory.
            fn from(text: &str) -> Self {
                if text.is_empty() { Self::default() } else { Self(Arc::from(text)) }
            }
        }

        impl From<String> for $name {
            fn from(text: String) -> Self {
                Self::from(text.as_str())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

text! {
    /// A group id. Any characters are allowed. No member can join the group with the empty id.
    GroupId
}
text! {
    /// A member id, assigned by the coordinator. Empty for a member that has none yet.
    MemberId
}
text! {
    /// The name that a static member gives itself (`group.instance.id`, KIP-345).
    InstanceId
}
text! {
    /// Any other small, shared string: a protocol's name, a client id, the metadata of a committed offset.
    Text
}

/// Identifies a partition, even if its topic is deleted and created again.
pub type TopicIdPartition = (TopicId, PartitionIndex);

impl Serialize for MemberId {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self)
    }
}

impl<'de> Deserialize<'de> for MemberId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from).map(Self::from)
    }
}
