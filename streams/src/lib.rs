//! The stream runtime: pipelines that run in the broker's process, next to the partitions that they read.
//!
//! ```text
//! source ─read─> task ─entry─> changelog ─committed─> outputs ─append─> their partitions
//! ```
//!
//! **Architecture invariant:** this crate does not depend on sockets, Raft or an async runtime. A task is a
//! state machine, batches in and batches out. Its executor accesses the log only through
//! [`LogAccess`](log_access::LogAccess), whose methods do not block.
//!
//! # Modules
//!
//! From the ground up; each imports only from those above it (`tests/tidy`):
//!
//! ```text
//! permits                              a task's part of the node's threads and memory
//! format, typed, windows, record       what closures see
//! buffer                               what they write
//! schemas                              decodes and encodes records with the schemas of the registry
//! contract                             the calls to workers, and their responses
//! state                                the state of a task: store, timers, changelog, checkpoint
//! repartition                          topics between tasks, and their watermarks
//! task                                 processes one partition: batches in, batches out
//! mining, pattern                      algorithms, independent of topics and tasks
//! topology, operators                  what users write
//! weighted                             rows with weights, for SQL over tables
//! in_memory                            runs a topology in memory, for queries and tests
//! runtime                              threads, executors, deliveries, commits, queries, sinks
//! testing                              a test driver, without a broker
//! ```
//!
//! # Records
//!
//! A chain of operators compiles to one type, so a record passes through it in plain calls. There is one
//! virtual call per batch, and one per record only where a stream branches. Keys and values are views into
//! the log. A record's outputs appear completely or not at all: if it fails on the way, they are rolled back,
//! and `on_fault` decides what happens next. User code fails a record with [`fail_record`], or by a panic.
//!
//! A task notes the effects of its newest records in a ring in memory, so [`Pipeline::why`] can say where one
//! has ended without running a closure again.
//!
//! Every node that runs the pipeline has a task for each partition. Only the one on its changelog's leader is
//! active. A closure that blocks delays only its own task.
//!
//! # Tasks work exactly once
//!
//! Each has a changelog, a partition of `__streams.<application>.<topic>`, and runs on its leader. A step
//! appends one entry with the changed rows, the new positions and the outputs. The outputs are sent when the
//! entry is committed. The next leader replays the changelog and sends again what may be missing; partitions
//! drop duplicates by the task's sequence numbers. What is in the changelog is never computed again, so user
//! code need not be deterministic.
//!
//! - **All state is rows**: windows, timers, the task's time, pending joins. Followers apply the same rows,
//!   so the next leader has the state already.
//! - **Each replica keeps a checkpoint of a large state**, in an LSM tree to which a background job applies
//!   the committed changelog. After a restart or a leader change, the task replays only the rest, and loads
//!   the tree while it works. Beyond the memory budget, it drops the rows that the tree has.
//! - **Time belongs to the task**, so a filter does not stop it. Timers run before the first record with a
//!   later timestamp. After `group_by`, watermarks between the records carry the time of every writing task,
//!   and the slowest one counts. Tables that are only looked up have no part in it.
//! - **Event time never follows the wall clock.** `timed` decides which records are late, from the order in
//!   their partition alone, and no task's time passes that of a `timed` before it.
//! - **An input without a replica in sync is read from its leader.** Until the leader confirms that it has
//!   nothing more, the task waits: other inputs do not overtake it, and time does not pass.
//! - **Equal keys must be in one task.** Producers have different partitioners, so operators count the keys
//!   in the wrong partition, and fail a record that could never meet equal ones.
//! - **A changed program stops before it loses state.** The changelog contains the name and the shape of
//!   every store. State of another version is kept, so nodes can run different versions during an upgrade.
//!
//! # Workers
//!
//! A step that calls a [`worker`] stores its records and due timers as rows of an *inbox*. Committed ones are
//! sent with the states of their keys, one call per key at a time. One entry then removes them, sets the
//! states and timers, and has the outputs. A new leader sends what is left. So calls may repeat, results
//! count once, and no thread waits. The task's watermark stays before its oldest event.
//!
//! # At least once
//!
//! A topology without state can run without a changelog: see [`Topology::at_least_once`]. A task then runs on
//! the leader of its source, and an offset is committed when all outputs of the records before it are.
//! Whether a changelog exists decides how a task runs, so nodes with different versions agree on that.
//!
//! # Sinks
//!
//! A sink stores its position next to its data, and moves both in one transaction. So crashes, lost
//! responses, concurrent writers and restored backups need no special case.

#![warn(missing_docs)]

mod buffer;
mod bugs;
pub mod contract;
mod debug;
mod format;
#[doc(hidden)]
pub mod in_memory;
mod mining;
mod operator_kind;
mod operators;
mod pattern;
mod permits;
mod record;
mod repartition;
mod runtime;
mod schemas;
#[cfg(test)]
mod simulation;
mod state;
mod task;
pub mod testing;
mod topology;
mod typed;
#[cfg_attr(target_os = "linux", path = "linux.rs")]
mod unix;
#[doc(hidden)]
pub mod weighted;
mod windows;

pub use buffer::{Buffer, Emitter, free_if_large};
pub use crash_notes::{CrashNote, CrashNotes, NOTE_BYTES};
pub use format::any_format::{AnyFormat, AnyView, format};
pub use format::decoded::{Decoded, decoded};
pub use format::json::Json;
pub use format::protobuf::{Message, Protobuf, protobuf};
pub use format::{
    Blob, Borrowed, Format, Int32, Int64, JsonFormat, Malformed, Nullable, Raw, UnknownFormat,
    Utf8, bytes, int32, int64, json, lazy_json, nullable, raw, utf8,
};
pub use operator_kind::OperatorKind;
pub use operators::encryption::{KeyError, Keys};
pub use operators::{
    Apart, Change, Clusters, Combiner, Distinct, DistinctValues, Event, Excess, GlobalTable, Items,
    JoinWindow, MarkStores, Partial, Rate, Reject, Rules, Store, Table, Tried, Windowed, Work,
    Worker, expiring, k_means, linked, per_second, rules, within, worker,
};
pub use pattern::{
    AfterMatch, Candidate, Found, Pattern, PatternError, Seen, Taken, Times, in_any_order, one_of,
    step,
};
pub use record::{RawRecord, Record};
pub use runtime::backfill::FinishError;
#[doc(hidden)]
pub use runtime::jobs::Jobs;
pub use runtime::jumps::{FieldStatus, Jump, Share};
pub use runtime::pipeline::{Host, Pipeline, PipelineWatch, RunError};
pub use runtime::query::{Answered, Kept, QueryError, ROWS_MAX, StoreReader};
pub use runtime::report::PipelineReport;
pub use runtime::status::{
    Missing, NodeStatus, PipelineStatus, Quantiles, StatementInfo, TaskInfo,
};
#[doc(hidden)]
pub use runtime::targets::{Reaching, Unreachable};
pub use runtime::task_status::{Restoring, StoreSize};
pub use runtime::waits::{Wait, WaitReason};
pub use runtime::worker_status::{FailingEvent, InboxStatus};
pub use runtime::{Runtime, RuntimeConfig, TaskBudget};
pub use schemas::Schemas;
pub use schemas::encoded::{Encoded, ORIGIN_HEADER, Side};
pub use schemas::encoder::{Encoder, Encoding};
#[doc(hidden)]
pub use state::index_store::{IndexStore, IndexWrite};
pub use state::output::{OutputBatch, producer_of};
pub use task::StreamTask;
pub use task::chain::Chain;
pub use task::fields::{InputField, JsonType, TypeCounts};
pub use task::joins::JoinCounts;
pub use task::outcome::{Effect, EffectKind, InputRecord, Outcome, OutputRecord, RecordId};
pub use task::processor::{InputBatch, Meter, OnFault, ProcessorId, ProcessorNode, Site, Stop};
pub use task::resources::failures::fail_record;
pub use task::resources::outputs::letters::{NODE_HEADER, REASON_HEADER};
pub use task::work::count_work;
pub use topology::explain::Explanation;
pub use topology::limits::Limits;
pub use topology::operator::Function;
#[doc(hidden)]
pub use topology::order::TaskGroup;
pub use topology::plan::BuildError;
pub use topology::sink::{Sink, SinkConnection, SinkError, SinkSource};
pub use topology::stream::{BoxedStream, End, Stream};
pub use topology::timing::Start;
#[doc(hidden)]
pub use topology::view::OnError;
pub use topology::{Program, Topology};
pub use typed::{Parsed, Typed, typed};
use vltava_port::crash_notes;
pub use vltava_port::log_access;
pub use vltava_protocol::ids::Timestamp;
pub use vltava_schemas::SchemaType;
pub use windows::zone::{ZoneError, time_zone};
pub use windows::{
    PARTIAL_HEADER, RecordWindows, SessionWindows, TimeWindows, WINDOW_HEADER, Window, hopping,
    records, sessions, sliding, tumbling,
};
