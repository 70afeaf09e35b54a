//! The kinds of operators, with their names and properties. Code that depends on the kind of an operator
//! uses these, and never compares a name.
//!
//! The names are stored in the shapes of stores and sent in statuses, so they must never change.

use std::fmt;

macro_rules! kinds {
    ($($kind:ident = $name:literal,)*) => {
        /// What a node of a topology does.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        pub enum OperatorKind {
            $(#[doc = concat!("`", $name, "`")] $kind,)*
            /// A weighted operator with this name that is not a part of Vltava. It has no property.
            Custom(&'static str),
        }

        impl OperatorKind {
            const BUILT_IN: &'static [Self] = &[$(Self::$kind),*];

            /// The name that users see, such as `filter`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                    Self::Custom(name) => name,
                }
            }
        }
    };
}

kinds! {
    Aggregate = "aggregate",
    AssociationRules = "association_rules",
    Branch = "branch",
    Broadcast = "broadcast",
    Call = "call",
    CallKeyed = "call_keyed",
    Changes = "changes",
    CheckKeys = "check_keys",
    Clusters = "clusters",
    Cogroup = "cogroup",
    Collect = "collect",
    Combine = "combine",
    CountItems = "count_items",
    DeadLetters = "dead_letters",
    Dedup = "dedup",
    Drain = "drain",
    ExpireAfter = "expire_after",
    Filter = "filter",
    FlatMap = "flat_map",
    Fork = "fork",
    GlobalTable = "global_table",
    Group = "group",
    GroupBy = "group_by",
    HasKey = "has_key",
    InOrder = "in_order",
    Join = "join",
    JoinForeign = "join_foreign",
    JoinGlobal = "join_global",
    JoinRows = "join_rows",
    JoinTable = "join_table",
    JoinWithin = "join_within",
    Late = "late",
    LeftJoin = "left_join",
    LeftJoinWithin = "left_join_within",
    Map = "map",
    MapRows = "map_rows",
    MapValues = "map_values",
    Merge = "merge",
    Newest = "newest",
    OuterJoinWithin = "outer_join_within",
    Over = "over",
    OverRate = "over",
    OverTime = "over_time",
    Pattern = "pattern",
    Peek = "peek",
    Process = "process",
    Project = "project",
    Push = "push",
    RateLimit = "rate_limit",
    RecentRows = "recent_rows",
    Records = "records",
    Refer = "refer",
    Rejects = "rejects",
    Repartition = "repartition",
    SelectKey = "select_key",
    SendRows = "send_rows",
    Sessions = "sessions",
    Silence = "silence",
    Sink = "sink",
    Stream = "stream",
    Summarize = "summarize",
    Suppress = "suppress",
    Table = "table",
    TableOutput = "table_output",
    TableSource = "table_source",
    Timed = "timed",
    TimedOut = "timed_out",
    To = "to",
    ToEach = "to_each",
    Top = "top",
    TopItems = "top_items",
    TryMap = "try_map",
    Unusual = "unusual",
    VersionedTable = "versioned_table",
    Window = "window",
}

impl OperatorKind {
    /// The kind of a node in a status or in a stored shape. `None` for a custom operator, or one of a newer
    /// release. Two kinds are called `over`: SQL's window functions, and the outlet of `rate_limit`, which
    /// always has a topic.
    pub fn from_name(name: &str, has_topic: bool) -> Option<Self> {
        match Self::BUILT_IN.iter().copied().find(|kind| kind.name() == name)? {
            Self::Over if has_topic => Some(Self::OverRate),
            kind => Some(kind),
        }
    }

    /// Whether it fills a table, and emits nothing to a stream.
    pub(crate) fn fills_table(self) -> bool {
        matches!(self, Self::Broadcast | Self::GlobalTable | Self::Table | Self::VersionedTable)
    }

    /// Whether it looks up a record's key in a table of the same partition.
    pub(crate) fn looks_up_by_key(self) -> bool {
        matches!(self, Self::Join | Self::LeftJoin)
    }

    /// Whether its second input is a table that it looks up, and whose records it does not receive.
    pub(crate) fn looks_up(self) -> bool {
        self.looks_up_by_key() || self == Self::JoinGlobal
    }

    /// Whether it drops a record without a match at once. A join of two streams waits for the end of its
    /// window.
    pub(crate) fn drops_unmatched_at_once(self) -> bool {
        matches!(self, Self::Join | Self::JoinGlobal)
    }

    /// Whether it is a join of any kind.
    pub fn is_join(self) -> bool {
        matches!(
            self,
            Self::Join
                | Self::JoinForeign
                | Self::JoinGlobal
                | Self::JoinRows
                | Self::JoinTable
                | Self::JoinWithin
                | Self::LeftJoin
                | Self::LeftJoinWithin
                | Self::OuterJoinWithin
        )
    }

    /// Whether it follows the changes of the rows of a table, without weights.
    pub fn follows_upserts(self) -> bool {
        matches!(self, Self::Changes | Self::JoinForeign | Self::JoinTable)
    }

    /// Whether it writes an internal topic that the pipeline reads again.
    pub(crate) fn writes_internal_topic(self) -> bool {
        matches!(self, Self::Broadcast | Self::Repartition)
    }

    /// Whether it only stands for the records that the previous node sets aside.
    pub(crate) fn is_outlet(self) -> bool {
        matches!(self, Self::Late | Self::OverRate | Self::Rejects | Self::TimedOut | Self::Unusual)
    }

    /// Whether its only state is the events that wait for a worker.
    pub(crate) fn has_only_inbox(self) -> bool {
        matches!(self, Self::Call | Self::Push)
    }

    /// Whether it calls a worker.
    pub(crate) fn calls_worker(self) -> bool {
        self.has_only_inbox() || self == Self::CallKeyed
    }

    /// Whether it has state that does not depend on a record's key.
    pub(crate) fn has_unkeyed_state(self) -> bool {
        matches!(
            self,
            Self::Broadcast
                | Self::Call
                | Self::Clusters
                | Self::CountItems
                | Self::Dedup
                | Self::GlobalTable
                | Self::InOrder
                | Self::Push
                | Self::RateLimit
                | Self::Summarize
        )
    }

    /// Whether it changes keys, and no repartition always follows it.
    pub(crate) fn changes_keys(self) -> bool {
        matches!(
            self,
            Self::AssociationRules
                | Self::Call
                | Self::CallKeyed
                | Self::Changes
                | Self::Clusters
                | Self::FlatMap
                | Self::Map
                | Self::Process
                | Self::SelectKey
                | Self::TopItems
        )
    }

    /// Whether it has state or ends a stream, and still works without the time of its own records.
    pub(crate) fn needs_no_time(self) -> bool {
        matches!(
            self,
            Self::Aggregate | Self::Changes | Self::ExpireAfter | Self::Late | Self::Rejects
        )
    }

    /// Whether it collects records in windows of time.
    pub fn has_windows(self) -> bool {
        matches!(self, Self::CountItems | Self::Records | Self::Sessions | Self::Window)
    }

    /// Whether it may hold results back until time has passed.
    pub fn waits_for_time(self) -> bool {
        self.has_windows()
            || matches!(
                self,
                Self::CallKeyed
                    | Self::Clusters
                    | Self::InOrder
                    | Self::LeftJoinWithin
                    | Self::OuterJoinWithin
                    | Self::OverTime
                    | Self::Pattern
                    | Self::RateLimit
                    | Self::Silence
                    | Self::Suppress
            )
    }

    /// Whether its final results are the same however the records of different partitions interleave.
    pub fn ignores_order(self) -> bool {
        matches!(
            self,
            Self::Aggregate
                | Self::Branch
                | Self::Call
                | Self::Changes
                | Self::CheckKeys
                | Self::Collect
                | Self::Combine
                | Self::DeadLetters
                | Self::Filter
                | Self::FlatMap
                | Self::Group
                | Self::MapRows
                | Self::Merge
                | Self::Rejects
                | Self::Repartition
                | Self::Stream
                | Self::TableOutput
                | Self::To
                | Self::TryMap
        )
    }
}

impl fmt::Display for OperatorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_is_found_by_its_name() {
        for &kind in OperatorKind::BUILT_IN {
            let has_topic = kind == OperatorKind::OverRate;
            assert_eq!(OperatorKind::from_name(kind.name(), has_topic), Some(kind));
        }
        assert_eq!(OperatorKind::from_name("of_a_newer_release", false), None);
    }
}
