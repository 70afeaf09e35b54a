//! Takes the records of one batch, in as many steps as the task needs.
//!
//! A task can be slow, or pause inside a batch for any length of time, so it cannot keep a reservation of
//! memory. Of a large batch it copies only the next records, and decompresses the batch again when it has
//! processed them. Only a single record that is too large to copy is processed in reserved memory.

use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::builder::Unsealed;
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::memory::UNRESERVED_BYTES_MAX;
use vltava_protocol::record::record::{RecordError, Records};

use super::{IDLE_SCRATCH_BYTES_MAX, StreamTask};
use crate::repartition::is_repartition;
use crate::state::output::OutputBatch;
use crate::task::processor::{Rest, Stop};

impl StreamTask {
    /// Ends a turn. If there is no memory to keep its decompressed records, it decompresses them again later.
    /// A task with limits also frees its large buffers, and keeps large schemas only while it fetches more.
    pub(crate) fn release_permits(&mut self) {
        let sizes = self.inputs.iter().map(|input| input.scratch.capacity());
        let record_bytes: usize = sizes.filter(|bytes| *bytes > IDLE_SCRATCH_BYTES_MAX).sum();
        let schemas = &mut self.resources.schemas;
        // Idle tasks would fill the pool, each with a reservation for the same schemas.
        let schema_bytes = schemas.wanted().map(|_| schemas.bytes_to_reserve());
        let is_reserved = self.permits.end_turn(record_bytes + schema_bytes.unwrap_or(0));
        if self.permits.is_limited() {
            let has_reservation = is_reserved && schema_bytes.is_some();
            if schemas.bytes_to_reserve() > 0 && !has_reservation {
                schemas.release();
            }
            for stage in self.inputs.iter_mut().flat_map(|input| &mut input.stages) {
                stage.free_buffers();
            }
        }
        if is_reserved {
            return;
        }
        for input in &mut self.inputs {
            if input.scratch.capacity() > IDLE_SCRATCH_BYTES_MAX {
                input.rest = None;
                input.scratch = Vec::new();
            }
        }
    }

    /// Like [`StreamTask::take_outputs`], for batches that stay in memory and need no checksums. Returns the
    /// work and the bytes of the step.
    pub(crate) fn take_unsealed(&mut self, batches: &mut Vec<OutputBatch<Unsealed>>) -> usize {
        if let Err(stop) = self.flush() {
            self.stop = Some(stop);
        }
        let work = self.resources.end_turn();
        batches.extend(self.resources.close());
        self.resources.state.take_changes();
        work
    }

    /// Processes a batch from the input's position on. Returns the timestamp of the next record, if one is
    /// left. That is [`Timestamp::NONE`] if the task must wait for memory.
    pub(super) fn take(
        &mut self,
        input: usize,
        header: &BatchHeader,
        batch: &[u8],
        until: Timestamp,
    ) -> Option<Timestamp> {
        let this = &mut self.inputs[input];
        if header.end_offset() <= this.position {
            return None;
        }
        this.leader_epoch = header.leader_epoch;
        // A control batch marks the end of a transaction and contains no user records.
        if header.attributes.is_control() {
            this.position = header.end_offset();
            return None;
        }
        if is_repartition(&this.source.topic) {
            self.resources.trace.note_batch(input, header);
        }
        // A task without a changelog reads the batch again after a pause, possibly compacted.
        let mut known = this
            .rest
            .take()
            .filter(|(part, _)| part.base_offset == header.base_offset && part.crc == header.crc);
        let mut scratch = std::mem::take(&mut this.scratch);
        let mut rest = None;
        let mut is_charged = known.is_some();
        while rest.is_none() && self.stop.is_none() && self.position(input) < header.end_offset() {
            if let Some((part, bytes)) = known.take() {
                let is_plain = header.attributes.codec() == Some(Codec::None);
                let kept = if is_plain { batch } else { scratch.as_slice() };
                rest = self.run_until_pause(input, part, &kept[kept.len() - bytes..], until);
                continue;
            }
            let payload = match self.permits.payload(header, batch, &mut scratch) {
                Ok(payload) => payload,
                Err(_) if self.permits.is_waiting() => return Some(Timestamp::NONE),
                Err(error) => {
                    self.stop = Some(Stop::Compressed(error.to_string()));
                    break;
                }
            };
            if header.attributes.codec() != Some(Codec::None) {
                self.resources.slice.check_next();
            }
            if !std::mem::replace(&mut is_charged, true) {
                self.resources.usage.read_bytes += batch.len();
            }
            if !payload.is_reserved() {
                rest = self.run_until_pause(input, *header, &payload, until);
                break;
            }
            let mut copy = Vec::new();
            match next_part(header, &payload, self.position(input)) {
                Ok((part, record)) if record.len() > UNRESERVED_BYTES_MAX => {
                    rest = self.run_until_pause(input, part, record, until);
                    self.inputs[input].rest = None;
                }
                Ok((part, records)) => {
                    known = Some((part, records.len()));
                    copy = records.to_vec();
                }
                Err(error) => self.stop = Some(Stop::Batch(error)),
            }
            drop(payload);
            scratch = copy;
        }
        if rest.is_none() {
            // Few batches need more.
            scratch.clear();
            scratch.shrink_to(UNRESERVED_BYTES_MAX);
        }
        self.inputs[input].scratch = scratch;
        rest.map(|rest| rest.next)
    }

    /// Processes records and the timers between them. If it has to pause, it notes the rest in the input.
    fn run_until_pause(
        &mut self,
        input: usize,
        mut part: BatchHeader,
        mut payload: &[u8],
        until: Timestamp,
    ) -> Option<Rest> {
        loop {
            let rest = self.run(input, &part, payload, until)?;
            part.record_count = rest.records;
            payload = &payload[payload.len() - rest.bytes..];
            if rest.is_due && !self.is_full() {
                self.fire();
            }
            if !rest.is_due || self.is_full() || self.is_turn_over() || self.stop.is_some() {
                self.inputs[input].rest = Some((part, rest.bytes));
                return Some(rest);
            }
        }
    }
}

/// The records from an offset on that need no reservation, but at least one, and a header that ends there.
fn next_part<'a>(
    header: &BatchHeader,
    payload: &'a [u8],
    from: Offset,
) -> Result<(BatchHeader, &'a [u8]), RecordError> {
    let mut part = BatchHeader { record_count: 0, ..*header };
    let mut records = Records::new(payload, header.record_count);
    let (mut start, mut end) = (0_usize, 0_usize);
    while let Some(record) = records.next() {
        let offset_delta = record?.offset_delta;
        let record_end = payload.len() - records.rest().0.len();
        if header.offset_of(offset_delta) < from {
            start = record_end;
        } else if part.record_count > 0 && record_end - start > UNRESERVED_BYTES_MAX {
            part.last_offset_delta = offset_delta - 1;
            break;
        } else {
            part.record_count += 1;
        }
        end = record_end;
    }
    Ok((part, &payload[start..end]))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::{Poll, Waker};

    use parking_lot::Mutex;
    use vltava_protocol::ids::{PartitionIndex, TopicName};
    use vltava_protocol::record::{BatchBuilder, BatchFields};

    use super::*;
    use crate::log_access::capacity::{Need, Permit, PermitRequest, TaskCapacity};
    use crate::permits::Permits;
    use crate::{Topology, utf8};

    /// Lets a task keep nothing between its turns. Each permit is a reference to `exhausted`.
    #[derive(Clone, Default)]
    struct Host {
        exhausted: Arc<Mutex<Option<Need>>>,
    }

    impl TaskCapacity for Host {
        fn request(&self, need: Need) -> PermitRequest {
            let exhausted = Arc::clone(&self.exhausted);
            Box::pin(std::future::poll_fn(move |_| {
                let permit: Permit = Box::new(Arc::clone(&exhausted));
                if *exhausted.lock() == Some(need) { Poll::Pending } else { Poll::Ready(permit) }
            }))
        }

        fn keep(&self, _bytes: usize) -> Option<Permit> {
            None
        }
    }

    #[test]
    fn task_waits_for_permits_without_blocking_and_holds_no_memory_between_turns() {
        let mut builder = BatchBuilder::new(Codec::Zstd, None);
        for time in 0..2 {
            builder.append(Timestamp(time), Some(b"k"), Some("x".repeat(3 << 20).as_bytes()), &[]);
        }
        let batch = builder.build(&BatchFields::default()).unwrap();
        let app = Topology::new("app");
        let host = Host::default();
        app.stream("in", (utf8(), utf8())).to("out");
        let program = app.build().unwrap();
        let mut task = program.task(PartitionIndex(0), &[(TopicName::new("in"), Offset(0))]);
        task.know_topic(&TopicName::new("out"), 1, 16 << 20);
        task.permits = Permits::new(Some(Box::new(host.clone())));
        let (thread, memory) = (Some(Need::Thread), Some(Need::Memory));
        for (exhausted, until, position, references) in
            [(thread, 0, 0, 1), (memory, 0, 0, 2), (thread, 0, 1, 0), (None, 1, 2, 0)]
        {
            *host.exhausted.lock() = exhausted;
            task.permits.begin_turn(Waker::noop());
            if task.permits.admit() {
                task.feed_until(0, &batch, Timestamp(until));
            }
            task.release_permits();
            assert_eq!(task.position(0), Offset(position));
            assert_eq!(task.permits.is_waiting(), position == 0);
            // A request is a reference, too. While it waits for memory, it keeps the permit for a thread.
            assert_eq!(Arc::strong_count(&host.exhausted), 2_usize + references);
            assert!(task.inputs[0].scratch.capacity() <= IDLE_SCRATCH_BYTES_MAX);
        }
    }

    #[test]
    fn paused_task_keeps_a_part_of_a_large_batch_and_processes_each_record_once() {
        let lengths = [1_usize, 2, 3 << 20, 2 << 20, 5 << 20, 3, 4];
        let mut builder = BatchBuilder::new(Codec::Zstd, None);
        for (time, length) in (0_i64..).zip(lengths) {
            builder.append(Timestamp(time), Some(b"k"), Some("x".repeat(length).as_bytes()), &[]);
        }
        let batch = builder.build(&BatchFields::default()).unwrap();
        let app = Topology::new("app");
        let seen = Arc::new(Mutex::new(Vec::<(usize, bool)>::new()));
        let noted = Arc::clone(&seen);
        let host = Host::default();
        let permits = Arc::downgrade(&host.exhausted);
        let records = app.stream("in", (utf8(), utf8()));
        records
            .peek(move |record| noted.lock().push((record.value.len(), permits.strong_count() > 1)))
            .to("out");
        let program = app.build().unwrap();
        let mut task = program.task(PartitionIndex(0), &[(TopicName::new("in"), Offset(0))]);
        task.know_topic(&TopicName::new("out"), 1, 16 << 20);
        task.permits = Permits::new(Some(Box::new(host)));
        for next in 0..7 {
            assert_eq!(task.feed_until(0, &batch, Timestamp(next - 1)), Some(Timestamp(next)));
            assert_eq!(task.position(0), Offset(next));
            assert!(task.inputs[0].scratch.capacity() <= UNRESERVED_BYTES_MAX);
        }
        task.feed(0, &batch);
        assert_eq!(task.position(0), Offset(7));
        // Only the record that is too large to copy is processed with a permit.
        assert_eq!(*seen.lock(), lengths.map(|length| (length, length > UNRESERVED_BYTES_MAX)));
    }

    #[test]
    fn idle_task_does_not_keep_the_memory_of_its_last_batch() {
        let mut builder = BatchBuilder::new(Codec::Zstd, None);
        builder.append(Timestamp(0), Some(b"k"), Some("x".repeat(1 << 20).as_bytes()), &[]);
        let batch = builder.build(&BatchFields::default()).unwrap();
        let app = Topology::new("app");
        app.stream("in", (utf8(), utf8())).to("out");
        let program = app.build().unwrap();
        let mut task = program.task(PartitionIndex(0), &[(TopicName::new("in"), Offset(0))]);
        task.know_topic(&TopicName::new("out"), 1, 16 << 20);
        task.feed(0, &batch);
        assert_eq!(task.position(0), Offset(1));
        assert!(task.inputs[0].scratch.capacity() <= IDLE_SCRATCH_BYTES_MAX);
    }

    #[test]
    fn batch_that_is_compacted_during_a_pause_continues_at_the_position() {
        let batch = |records: i64| {
            let mut builder = BatchBuilder::new(Codec::None, None);
            for time in 0..records {
                builder.append(Timestamp(time), Some(b"k"), Some(b"v"), &[]);
            }
            builder.build_spanning(&BatchFields::default(), 99).unwrap()
        };
        let app = Topology::new("app");
        app.stream("in", (utf8(), utf8())).to("out");
        let program = app.build().unwrap();
        let mut task = program.task(PartitionIndex(0), &[(TopicName::new("in"), Offset(0))]);
        task.know_topic(&TopicName::new("out"), 1, 16 << 20);
        assert_eq!(task.feed_until(0, &batch(100), Timestamp(0)), Some(Timestamp(1)));
        assert_eq!(task.feed_until(0, &batch(3), Timestamp(1)), Some(Timestamp(2)));
        task.feed(0, &batch(3));
        assert_eq!(task.position(0), Offset(100));
    }
}
