//! The kinds of groups whose assignment the coordinator computes.

/// The protocol of a modern group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Each partition belongs to one member (KIP-848).
    Consumer,
    /// Members share partitions, and get records one by one (KIP-932).
    Share,
    /// Members are threads of Kafka Streams, and get tasks (KIP-1071).
    Streams,
}

impl Kind {
    /// Kafka's name (`GroupType`).
    pub const fn name(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }
}
