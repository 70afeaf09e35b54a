//! The checker finds violations.

use vltava_protocol::ids::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;

use super::*;

const ONE: ReplicaId = ReplicaId(1);
const TWO: ReplicaId = ReplicaId(2);

fn data(base_offset: i64, epoch: i32, sequence: i32, records: i32) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, None);
    for _ in 0..records {
        builder.append(Timestamp(5), None, Some(b"value"), &[]);
    }
    let fields = BatchFields {
        base_offset: Offset(base_offset),
        leader_epoch: LeaderEpoch(epoch),
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(0),
        base_sequence: Sequence(sequence),
        ..BatchFields::default()
    };
    builder.build(&fields).unwrap()
}

fn noop(base_offset: i64, epoch: i32) -> Bytes {
    InternalBatch::encode(Offset(base_offset), LeaderEpoch(epoch), InternalKind::Noop, &[])
}

/// A no-op, then two data batches of three records, all of epoch 2.
fn model() -> Model {
    let mut model = Model::default();
    for (index, batch) in [(2, noop(0, 2)), (3, data(0, 2, 0, 3)), (4, data(3, 2, 3, 3))] {
        model.on_committed(ONE, LogIndex(index), LogIndex(2), LeaderEpoch(2), &batch).unwrap();
    }
    model
}

fn error(result: Result<(), Violation>) -> String {
    result.expect_err("a violation").0
}

#[test]
fn replicas_agree_up_to_the_commit() {
    let mut model = model();
    model.on_committed(TWO, LogIndex(3), LogIndex(2), LeaderEpoch(2), &data(0, 2, 0, 3)).unwrap();
    let other =
        model.on_committed(TWO, LogIndex(3), LogIndex(2), LeaderEpoch(3), &data(0, 3, 0, 2));
    assert!(error(other).contains("another batch at index 3"));
}

#[test]
fn offsets_are_dense_and_nothing_is_doubled() {
    let at =
        |batch: Bytes| model().on_committed(ONE, LogIndex(5), LogIndex(2), LeaderEpoch(2), &batch);
    at(data(6, 2, 6, 1)).unwrap();
    assert!(error(at(data(7, 2, 6, 1))).contains("not dense"));
    assert!(error(at(data(6, 2, 3, 3))).contains("doubled"));
    let gap =
        model().on_committed(ONE, LogIndex(6), LogIndex(2), LeaderEpoch(2), &data(6, 2, 6, 1));
    assert!(error(gap).contains("nobody ever showed 5"));
}

#[test]
fn an_epoch_has_one_leader() {
    let mut model = Model::default();
    let mut leads = |epoch, replica, committed, last| {
        model.on_leader(LeaderEpoch(epoch), replica, LogIndex(committed), Some(LeaderEpoch(last)))
    };
    leads(2, ONE, 3, 1).unwrap();
    leads(2, ONE, 5, 2).unwrap();
    leads(3, TWO, 5, 2).unwrap();
    assert!(error(leads(2, TWO, 5, 2)).contains("both lead epoch 2"));
    assert!(error(leads(3, TWO, 6, 2)).contains("of an older epoch"));
}

#[test]
fn responses_never_go_back() {
    let mut model = model();
    model.on_response(LeaderEpoch(2), Offset(6), Offset(0)).unwrap();
    // A deposed leader may be behind: its clients have already seen the newer epoch.
    model.on_response(LeaderEpoch(4), Offset(6), Offset(3)).unwrap();
    model.on_response(LeaderEpoch(3), Offset(6), Offset(0)).unwrap();
    let back = model.on_response(LeaderEpoch(5), Offset(3), Offset(3));
    assert!(error(back).contains("high watermark 3"));
    let deleted = model.on_response(LeaderEpoch(5), Offset(6), Offset(0));
    assert!(error(deleted).contains("deleted data came back"));
    let past = model.on_response(LeaderEpoch(5), Offset(7), Offset(3));
    assert!(error(past).contains("past what is committed"));
}

#[test]
fn acknowledged_means_committed() {
    let mut model = model();
    model.on_acked(Offset(3), &data(0, 0, 3, 3), Durability::Fsync).unwrap();
    let wrong = model.on_acked(Offset(3), &data(0, 0, 0, 3), Durability::Fsync);
    assert!(error(wrong).contains("committed there is"));
    let early = model.on_acked(Offset(6), &data(0, 0, 6, 3), Durability::Fsync);
    assert!(error(early).contains("before it was committed"));
    model.on_end(LogIndex(4), Offset(0)).unwrap();
    assert!(model.on_end(LogIndex(3), Offset(0)).is_err());
}

#[test]
fn a_loss_must_be_announced_and_never_takes_what_was_synced() {
    let acked = |durability| {
        let mut model = model();
        model.on_acked(Offset(3), &data(0, 0, 3, 3), durability).unwrap();
        model
    };
    let other = data(3, 3, 3, 1);
    let lose = |model: &mut Model| {
        model.on_committed(TWO, LogIndex(4), LogIndex(2), LeaderEpoch(3), &other)
    };
    assert!(lose(&mut acked(Durability::PageCache)).is_err());
    let mut announced = acked(Durability::PageCache);
    assert!(announced.on_loss_announced(LogIndex(3), AllowedLoss::Forbidden).is_err());
    announced.on_loss_announced(LogIndex(3), AllowedLoss::Records).unwrap();
    lose(&mut announced).unwrap();
    assert_eq!(announced.acked_lost, 1);
    announced.on_end(LogIndex(4), Offset(0)).unwrap();
    let mut synced = acked(Durability::Fsync);
    synced.on_loss_announced(LogIndex(3), AllowedLoss::Records).unwrap();
    assert!(error(lose(&mut synced)).contains("acknowledged as synced"));
}

#[test]
fn readers_get_committed_data_only() {
    let model = model();
    let read = |from, high_watermark, records: &[Bytes]| {
        let records: Vec<u8> = records.concat();
        model.on_read("reader", Offset(from), Offset(high_watermark), &records.into())
    };
    let (first, second) = (data(0, 2, 0, 3), data(3, 2, 3, 3));
    assert_eq!(read(1, 6, &[first.clone(), second.clone()]), Ok(Offset(6)));
    assert!(read(0, 6, std::slice::from_ref(&second)).is_err());
    assert!(read(0, 6, &[noop(0, 2), first.clone()]).is_err());
    assert!(read(0, 3, &[first.clone(), second]).is_err());
    assert!(read(0, 6, &[data(0, 2, 1, 3)]).is_err());
    assert!(read(0, 6, &[first.slice(..70)]).is_err());
}

#[test]
fn what_was_given_up_is_not_given_out_again() {
    let at = |base_offset| {
        let mut model = model();
        model.give_up(LogIndex(3), LogIndex(3));
        let batch = data(base_offset, 2, 3, 3);
        if base_offset > 3 {
            let skipped = BatchBuilder::new(Codec::None, None).build_spanning(
                &BatchFields {
                    base_offset: Offset(3),
                    leader_epoch: LeaderEpoch(2),
                    ..BatchFields::default()
                },
                base_offset as i32 - 4,
            );
            let skipped = skipped.unwrap();
            model.on_committed(ONE, LogIndex(4), LogIndex(2), LeaderEpoch(2), &skipped)?;
            return model.on_committed(ONE, LogIndex(5), LogIndex(2), LeaderEpoch(2), &batch);
        }
        model.on_committed(ONE, LogIndex(4), LogIndex(2), LeaderEpoch(2), &batch)
    };
    assert!(error(at(3)).contains("given out twice"));
    assert!(error(at(5)).contains("given out twice"));
    at(6).unwrap();
}
