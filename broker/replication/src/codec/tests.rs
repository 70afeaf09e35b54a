//! Frames read back, splice what they may, and hostile bytes are errors.

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::control::{InternalBatch, InternalKind};

use super::*;

fn batch(value: &[u8]) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, None);
    builder.append(Timestamp(1), None, Some(value), &[]);
    let base_offset = Offset(77);
    let leader_epoch = LeaderEpoch(5);
    builder.build(&BatchFields { base_offset, leader_epoch, ..BatchFields::default() }).unwrap()
}

fn bodies() -> Vec<PeerBody> {
    let index = LogIndex;
    let entry = |at, payload| PeerEntry { index: index(at), term: 5, payload };
    let fence = InternalBatch::encode(Offset(3), LeaderEpoch(5), InternalKind::Fence, b"body");
    let entries = vec![
        entry(8, Payload::Batch(batch(b"value"))),
        entry(9, Payload::Noop),
        entry(10, Payload::ConfChange(Bytes::from_static(b"change"))),
        entry(11, Payload::ConfChangeV2(Bytes::new())),
        entry(12, Payload::Batch(fence)),
    ];
    let append = |durability, entries| PeerBody::Append {
        prev_index: index(7),
        prev_term: 4,
        commit: index(6),
        durability,
        entries,
    };
    vec![
        PeerBody::RequestVote {
            pre: true,
            transfer: false,
            last_index: index(1),
            last_term: 2,
            commit: index(3),
            commit_term: 4,
        },
        PeerBody::VoteResponse { pre: false, reject: true, commit: index(1), commit_term: 2 },
        append(Durability::Fsync, entries),
        append(Durability::PageCache, Vec::new()),
        PeerBody::AppendResponse {
            index: index(1),
            reject: true,
            hint_index: index(2),
            hint_term: 3,
            commit: index(4),
        },
        PeerBody::Heartbeat { commit: index(u64::MAX), is_quiescent: true },
        PeerBody::HeartbeatResponse { commit: index(0) },
        PeerBody::TimeoutNow,
        PeerBody::Reachable,
        PeerBody::Snapshot { index: index(1), last_term: 2, manifest: Bytes::from_static(b"man") },
        PeerBody::SnapshotDeclined { index: index(1) },
        PeerBody::ChunkRequest { index: index(1), base_index: index(2), position: 3 },
        PeerBody::Chunk {
            index: index(1),
            base_index: index(2),
            position: 3,
            data: Bytes::from_static(b"data"),
        },
        PeerBody::Chunk { index: index(1), base_index: index(2), position: 3, data: Bytes::new() },
        PeerBody::TailLost { nonce: 3, last_index: index(1), last_term: 2 },
        PeerBody::LogEndRequest { nonce: 8, known: Known { index: index(3), term: 2 } },
        PeerBody::LogEndReport {
            nonce: 9,
            abstains: true,
            last_index: index(1),
            last_term: 2,
            voter_set: VoterSet {
                since: index(3),
                voters: vec![ReplicaId(4), ReplicaId(5)],
                outgoing: vec![ReplicaId(6)],
            },
            known: Known { index: index(7), term: 1 },
        },
        PeerBody::TailRefill { nonce: 4, until: index(1) },
    ]
}

fn message(body: PeerBody) -> PeerMessage {
    PeerMessage { from: ReplicaId(1), to: ReplicaId(u64::MAX), term: 6, body }
}

fn frame_of(messages: Vec<PeerMessage>) -> PeerFrame {
    PeerFrame { broker_epoch: 1, sent_at: Timestamp(-1), messages, leaders: Vec::new() }
}

fn all() -> PeerFrame {
    let leader = Leader {
        topic: TopicId(Uuid::from_u128(7 << 64 | 8)),
        partition: PartitionIndex(1),
        epoch: LeaderEpoch(2),
        version: 4,
        node: NodeId(3),
        in_sync: [NodeId(3), NodeId(5)].into(),
        log_start_offset: Offset(6),
    };
    let messages = bodies().into_iter().map(message).collect();
    PeerFrame { broker_epoch: 9, sent_at: Timestamp(7), messages, leaders: vec![leader] }
}

#[test]
fn encoder_keeps_earlier_frames_intact() {
    let mut encoder = Encoder::default();
    let mut pieces = VecDeque::new();
    let large = frame_of((0..100).flat_map(|_| all().messages).collect());
    let frames = [all(), frame_of(Vec::new()), large, all()];
    let sizes = frames.each_ref().map(|frame| encoder.encode(frame, &mut pieces));
    let mut bytes = BytesMut::new();
    bytes.extend(pieces);
    assert_eq!(bytes.len(), sizes.iter().sum::<usize>());
    for frame in frames {
        assert_eq!(decode(&mut bytes), Ok(Some(frame)));
    }
}

#[test]
fn every_kind_reads_back() {
    let mut kinds = std::collections::BTreeSet::new();
    for body in bodies() {
        kinds.insert(kind_of(&body));
        let frame = PeerFrame { broker_epoch: u64::MAX, ..frame_of(vec![message(body)]) };
        let mut bytes = encode_contiguous(&frame);
        assert!(bytes.len() <= HEADS_AT + message_bytes(&frame.messages[0]));
        assert_eq!(decode(&mut bytes), Ok(Some(frame)));
        assert!(bytes.is_empty());
    }
    assert_eq!(kinds.into_iter().collect::<Vec<_>>(), (1..=14).chain([16, 17]).collect::<Vec<_>>());
}

#[test]
fn frames_follow_each_other_and_may_arrive_in_pieces() {
    let frame = all();
    let whole = encode_contiguous(&frame);
    let mut buffer = BytesMut::new();
    for (at, byte) in whole.iter().chain(&whole).enumerate() {
        buffer.put_u8(*byte);
        let expected = ((at + 1) % whole.len() == 0).then(|| frame.clone());
        assert_eq!(decode(&mut buffer), Ok(expected), "after {at} bytes");
    }
}

#[test]
fn batches_are_spliced() {
    let batch = batch(&[7; 5000]);
    let entry = PeerEntry { index: LogIndex(8), term: 5, payload: Payload::Batch(batch.clone()) };
    let body = PeerBody::Append {
        prev_index: LogIndex(7),
        prev_term: 5,
        commit: LogIndex(7),
        durability: Durability::Fsync,
        entries: vec![entry],
    };
    let frame = frame_of(vec![message(body)]);
    let mut pieces = VecDeque::new();
    Encoder::default().encode(&frame, &mut pieces);
    assert_eq!(pieces.len(), 2);
    assert_eq!(pieces[1].as_ptr(), batch.as_ptr());
    let mut bytes = encode_contiguous(&frame);
    let place = bytes[bytes.len() - batch.len()..].as_ptr();
    let decoded = decode(&mut bytes).unwrap().unwrap();
    let PeerBody::Append { entries, .. } = &decoded.messages[0].body else { panic!() };
    let Payload::Batch(read) = &entries[0].payload else { panic!() };
    assert_eq!(read.as_ptr(), place);
}

#[test]
fn any_flipped_bit_is_noticed() {
    let whole = encode_contiguous(&all());
    for at in LENGTH_BYTES..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        assert!(decode(&mut bytes).is_err(), "byte {at} of {}", whole.len());
    }
}

#[test]
fn hostile_frames_are_errors() {
    let mut huge = BytesMut::from(&[0xff; 100][..]);
    assert_eq!(decode(&mut huge), Err(CodecError::Length(u32::MAX)));
    let mut short = BytesMut::from(&[0, 0, 0, 3, 0, 0, 0][..]);
    assert_eq!(decode(&mut short), Err(CodecError::Length(3)));
    let mut newer = encode_contiguous(&all());
    newer[LENGTH_BYTES] = FRAME_VERSION + 1;
    assert_eq!(decode(&mut newer), Err(CodecError::Version(FRAME_VERSION + 1)));
    let mut heads = encode_contiguous(&all());
    heads[CRC_AT + 4..HEADS_AT].copy_from_slice(&u32::MAX.to_be_bytes());
    assert_eq!(decode(&mut heads), Err(CodecError::HeadsLength(u32::MAX)));
}

/// A frame with one head and a correct checksum.
fn frame_with(kind: u8, fields: &[u8]) -> BytesMut {
    let mut heads = BytesMut::new();
    put_head(kind, &mut heads, |heads| heads.put_slice(fields));
    let mut bytes = encode_contiguous(&frame_of(Vec::new()));
    let length = (HEADS_AT - LENGTH_BYTES + heads.len()) as u32;
    bytes[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    bytes[CRC_AT + 4..].copy_from_slice(&(heads.len() as u32).to_be_bytes());
    let crc = crc32fast::hash(&[&bytes[LENGTH_BYTES..CRC_AT], &heads[..]].concat());
    bytes[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
    bytes.put_slice(&heads);
    bytes
}

#[test]
fn head_with_more_fields_is_newer() {
    assert!(matches!(decode(&mut frame_with(kind::TIMEOUT_NOW, &[1; 24])), Ok(Some(_))));
    let longer = decode(&mut frame_with(kind::TIMEOUT_NOW, &[1; 25]));
    assert!(matches!(longer, Err(CodecError::Newer(_))), "{longer:?}");
}

#[test]
fn each_kind_of_head_has_a_sample_or_is_newer() {
    let mut samples = vltava_samples::Samples::new("frames");
    let mut kinds = Vec::new();
    let frames = bodies().into_iter().map(|body| frame_of(vec![message(body)]));
    for frame in frames.chain([PeerFrame { messages: Vec::new(), ..all() }]) {
        let mut bytes = encode_contiguous(&frame);
        kinds.push(bytes[HEADS_AT]);
        samples.bytes(format!("kind-{}", bytes[HEADS_AT]), &bytes);
        assert_eq!(decode(&mut bytes), Ok(Some(frame)));
    }
    samples.check();
    for kind in 0..=u8::MAX {
        let is_newer = matches!(decode(&mut frame_with(kind, &[])), Err(CodecError::Newer(_)));
        assert_ne!(is_newer, kinds.contains(&kind), "kind {kind}");
    }
}

/// Random heads behind a right checksum: what a peer with a bug, or without scruples, sends.
#[test]
fn fuzzed_heads_neither_panic_nor_allocate_declared_sizes() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let whole = encode_contiguous(&all());
    let heads_len = u32::from_be_bytes(*whole[CRC_AT + 4..].first_chunk().unwrap()) as usize;
    let mut decoded = 0;
    for _ in 0..20_000 {
        let mut bytes = whole.clone();
        for _ in 0..rng.random_range(1..4) {
            let at = HEADS_AT + rng.random_range(0..heads_len);
            bytes[at] = [0, 1, 0x7f, 0xff, rng.next_u32() as u8][rng.random_range(0..5)];
        }
        // As if the sender had meant it: the checksum fits what the prefixes are.
        let mut crc = crc32fast::Hasher::new();
        crc.update(&bytes[LENGTH_BYTES..CRC_AT]);
        crc.update(&bytes[HEADS_AT..HEADS_AT + heads_len]);
        for body in bodies() {
            let PeerBody::Append { entries, .. } = body else { continue };
            for entry in entries {
                if let Payload::Batch(batch) = entry.payload {
                    crc.update(&batch[..BATCH_UNCHECKED_BYTES]);
                }
            }
        }
        bytes[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.finalize().to_be_bytes());
        if let Ok(Some(frame)) = decode(&mut bytes) {
            decoded += 1;
            let again = decode(&mut encode_contiguous(&frame));
            assert_eq!(again, Ok(Some(frame)));
        }
    }
    assert!(decoded > 100, "{decoded}");
    for _ in 0..20_000 {
        let mut bytes: BytesMut =
            (0..rng.random_range(0..80)).map(|_| rng.random::<u8>()).collect();
        if let Some(length) = bytes.first_chunk_mut::<LENGTH_BYTES>() {
            *length = [0, 0, 0, length[3]];
        }
        assert!(!matches!(decode(&mut bytes), Ok(Some(_))));
    }
}

#[test]
fn frames_of_an_earlier_broker_epoch_are_dropped() {
    let mut filter = EpochFilter::default();
    assert!(filter.admits("a", 3));
    assert!(filter.admits("a", 3));
    assert!(filter.admits("b", 1));
    assert!(filter.admits("a", 4));
    assert!(!filter.admits("a", 3));
    assert!(filter.admits("b", 1));
}
