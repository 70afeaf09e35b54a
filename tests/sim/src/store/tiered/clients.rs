//! A consumer of committed records, transactional producers, and retention by size.

use std::collections::BTreeSet;
use std::ops::Range;

use futures_util::FutureExt;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use vltava_protocol::record::TransactionResult;
use vltava_protocol::record::batch::{Attributes, BatchHeader, split_batches, verify_crc};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_remote::cache::{Cache, DownloadError};
use vltava_remote::upload::Leader;
use vltava_replication::replica::{Conditions, TransactionEnd};
use vltava_storage::log::{PartitionLog, ReadError};
use vltava_storage::read_view::ReadView;
use vltava_storage::slice::LogSlice;

use crate::checker::tables::{Record, records_of};
use crate::checker::tiers::is_abort;
use crate::checker::{Model, Violation, violated};
use crate::store::tiers::Local;
use crate::world::TICK;

/// The ids of the transactional producers.
const PRODUCERS: Range<u64> = 1_000_000..1_000_002;

/// Reads and checks some records without waiting. Returns the consumer's next position.
pub(super) fn fetch(local: &Local, position: Offset) -> Result<Offset, Violation> {
    let executor = &local.process.site.executor;
    let result = local.process.site.with(|state| {
        let world = &*state.workload.world();
        let model = &world.models[local.group];
        let log = world.live(local.id).and_then(|live| live.replica.log());
        let Some(log) = log.filter(|log| !has_lost_entries(log, model)) else {
            return Ok(position);
        };
        let view = log.view().read();
        let from = position.max(view.log_start_offset);
        if from >= view.last_stable_offset {
            return Ok(from);
        }
        let slices = match view.read(from, view.last_stable_offset, executor.below(4_000), true) {
            Err(ReadError::Remote { offset }) => {
                return download(local, &local.cache(state), &view, offset);
            }
            result => result?,
        };
        let next = check_records(model, &view, from, &slices)?;
        if from < view.local_start() {
            executor.hit(if next > view.local_start() {
                "read across the tiers"
            } else {
                "remote read"
            });
        }
        Ok(next)
    });
    result.map_err(|it| Violation(format!("a consumer of replica {}: {it}", local.id)))
}

/// Whether a replica has entries that the others gave up. It is fenced at its next contact with a leader.
fn has_lost_entries(log: &PartitionLog, model: &Model) -> bool {
    let end = log.epoch_at(log.committed()).map(|epoch| (epoch, log.high_watermark()));
    model.may_have_lost() && model.end_of(log.committed()) != end
}

/// Requests an object. Returns `offset`, or the end of the segment if its loss is reported correctly.
fn download(
    local: &Local,
    cache: &Cache,
    view: &ReadView,
    offset: Offset,
) -> Result<Offset, Violation> {
    let site = &local.process.site;
    let outcome = cache.download(local.key(), view, offset, "consumer").now_or_never();
    let Some(Err(error)) = outcome else { return Ok(offset) };
    if error.code() != ErrorCode::KafkaStorageError {
        violated!("it gets {:?} for an offset of the log, because {error}", error.code());
    }
    let (event, name) = match &error {
        DownloadError::Missing(name) => ("missing object reported", name),
        DownloadError::Corrupt(name, _) => ("corrupt object reported", name),
        DownloadError::Unavailable(_) | DownloadError::Busy => {
            site.executor.hit("download failed");
            return Ok(offset);
        }
    };
    site.executor.hit(event);
    site.bucket.with(|it| it.checker.segments.check_loss(name))?;
    Ok(view.remote.find(offset).expect("its download has failed").end_offset)
}

/// Filters a response as Kafka's consumer does, and compares it with the model. Returns the next offset.
fn check_records(
    model: &Model,
    view: &ReadView,
    from: Offset,
    slices: &[LogSlice],
) -> Result<Offset, Violation> {
    let mut aborted = view.aborted(from, slices).into_iter().peekable();
    let mut aborting = BTreeSet::new();
    let mut found = Vec::new();
    let mut next = from;
    for slice in slices {
        for batch in split_batches(&slice.bytes()?) {
            let (header, batch) = batch?;
            if !(header.base_offset..header.end_offset()).contains(&next) || !verify_crc(&batch) {
                violated!("it gets no intact batch for offset {next}, but {header:?}");
            }
            for offset in [next, header.end_offset().previous()] {
                let epochs = [Some(header.leader_epoch), view.epoch_of(offset)];
                if epochs != [model.epoch_of(offset); 2] {
                    violated!("the batch or the log has a wrong epoch for {offset}: {epochs:?}");
                }
            }
            next = header.end_offset();
            while let Some(transaction) = aborted.next_if(|it| it.first_offset < next) {
                aborting.insert(transaction.producer);
            }
            if header.attributes.is_control() && is_abort(&batch) {
                aborting.remove(&header.producer_id);
            } else if !header.attributes.is_control() && !aborting.contains(&header.producer_id) {
                found.extend(records_of(&batch).into_iter().filter(|it| it.offset >= from));
            }
        }
    }
    let mut expected = model.visible_records(from..next);
    expected.retain(|record| {
        record.offset >= view.local_start()
            || view.remote.find(record.offset).is_none_or(|segment| !segment.is_lost)
    });
    if next == from || found != expected {
        let offsets = |records: &[Record]| records.iter().map(|it| it.offset.0).collect::<Vec<_>>();
        let (found, expected) = (offsets(&found), offsets(&expected));
        violated!(
            "it gets the records {found:?} in {from}..{next}, but {expected:?} are committed"
        );
    }
    found.last().map_or(Ok(()), |record| check_search(view, record))?;
    Ok(next)
}

/// Checks that a search for the time of a record finds it or an earlier one, unless it needs a download.
fn check_search(view: &ReadView, record: &Record) -> Result<(), Violation> {
    let offsets = view.log_start_offset..=record.offset;
    let time = Timestamp(record.timestamp);
    match view.offset_for_timestamp(time) {
        Ok(Some((offset, found, _))) if offsets.contains(&offset) && found >= time => Ok(()),
        Err(ReadError::Remote { offset }) if offsets.contains(&offset) => Ok(()),
        other => violated!("a search for the time of offset {} finds {other:?}", record.offset),
    }
}

/// Begins or continues a transaction. Each one has a new producer epoch, which also serves as its start time.
pub(super) fn write_in_transaction(leader: &Local) {
    let executor = &leader.process.site.executor;
    let now = leader.now();
    let producer_id = ProducerId(executor.within(PRODUCERS) as i64);
    let first = (ProducerEpoch((2 * executor.now() / TICK) as i16), Sequence(0));
    leader.drive(|replica, output| {
        let known = replica.log()?.producers().find(|it| it.producer == producer_id);
        let open = known.filter(|it| it.transaction.is_some());
        let (producer_epoch, base_sequence) =
            open.map_or(first, |it| (it.epoch, Sequence(it.last_sequence.0 + 1)));
        let attributes = Attributes::default().with_transactional();
        let fields = BatchFields {
            attributes,
            producer_id,
            producer_epoch,
            base_sequence,
            ..BatchFields::default()
        };
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(now, None, Some(executor.random().to_string().as_bytes()), &[]);
        let batch = builder.build(&fields).expect("nothing is compressed");
        let header = BatchHeader::parse(&batch).expect("the builder makes whole batches");
        let transaction = Some(Timestamp(producer_epoch.0.into()));
        let conditions = Conditions { transaction, ..Conditions::default() };
        replica.append(conditions, &batch, &header, now, output).ok()
    });
}

/// Commits or aborts the oldest open transaction.
pub(super) fn end_transaction(leader: &Local) {
    let executor = &leader.process.site.executor;
    let now = leader.now();
    let (result, event) = executor.one_of(&[
        (TransactionResult::Commit, "transaction committed"),
        (TransactionResult::Abort, "transaction aborted"),
    ]);
    let marker = leader.drive(|replica, output| {
        let open = replica.log()?.producers().filter(|it| it.transaction.is_some());
        let oldest = open.min_by_key(|it| it.transaction)?;
        let end = TransactionEnd {
            producer: oldest.producer,
            epoch: oldest.epoch,
            result,
            started: Some(Timestamp(oldest.epoch.0.into())),
            coordinator_epoch: 0,
            first_offset: None,
        };
        replica.end_transaction(&end, now, output).ok()
    });
    if marker.is_some() {
        executor.hit(event);
    }
}

/// Advances the log start as `retention.bytes` does, and checks that at least `limit` bytes remain.
pub(super) fn apply_retention(leader: &Local, limit: u64) -> Result<(), Violation> {
    let now = leader.now();
    let found = leader.drive(|replica, _| {
        let log = replica.log()?;
        log.retention_start(now, -1, limit as i64).map(|start| (start, bytes_from(log, start)))
    });
    let Some((start, kept)) = found else { return Ok(()) };
    let kept = kept?;
    if kept < limit {
        violated!("a retention of {limit} bytes keeps only {kept}, from offset {start} on");
    }
    leader.process.site.executor.hit("retention by size");
    leader.delete_before(start);
    Ok(())
}

/// The size of the objects after `start` and of the batches after those, rounded up by one batch.
fn bytes_from(log: &PartitionLog, start: Offset) -> Result<u64, Violation> {
    let view = log.view().read();
    let mut bytes: u64 = view.remote.iter_from(start).map(|it| u64::from(it.bytes)).sum();
    for (.., batch) in log.batches(log.first_index()..log.last_index().next(), u64::MAX)? {
        if BatchHeader::parse(&batch)?.end_offset() >= start.max(view.upload_start()) {
            bytes += batch.len() as u64;
        }
    }
    Ok(bytes)
}
