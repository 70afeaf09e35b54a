//! The JSON of `vltava log dump`: one object per line.

use serde::Serialize;

use crate::output::Data;

/// One line: an entry, and the file that it is in.
#[derive(Serialize)]
pub(super) struct FileEntry<'a> {
    pub file: String,
    #[serde(flatten)]
    pub entry: &'a Entry<'a>,
}

/// A part of a file. Each `position` is a byte offset in the file.
#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(super) enum Entry<'a> {
    /// A file that was created in advance.
    Empty,
    Damage {
        position: u64,
        error: &'a str,
    },
    /// Intact data that this build cannot read.
    Newer {
        position: u64,
        error: &'a str,
    },
    /// The header of a segment.
    Segment {
        segment: u64,
        replica: u64,
        generation: u32,
        base_index: u64,
        base_offset: i64,
        epoch_before: i32,
    },
    Batch(Batch),
    Record {
        offset: i64,
        timestamp: i64,
        key: Option<Data<'a>>,
        value: Option<Data<'a>>,
        headers: Vec<(Data<'a>, Option<Data<'a>>)>,
    },
    /// The end of a segment, with the index and the offset of the next batch.
    End {
        position: usize,
        index: Option<u64>,
        offset: i64,
    },
    /// An incomplete batch at the end of a segment, or invalid bytes at the end of a remote index.
    Tail {
        position: usize,
        bytes: usize,
        nonzero: usize,
    },
    Index(SparseIndex),
    /// A segment in a remote index.
    Remote {
        object: String,
        base_offset: i64,
        end_offset: i64,
        bytes: u32,
        crc: u32,
        max_timestamp: i64,
        lost: bool,
    },
    /// A snapshot of the producers of a partition.
    Producers {
        index: u64,
        epoch: i32,
        producers: Vec<Producer>,
    },
    /// The header of a flush round in a write-ahead file.
    Round {
        position: u64,
        number: u64,
        sequence: u64,
        oldest: u64,
        stale: bool,
    },
    #[serde(rename = "record")]
    WriteAheadRecord {
        record: &'static str,
        text: String,
    },
    #[serde(rename = "end")]
    WriteAheadEnd {
        position: u64,
        error: String,
    },
}

#[derive(Default, Serialize)]
pub(super) struct Batch {
    pub position: usize,
    /// `None` after damage.
    pub index: Option<u64>,
    pub bytes: usize,
    pub base_offset: i64,
    pub end_offset: i64,
    pub leader_epoch: i32,
    pub records: i32,
    /// The kind and content of a batch that the broker wrote for itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub internal: Option<String>,
    /// Missing for an internal batch.
    #[serde(flatten)]
    pub content: Option<BatchContent>,
    #[serde(flatten)]
    pub producer: Option<BatchProducer>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub transactional: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub control: bool,
}

#[derive(Serialize)]
pub(super) struct BatchContent {
    pub codec: &'static str,
    pub base_timestamp: i64,
    pub max_timestamp: i64,
}

#[derive(Serialize)]
pub(super) struct BatchProducer {
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
}

/// The index file of a segment.
#[derive(Serialize)]
pub(super) struct SparseIndex {
    pub segment: u64,
    pub replica: u64,
    pub generation: u32,
    pub base_index: u64,
    pub base_offset: i64,
    pub end_index: u64,
    pub end_offset: i64,
    pub end_position: u64,
    pub max_timestamp: i64,
    pub entries: usize,
    pub epochs: Vec<EpochStart>,
    pub internal: Vec<InternalBatch>,
}

#[derive(Serialize)]
pub(super) struct EpochStart {
    pub epoch: i32,
    pub first_index: u64,
    pub first_offset: i64,
}

#[derive(Serialize)]
pub(super) struct InternalBatch {
    pub index: u64,
    pub position: u32,
    pub kind: String,
}

#[derive(Serialize)]
pub(super) struct Producer {
    pub id: i64,
    pub epoch: i16,
    pub last_sequence: i32,
}
