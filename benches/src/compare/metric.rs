//! What is measured, in which unit, and what Vltava promises compared with Apache Kafka.

use serde::Serialize;

use super::target::Kind;

/// One kind of figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Metric {
    /// The payload produced per second, measured by the client.
    Produced,
    /// The CPU time of the broker per gibibyte of payload produced.
    ProducedCost,
    /// The payload consumed per second by all consumers together.
    Consumed,
    /// The CPU time of the broker per gibibyte of payload consumed.
    ConsumedCost,
    /// [`Metric::ProducedCost`] of a baseline loop that writes the same batches to a file.
    BareIn,
    /// The ratio of the broker's [`Metric::ProducedCost`] to [`Metric::BareIn`].
    ProducedOverBare,
    /// [`Metric::ConsumedCost`] of a baseline loop that sends the same bytes from a mapped file.
    BareOut,
    /// The ratio of the broker's [`Metric::ConsumedCost`] to [`Metric::BareOut`].
    ConsumedOverBare,
    /// The median latency of the acknowledgements at a fixed rate.
    AckP50,
    /// The 99th percentile of it.
    AckP99,
    /// The 99.9th percentile of it.
    AckP999,
    /// The maximum of it.
    AckMax,
    /// The time to commit a transaction whose records are acknowledged, median.
    CommitP50,
    /// The 99th percentile of it.
    CommitP99,
    /// The time from the start of another member of a group until all have their partitions, median.
    Rebalanced,
    /// The time from when a record was due until a waiting consumer received it, 99th percentile.
    ReceivedP99,
    /// The 99.9th percentile of it.
    ReceivedP999,
    /// The 99.9th percentile of the acknowledgement latency of a thread that only responds.
    BareP999,
    /// The time to write and sync one request's bytes at the same rate, 99th percentile.
    FlushRoundP99,
    /// The ratio of [`Metric::AckP99`] to [`Metric::FlushRoundP99`].
    AckRounds,
    /// The 99th percentile of the acknowledgement latency of a thread that writes and syncs each request
    /// first.
    BareSyncedP99,
    /// The CPU time of the broker per thousand records at a fixed rate.
    RecordsCost,
    /// The CPU time that the host of a virtual machine took from it during a load.
    Stolen,
    /// The time from the start of the process to the first acknowledged record.
    ColdStart,
    /// The time per topic when many are created one after another.
    Creation,
    /// The CPU time while nothing happens.
    Idle,
    /// The time from a restart after `kill -9` to the first acknowledged record.
    Recovery,
    /// The number of input records that a pipeline processed per second.
    Streamed,
    /// The CPU time of broker and pipeline per million input records.
    StreamedCost,
    /// The broker's part of [`Metric::StreamedCost`].
    StreamedBrokerCost,
    /// The pipeline's part of [`Metric::StreamedCost`].
    StreamedPipelineCost,
    /// The time from the acknowledgement of a record to the receipt of the result for it, median.
    ReadableP50,
    /// The 99th percentile of it.
    ReadableP99,
    /// The 99.9th percentile of it.
    ReadableP999,
    /// The CPU time of the broker per gibibyte of log that it compacts.
    CompactedCost,
    /// The time from a restart after `kill -9` to the first output of a pipeline with a large state.
    Restored,
    /// The maximum of the resident memory that broker and pipeline own, without mapped files.
    OwnMemoryTogether,
    /// The maximum of their resident memory, including pages of mapped files.
    PeakMemoryTogether,
    /// The broker's own resident memory after the load.
    OwnMemory,
    /// The maximum of its resident memory, including pages of mapped files.
    PeakMemory,
}

/// The promised limit for a ratio to Apache Kafka, or for a figure.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) enum Bar {
    /// At least this.
    AtLeast(f64),
    /// At most this.
    AtMost(f64),
}

impl Bar {
    /// Returns whether `value` is within the limit.
    pub(crate) fn is_met(self, value: f64) -> bool {
        match self {
            Self::AtLeast(bar) => value >= bar,
            Self::AtMost(bar) => value <= bar,
        }
    }
}

impl Bar {
    /// The number.
    pub(crate) fn value(self) -> f64 {
        match self {
            Self::AtLeast(bar) | Self::AtMost(bar) => bar,
        }
    }
}

impl std::fmt::Display for Bar {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AtLeast(bar) => write!(f, "≥ {bar}"),
            Self::AtMost(bar) => write!(f, "≤ {bar}"),
        }
    }
}

impl Metric {
    /// The name in tables.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Produced => "produced",
            Self::ProducedCost => "broker CPU, in",
            Self::Consumed => "consumed",
            Self::ConsumedCost => "broker CPU, out",
            Self::BareIn => "bare loop CPU, in",
            Self::ProducedOverBare => "broker CPU, in, of a bare loop's",
            Self::BareOut => "bare writev CPU, out",
            Self::ConsumedOverBare => "broker CPU, out, of a bare writev's",
            Self::AckP50 => "ack p50",
            Self::AckP99 => "ack p99",
            Self::AckP999 => "ack p99.9",
            Self::AckMax => "ack max",
            Self::CommitP50 => "commit p50",
            Self::CommitP99 => "commit p99",
            Self::Rebalanced => "rebalance",
            Self::ReceivedP99 => "received p99",
            Self::ReceivedP999 => "received p99.9",
            Self::BareP999 => "bare echo p99.9",
            Self::FlushRoundP99 => "write and sync alone, p99",
            Self::AckRounds => "ack p99, in rounds",
            Self::BareSyncedP99 => "bare write, sync, echo p99",
            Self::RecordsCost => "broker CPU, in and out",
            Self::Stolen => "taken by the host",
            Self::ColdStart => "start to first ack",
            Self::Creation => "a topic created",
            Self::Idle => "idle CPU",
            Self::Recovery => "kill -9 to first ack",
            Self::Streamed => "records taken in",
            Self::StreamedCost => "CPU, broker and pipeline",
            Self::StreamedBrokerCost => "CPU, broker",
            Self::StreamedPipelineCost => "CPU, pipeline",
            Self::ReadableP50 => "ack to output p50",
            Self::ReadableP99 => "ack to output p99",
            Self::ReadableP999 => "ack to output p99.9",
            Self::CompactedCost => "broker CPU to compact",
            Self::Restored => "kill -9 to first output",
            Self::OwnMemoryTogether => "own memory, broker and pipeline",
            Self::PeakMemoryTogether => "peak RSS, broker and pipeline",
            Self::OwnMemory => "own memory",
            Self::PeakMemory => "peak RSS, maps included",
        }
    }

    pub(crate) fn unit(self) -> &'static str {
        match self {
            Self::Produced | Self::Consumed => "MB/s",
            Self::ProducedCost
            | Self::ConsumedCost
            | Self::CompactedCost
            | Self::BareIn
            | Self::BareOut => "s/GiB",
            Self::ProducedOverBare | Self::ConsumedOverBare | Self::AckRounds => "×",
            Self::Streamed => "1000/s",
            Self::StreamedCost | Self::StreamedBrokerCost | Self::StreamedPipelineCost => {
                "s/million"
            }
            Self::AckP50
            | Self::AckP99
            | Self::AckP999
            | Self::AckMax
            | Self::CommitP50
            | Self::CommitP99
            | Self::Rebalanced
            | Self::ReceivedP99
            | Self::ReceivedP999
            | Self::BareP999
            | Self::FlushRoundP99
            | Self::BareSyncedP99
            | Self::ReadableP50
            | Self::ReadableP99
            | Self::ReadableP999
            | Self::ColdStart
            | Self::Creation
            | Self::Restored
            | Self::Recovery => "ms",
            Self::RecordsCost => "ms/1000",
            Self::Idle | Self::Stolen => "% of a core",
            Self::OwnMemory
            | Self::PeakMemory
            | Self::OwnMemoryTogether
            | Self::PeakMemoryTogether => "MiB",
        }
    }

    /// The promised limit for the ratio to Apache Kafka, if there is one.
    pub(crate) fn bar(self) -> Option<Bar> {
        match self {
            Self::Produced | Self::Consumed => Some(Bar::AtLeast(0.95)),
            Self::ProducedCost | Self::ConsumedCost => Some(Bar::AtMost(0.35)),
            Self::AckP99
            | Self::ReceivedP99
            | Self::CommitP50
            | Self::Rebalanced
            | Self::CompactedCost => Some(Bar::AtMost(0.5)),
            Self::AckP999 | Self::ReceivedP999 => Some(Bar::AtMost(0.3)),
            Self::ColdStart => Some(Bar::AtMost(0.05)),
            Self::Recovery => Some(Bar::AtMost(0.2)),
            Self::OwnMemory => Some(Bar::AtMost(0.1)),
            Self::BareIn
            | Self::ProducedOverBare
            | Self::BareOut
            | Self::ConsumedOverBare
            | Self::AckP50
            | Self::AckMax
            | Self::CommitP99
            | Self::BareP999
            | Self::FlushRoundP99
            | Self::AckRounds
            | Self::BareSyncedP99
            | Self::RecordsCost
            | Self::Stolen
            | Self::Creation
            | Self::Idle
            | Self::PeakMemory
            | Self::Streamed
            | Self::StreamedCost
            | Self::StreamedBrokerCost
            | Self::StreamedPipelineCost
            | Self::ReadableP50
            | Self::ReadableP99
            | Self::ReadableP999
            | Self::Restored
            | Self::OwnMemoryTogether
            | Self::PeakMemoryTogether => None,
        }
    }

    /// The promised limit for our own figure, regardless of Apache Kafka's, and the broker that it applies
    /// to.
    pub(crate) fn limit(self) -> Option<(Kind, Bar)> {
        match self {
            Self::ReadableP99 => Some((Kind::Pipeline, Bar::AtMost(5.0))),
            Self::ConsumedOverBare => Some((Kind::PageCache, Bar::AtMost(1.3))),
            // An acknowledgement waits for the round in progress, and for its own.
            Self::AckRounds => Some((Kind::Fsync, Bar::AtMost(2.0))),
            _ => None,
        }
    }
}

/// One figure of one run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Sample(pub(crate) Metric, pub(crate) f64);
