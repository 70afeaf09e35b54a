//! Replicas with transactions, truncations, compacted parts and damage.

use vltava_protocol::ids::{LeaderEpoch, ProducerEpoch, ProducerId};
use vltava_protocol::record::batch::Attributes;
use vltava_protocol::record::builder::BatchFields;
use vltava_protocol::record::control::{
    EndTxnMarker, InternalBatch, InternalKind, TransactionResult,
};
use vltava_storage::ids::{FileId, Generation, LogIndex, ReplicaId, SegmentId};
use vltava_storage::paths::segment_file_name;
use vltava_storage::segment_header::SegmentHeader;

use super::*;

const EPOCH: LeaderEpoch = LeaderEpoch(2);

fn data(offset: Offset, producer: Option<ProducerId>, value: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Codec::None, None);
    builder.append(Timestamp(9), None, Some(value), &[]);
    let mut fields = BatchFields { base_offset: offset, ..BatchFields::default() };
    if let Some(producer) = producer {
        fields.producer_id = producer;
        fields.attributes = Attributes::default().with_transactional();
    }
    builder.build(&fields).unwrap().to_vec()
}

/// The batch of a word. `r` is a plain record. `t1`, `c1` and `a1` are a record, the commit and the abort of
/// producer 1. `s4` moves the log start to 4. `n` is a record whose value is the next two batches. A final
/// `!` damages the last byte of a batch, `?` its offset, and `#` its whole header.
fn batch(word: &str, offset: Offset) -> Vec<u8> {
    let number = word[1..].trim_end_matches(['!', '?', '#']).parse().unwrap_or(0);
    let marker = |result| {
        let marker = EndTxnMarker { result, coordinator_epoch: 0, transaction: None };
        marker.build(offset, EPOCH, ProducerId(number), ProducerEpoch(0), Timestamp(9)).to_vec()
    };
    let mut bytes = match &word[..1] {
        "r" => data(offset, None, b"v"),
        "t" => data(offset, Some(ProducerId(number)), b"v"),
        "c" => marker(TransactionResult::Commit),
        "a" => marker(TransactionResult::Abort),
        "n" => data(offset, None, &[batch("r", offset), batch("r", offset.next())].concat()),
        _ => {
            let body = InternalBatch::log_start_body(Offset(number));
            InternalBatch::encode(offset, EPOCH, InternalKind::LogStart, &body).to_vec()
        }
    };
    match word.chars().next_back() {
        Some('!') => *bytes.last_mut().unwrap() ^= 1,
        Some('?') => bytes[6] ^= 1,
        Some('#') => bytes[..61].fill(0),
        _ => {}
    }
    bytes
}

/// Writes segments that `|` separates. Each has its first offset, after a `*` if it is compacted, and then
/// its batches.
#[allow(clippy::disallowed_methods, reason = "the files of a test")]
fn replica(id: u64, script: &str) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (segment, number) in script.split('|').zip(1..) {
        let mut words = segment.split_whitespace();
        let first = words.next().unwrap();
        let segment = SegmentId(if first.starts_with('*') { (1 << 63) + number } else { number });
        let mut offset = Offset(first.trim_start_matches('*').parse().unwrap());
        let header = SegmentHeader {
            id: FileId { replica: ReplicaId(id), segment },
            generation: Generation(0),
            base_index: LogIndex(number),
            base_offset: offset,
            epoch_before: EPOCH,
        };
        let mut content = header.encode().to_vec();
        for word in words {
            content.extend(batch(word, offset));
            offset = offset + i64::from(!word.starts_with('s'));
        }
        content.extend([0; 100]);
        std::fs::write(directory.path().join(segment_file_name(segment)), content).unwrap();
    }
    directory
}

/// The offsets of the committed records, and everything else that is reported.
async fn salvaged(script: &str) -> (Vec<i64>, String) {
    let directory = replica(1000, script);
    let segments = segments::find(directory.path()).unwrap();
    let survey = Survey::of(&segments).unwrap();
    let Report { records, omitted, unreadable, torn_at, .. } =
        copy(&segments, &survey, Offset::ZERO, None).await.unwrap();
    let mut offsets = Vec::new();
    let mut from = Offset::ZERO;
    while let Some(offset) = copy(&segments, &survey, from, None).await.unwrap().first_offset {
        offsets.push(offset.0);
        from = offset.next();
    }
    assert_eq!(records, offsets.len() as u64, "{script}");
    let omitted = omitted.iter().map(|(omission, count)| format!("{omission:?} {count}"));
    let gaps = unreadable.iter().map(|gap| format!("gap {}..{}", gap.start, gap.end));
    let notes: Vec<_> = omitted.chain(gaps).chain(torn_at.map(|at| format!("torn {at}"))).collect();
    (offsets, notes.join(", "))
}

#[tokio::test]
async fn only_committed_records_are_taken_and_all_others_are_reported() {
    for (script, offsets, notes) in [
        ("0 r t1 t2 a1 t1 | 5 c2 c1 t2 r", &[0, 2, 4, 8][..], "Aborted 1, Open 1"),
        ("4 c1 t1 a1", &[], "Aborted 1"),
        ("0 r r r s2 r", &[2, 3], "Deleted 2"),
        // A truncation has removed a record and a marker, and a whole segment.
        ("0 t1 r c1 | 3 r | 1 a1 r", &[2], "Aborted 1, Replaced 2"),
        ("*0 r r r | 1 r r r", &[0, 1, 2, 3], ""),
        ("0 r | 3 r", &[0, 3], "gap 1..3"),
        // The commit after the damage belongs to another transaction.
        ("0 t1 a1! t1 c1", &[2], "Open 1, gap 1..2"),
        ("0 r r? r r r# r# r", &[0, 2, 3, 6], "gap 1..2, gap 4..6"),
        // Nothing confirms the offset of a batch between two damaged ones.
        ("0 r r? r r# r", &[0, 4], "gap 1..4"),
        ("0 r n! r", &[0, 2], "gap 1..2"),
        ("0 r r! | 2", &[0], "gap 1..2"),
        ("0 r r! | 1 r", &[0, 1], ""),
        ("0 r n!", &[0], "torn 1"),
    ] {
        assert_eq!(salvaged(script).await, (offsets.to_vec(), notes.to_owned()), "{script}");
    }
}

#[test]
fn requested_offsets_before_the_first_segment_are_missing_unless_deleted() {
    for (script, from, expected) in [
        ("5 r", 2, Some(Offset(2)..Offset(5))),
        ("5 r s3", 2, Some(Offset(3)..Offset(5))),
        ("5 r s5", 2, None),
        ("5 r", 5, None),
    ] {
        let directory = replica(1000, script);
        let segments = segments::find(directory.path()).unwrap();
        let survey = Survey::of(&segments).unwrap();
        assert_eq!(missing_start(&segments, &survey, Offset(from)), expected, "{script}");
    }
}

#[test]
fn metadata_is_rejected() {
    let error = segments::find(replica(1, "0 r").path()).err().unwrap();
    assert!(error.to_string().contains("the cluster's metadata"), "{error}");
}

#[test]
fn partition_is_taken_from_the_name_of_the_directory() {
    assert_eq!(partition_of(Path::new("abandoned/eu-orders-12-1003/")), Some(12));
    assert_eq!(partition_of(Path::new("logs/00000000000003e8")), None);
    assert_eq!(partition_of(Path::new("orders-1003")), None);
}
