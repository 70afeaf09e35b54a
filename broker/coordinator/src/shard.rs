//! The state machine of a coordinator, one per partition of its topic.
//!
//! A shard has no log, socket or clock, and it never blocks: whatever has to be done, it returns as an
//! [`Effect`].

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use vltava_metadata::MetadataImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{Timestamp, TopicId, TopicName};

use super::timeline_map::Seq;
use crate::replay::Replayed;

/// Identifies one request. Chosen by the caller and never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// The user on whose behalf a request is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender<'a> {
    pub user: &'a str,
    /// Whether the limits per user apply to it.
    pub is_limited: bool,
    /// Whether it is a part of a node, such as a pipeline, and not a client.
    pub is_node: bool,
}

impl Sender<'_> {
    /// A part of the node.
    pub const NODE: Self = Self { user: "node", is_limited: false, is_node: true };
}

/// An action that a shard asks for. Actions are executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<R, A, W = Infallible> {
    /// Append these records as one batch. The shard already treats them as appended.
    ///
    /// If the log rejects them, the caller calls [`CoordinatorShard::on_rejected`] with this `seq` at once
    /// and skips every later `Append` of the same call, because the shard rolls back everything from `seq`
    /// on. Later `Reply`s remain valid.
    Append {
        /// The number of the append, one higher than the last one.
        seq: Seq,
        /// One or more.
        records: Vec<R>,
    },
    /// Respond to a request. Everything that the response depends on is committed.
    Reply {
        /// The request to respond to.
        token: Token,
        response: A,
    },
    /// Start work that the shard cannot do itself. Its result comes back as a request. The work is lost with
    /// the leadership, so the next leader asks for it again.
    Start(W),
}

/// The effects of a type of shard.
pub type EffectOf<S> = Effect<
    <S as CoordinatorShard>::Record,
    <S as CoordinatorShard>::Response,
    <S as CoordinatorShard>::Work,
>;

/// The state machine of a coordinator for one partition. Followers only [replay](CoordinatorShard::replay).
pub trait CoordinatorShard: Send + 'static {
    type Request: Send + 'static;
    type Response: Send + 'static;
    type Record: Send + 'static;
    /// What [`Effect::Start`] asks for.
    type Work: Send + 'static;

    /// The key and the value of a record in the log. A tombstone has no value.
    fn encode(record: &Self::Record) -> (Bytes, Option<Bytes>);

    /// Applies a committed record, on followers and while loading. After an error, the shard is unchanged,
    /// and must not get later records or lead.
    fn replay(&mut self, replayed: Replayed<'_>) -> Result<(), Newer>;

    /// Passes the node's metadata before an election, and before each request.
    fn update_metadata(&mut self, _metadata: &Arc<MetadataImage>) {}

    /// This node leads the partition, and everything committed was replayed.
    fn on_elected(&mut self, now: Timestamp, out: &mut Vec<EffectOf<Self>>);

    /// The leadership is lost. The shard drops its uncommitted changes and responds to every parked request.
    fn on_lost(&mut self, out: &mut Vec<EffectOf<Self>>);

    /// Handles a request. The reply may come at once or later.
    fn handle(
        &mut self,
        token: Token,
        request: Self::Request,
        now: Timestamp,
        out: &mut Vec<EffectOf<Self>>,
    );

    /// Like [`handle`](Self::handle), for a client: what the request adds counts toward limits.
    fn handle_for(
        &mut self,
        _sender: Sender<'_>,
        token: Token,
        request: Self::Request,
        now: Timestamp,
        out: &mut Vec<EffectOf<Self>>,
    ) {
        self.handle(token, request, now, out);
    }

    /// Everything appended up to `seq` is committed.
    fn on_committed(&mut self, seq: Seq, now: Timestamp, out: &mut Vec<EffectOf<Self>>);

    /// The log rejected the append `seq` and all after it. `code` is the error that Produce would return.
    fn on_rejected(
        &mut self,
        seq: Seq,
        code: ErrorCode,
        now: Timestamp,
        out: &mut Vec<EffectOf<Self>>,
    );

    /// Topics were deleted, so the shard removes its state about them. Only called on a leader.
    fn on_topics_deleted(
        &mut self,
        topics: &BTreeMap<TopicName, TopicId>,
        out: &mut Vec<EffectOf<Self>>,
    );

    /// Sets whether the clock may be wrong. As long as it may be, no data expires.
    fn doubt_clock(&mut self, _is_doubted: bool) {}

    /// Runs the timers that are due.
    fn on_time(&mut self, now: Timestamp, out: &mut Vec<EffectOf<Self>>);

    /// When [`CoordinatorShard::on_time`] is due next.
    fn next_deadline(&self) -> Option<Timestamp>;

    /// Cancels a request whose client no longer waits.
    fn cancel(&mut self, token: Token);
}

#[cfg(any(test, feature = "toy"))]
pub mod toy;
