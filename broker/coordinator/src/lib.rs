//! Coordinators: the members of groups, their assignments and committed offsets, and transactions.
//!
//! A coordinator has two halves. This crate has the *shards*: [`group::GroupShard`], one per partition of
//! `__consumer_offsets`, and [`transaction::TransactionShard`], one per partition of `__transaction_state`.
//! A shard is a plain state machine: requests and the time go in, records to append and responses come
//! out. It has no access to a log, a socket or a clock. The *runtime* in `vltava-node` owns those: it
//! appends the shard's records to the shard's partition, reports commits to the shard, and passes
//! responses to the handlers.
//!
//! Everything that must survive is in the partition's records, in Kafka's format. So the state of a shard
//! is the latest value of each key. [`timeline_map::TimelineMap`] keeps it in two parts: what is committed,
//! and what this leader has appended since.
//!
//! The schema [`registry`] is a pure state machine too, but no shard: it shares its log with other writers.

pub mod group;
pub mod patterns;
pub mod per_replica;
pub mod registry;
pub mod replay;
pub mod shard;
pub mod snapshot;
pub mod state;
pub mod sweep;
pub mod timeline_map;
mod timers;
pub mod transaction;
mod wire;
