//! The two kinds of modern groups.

/// The protocol of a modern group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Each partition belongs to one member (KIP-848).
    Consumer,
    /// Members share partitions, and get records one by one (KIP-932).
    Share,
}

impl Kind {
    /// Kafka's name (`GroupType`).
    pub const fn name(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Share => "share",
        }
    }
}
