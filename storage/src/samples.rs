//! Compares the batches and files of a log with the samples of the releases.

use bytes::Bytes;
use vltava_protocol::ids::{
    LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, StoreKeyId, Timestamp,
};
use vltava_protocol::record::{
    BatchHeader, EndTxnMarker, InternalBatch, InternalKind, MarkedTransaction, TransactionResult,
};
use vltava_samples::Samples;

use crate::compaction::CompactedSet;
use crate::control::Control;
use crate::epochs::Epochs;
use crate::ids::{FileId, Generation, LogIndex, ReplicaId, SegmentId};
use crate::index::SegmentIndex;
use crate::manifest::SnapshotManifest;
use crate::paths;
use crate::producers::{EndedTransaction, ProducerTable};
use crate::remote_index::{RemoteIndex, RemoteSegment};
use crate::segment::ManifestSegment;
use crate::segment_header::SegmentHeader;
use crate::side_file::{self, Magic};
use crate::state::{LogStart, Membership};

const HEADER: SegmentHeader = SegmentHeader {
    id: FileId { replica: ReplicaId(1), segment: SegmentId(2) },
    generation: Generation(3),
    base_index: LogIndex(4),
    base_offset: Offset(5),
    epoch_before: LeaderEpoch(6),
};
const EPOCH: LeaderEpoch = LeaderEpoch(7);
const REMOTE: RemoteSegment = RemoteSegment {
    base_offset: Offset(1),
    end_offset: Offset(6),
    epoch: EPOCH,
    random: 21,
    bytes: 22,
    crc: 23,
    max_timestamp: Timestamp(24),
    uploaded_at: Timestamp(25),
    is_lost: false,
    key: None,
};

fn internal(kind: InternalKind) -> Bytes {
    let body = match kind {
        InternalKind::Noop | InternalKind::Next => Vec::new(),
        InternalKind::ConfChange | InternalKind::ConfChangeV2 => b"raft".to_vec(),
        InternalKind::LogStart | InternalKind::DropTombstones | InternalKind::RemoteClosed => {
            InternalBatch::log_start_body(Offset(8)).to_vec()
        }
        InternalKind::Uploaded => REMOTE.entry().1,
        InternalKind::RemoteLost => RemoteSegment { is_lost: true, ..REMOTE }.entry().1,
        InternalKind::Fence => InternalBatch::fence_body(ProducerId(9), ProducerEpoch(10)).to_vec(),
    };
    InternalBatch::encode(HEADER.base_offset, EPOCH, kind, &body)
}

fn marker(result: TransactionResult) -> Bytes {
    let transaction = Some(MarkedTransaction { start: Timestamp(11), first_offset: Offset(1) });
    let marker = EndTxnMarker { result, coordinator_epoch: 12, transaction };
    marker.build(HEADER.base_offset, EPOCH, ProducerId(13), ProducerEpoch(14), Timestamp(15))
}

fn parse(batch: &Bytes) -> (BatchHeader, Option<Control>) {
    let header = BatchHeader::parse(batch).unwrap();
    (header, Control::stored(&header, batch).unwrap())
}

#[test]
fn control_batches_match_their_samples() {
    let mut samples = Samples::new("control-batches");
    for kind in (0..=u8::MAX).filter_map(InternalKind::from_code) {
        samples.bytes(format!("kind-{}", kind as u8), &internal(kind));
        assert_eq!(parse(&internal(kind)).1.unwrap().internal(), Some(kind));
    }
    for (name, result) in
        [("abort", TransactionResult::Abort), ("commit", TransactionResult::Commit)]
    {
        samples.bytes(name, &marker(result));
        assert_eq!(EndTxnMarker::parse(&marker(result)).unwrap().result, result);
    }
    samples.check();
}

fn index() -> Bytes {
    let mut index = SegmentIndex::new(&HEADER, 1);
    for batch in [internal(InternalKind::Fence), marker(TransactionResult::Abort)] {
        let (header, control) = parse(&batch);
        index.push(&header, control);
    }
    index.encode(&HEADER)
}

/// Has an open transaction, an ended one, and a request with an `Idempotency-Key`.
fn producers() -> Bytes {
    let (marker, _) = parse(&marker(TransactionResult::Commit));
    let batch = |producer_id| BatchHeader { producer_id, base_sequence: Sequence(16), ..marker };
    let mut table = ProducerTable::default();
    let ended = EndedTransaction { start: Timestamp(11), coordinator_epoch: 12 };
    table.apply_marker(&marker, ended, None);
    table.apply(&batch(ProducerId(17)), None);
    table.apply(&batch(ProducerId::FIRST_OF_REQUESTS), None);
    table.encode(HEADER.base_index, EPOCH)
}

fn segment() -> ManifestSegment {
    let SegmentHeader { base_index, base_offset, epoch_before, .. } = HEADER;
    ManifestSegment { base_index, base_offset, epoch_before, end_position: 200 }
}

fn compacted() -> CompactedSet {
    CompactedSet {
        end: Offset(18),
        epochs: vec![(EPOCH, Offset(5))],
        segments: vec![segment()],
        records: 3,
        tombstones: 2,
        first_tombstone: Some(Offset(9)),
    }
}

fn manifest() -> SnapshotManifest {
    let SegmentHeader { base_index, base_offset, epoch_before, .. } = HEADER;
    let mut epochs = Epochs::new(epoch_before, base_index);
    epochs.push(EPOCH, base_index, base_offset);
    let [voters, outgoing, learners, learners_next] = [1, 2, 3, 4].map(|id| vec![ReplicaId(id)]);
    let membership = Membership { voters, outgoing, learners, learners_next, auto_leave: true };
    SnapshotManifest {
        index: LogIndex(19),
        epoch: EPOCH,
        end_offset: Offset(20),
        log_start: LogStart { first_index: base_index, epoch_before, offset: base_offset },
        memberships: vec![(LogIndex(8), membership)],
        segments: vec![segment()],
        epochs,
        producers: Bytes::from_static(b"producers"),
        compacted: Some(compacted()),
        tombstones_dropped: Offset(10),
        remote: RemoteIndex::default(),
    }
}

#[test]
fn files_match_their_samples() {
    let mut samples = Samples::new("log-files");
    samples.bytes("segment-header", &HEADER.encode());
    assert_eq!(SegmentHeader::decode(&HEADER.encode()), Ok(HEADER));
    let mut tiered = manifest();
    assert!(tiered.remote.apply(REMOTE, HEADER.base_offset, &[(EPOCH, HEADER.base_offset)]));
    assert_eq!(SnapshotManifest::decode(&tiered.encode()).as_ref(), Ok(&tiered));
    samples.bytes("tiered-manifest", &tiered.encode());
    let encrypted = RemoteSegment { key: Some(StoreKeyId(26)), ..REMOTE };
    samples.bytes("encrypted-segment", &encrypted.entry().1);
    assert_eq!(RemoteSegment::decode(&encrypted.entry().1), Some(encrypted));
    for magic in Magic::ALL {
        let file = match magic {
            Magic::Index => index(),
            Magic::Producers => producers(),
            Magic::CompactedList => compacted().encode(),
            Magic::Manifest => manifest().encode(),
            Magic::RemoteIndex => side_file::encode(magic, &tiered.remote.encode()),
        };
        let mut body = side_file::decode(magic, &file).unwrap().unwrap();
        let again = match magic {
            Magic::Index => {
                SegmentIndex::decode(body, &HEADER, 1).unwrap().unwrap().encode(&HEADER)
            }
            Magic::Producers => {
                let (index, epoch, table) = ProducerTable::decode_body(body).unwrap();
                table.encode(index, epoch)
            }
            Magic::CompactedList => CompactedSet::decode_body(&mut body).unwrap().encode(),
            Magic::Manifest => SnapshotManifest::decode(&file).unwrap().encode(),
            Magic::RemoteIndex => side_file::encode(
                magic,
                &RemoteIndex::default().with_changes(&body).unwrap().encode(),
            ),
        };
        assert_eq!(again, file, "{magic:?}");
        samples.bytes(magic.bytes().escape_ascii(), &file);
    }
    for name in [
        paths::wal_path(26).display().to_string(),
        paths::segment_path(HEADER.id).display().to_string(),
        paths::segment_file_name(SegmentId::compacted(HEADER.generation, 1)),
        paths::index_file_name(HEADER.id.segment),
        paths::producers_file_name(HEADER.base_index),
        paths::end_file_name(HEADER.base_index),
        paths::list_file_name(HEADER.generation),
        paths::remote_file_name(HEADER.generation),
    ] {
        samples.text("name", name);
    }
    samples.check();
}
