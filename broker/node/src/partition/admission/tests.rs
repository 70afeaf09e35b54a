use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::{TimestampType, ValidationRules};

use super::*;

const NOW: Timestamp = Timestamp(1_000_000);

fn rules(compression: Option<(Codec, Option<i32>)>) -> ValidationRules {
    ValidationRules {
        max_message_bytes: 1 << 20,
        max_decompressed_message_bytes: i32::MAX,
        segment_bytes: 1 << 30,
        compression,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: i64::MAX,
        timestamp_after_max_ms: i64::MAX,
        compacted: false,
        produce_version: 13,
        inflated_bytes_max: 16 << 20,
    }
}

/// A batch with a single value that consists of zeros.
fn zeros(codec: Codec, length: usize) -> Bytes {
    let mut builder = BatchBuilder::new(codec, None);
    builder.append(NOW, None, Some(&vec![0; length]), &[]);
    builder.build(&BatchFields::default()).unwrap()
}

fn admission_with(rules: ValidationRules) -> Admission {
    Admission {
        writer: Writer::Task(None),
        kind: TopicKind::Data,
        rules,
        schemas: SchemaRules::default(),
        transaction: None,
        at: None,
        min_insync_replicas: 1,
    }
}

#[test]
fn only_a_batch_that_inflates_a_lot_needs_another_attempt() {
    let admission = admission_with(rules(Some((Codec::Lz4, None))));
    let [small, large] = [1 << 20, 5 << 20].map(|length| zeros(Codec::Zstd, length));
    assert!(admission.first_attempt(&small).validate(&small, NOW, None).is_ok());
    let first = admission.first_attempt(&large);
    let rejected = first.validate(&large, NOW, None).unwrap_err();
    let second = admission.next_attempt(&first, &rejected).unwrap();
    assert!(second.validate(&large, NOW, None).is_ok());
    assert!(admission.next_attempt(&second, &rejected).is_none(), "the topic's limit is final");
}

#[test]
fn own_batch_is_accepted_only_if_validation_would_keep_it() {
    let batch = zeros(Codec::None, 100);
    let open = rules(None);
    let mut damaged = batch.to_vec();
    damaged[100] ^= 1;
    let damaged = Bytes::from(damaged);
    let size = batch.len() as i32;
    for (batch, age, rules) in [
        (&batch, 0, open),
        (&damaged, 0, open),
        (&batch, 0, rules(Some((Codec::Lz4, None)))),
        (&batch, 0, ValidationRules { compacted: true, ..open }),
        (&batch, 0, ValidationRules { timestamp_type: TimestampType::LogAppendTime, ..open }),
        (&batch, 6, ValidationRules { timestamp_before_max_ms: 5, ..open }),
        (&batch, -5, ValidationRules { timestamp_after_max_ms: 5, ..open }),
        (&batch, -6, ValidationRules { timestamp_after_max_ms: 5, ..open }),
        (&batch, 0, ValidationRules { max_message_bytes: size, ..open }),
        (&batch, 0, ValidationRules { max_message_bytes: size - 1, ..open }),
        (&batch, 0, ValidationRules { segment_bytes: size - 1, ..open }),
    ] {
        let admission = admission_with(rules);
        let now = Timestamp(NOW.0 + age);
        let is_kept = admission.validate(batch, now, None).is_ok_and(|it| it.batch == *batch);
        assert_eq!(admission.accept_own(batch, now).is_some(), is_kept, "{rules:?}");
    }
}

#[test]
fn small_batch_that_inflates_a_lot_is_not_validated_inline() {
    for codec in [Codec::Gzip, Codec::Lz4, Codec::Zstd] {
        let bomb = zeros(codec, 8 << 20);
        assert!(bomb.len() <= INLINE_BYTES_MAX, "{codec:?}: {}", bomb.len());
        assert!(!is_slow(&bomb, &rules(None)));
        assert_eq!(checked_inline(&bomb, NOW, &rules(None), None), None, "{codec:?}");
        assert!(checked(&bomb, NOW, &rules(None), None).is_ok(), "the rules themselves allow it");
    }
    let small = zeros(Codec::Zstd, 1000);
    assert!(matches!(checked_inline(&small, NOW, &rules(None), None), Some(Ok(_))));
    let tight = ValidationRules { inflated_bytes_max: 500, ..rules(None) };
    let rejected = checked_inline(&small, NOW, &tight, None);
    assert!(matches!(rejected, Some(Err(Rejected { code: ErrorCode::MessageTooLarge, .. }))));
    let cut = small.slice(..small.len() - 1);
    assert!(matches!(checked_inline(&cut, NOW, &rules(None), None), Some(Err(_))));
}

#[test]
fn large_or_slowly_compressed_batches_use_the_pool() {
    let long = zeros(Codec::None, INLINE_BYTES_MAX);
    let small = zeros(Codec::None, 100);
    for (records, compression, expected) in [
        (&small, None, false),
        (&long, None, false),
        (&long, Some((Codec::None, None)), false),
        (&long, Some((Codec::Lz4, None)), true),
        (&small, Some((Codec::Lz4, None)), false),
        (&small, Some((Codec::Gzip, Some(1))), true),
        (&small, Some((Codec::Zstd, None)), false),
        (&small, Some((Codec::Zstd, Some(19))), true),
        (&zeros(Codec::Zstd, 100), Some((Codec::Zstd, Some(19))), false),
        (&Bytes::from_static(b"no batch"), Some((Codec::Gzip, None)), false),
    ] {
        let got = is_slow(records, &rules(compression));
        assert_eq!(got, expected, "{} bytes to {compression:?}", records.len());
    }
}
