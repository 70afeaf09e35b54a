//! Tests of tasks whose processes crash, with copies of the file of notes in place of crashes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId, TopicName};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;

use super::StreamTask;
use crate::crash_notes::{CrashNotes, NOTE_BYTES, STOP_REASON};
use crate::{OnFault, Topology, tumbling, utf8};

/// The notes file, which survives the processes.
#[derive(Clone, Default)]
struct File(Arc<Mutex<Vec<u8>>>);

impl File {
    fn process(&self) -> Arc<CrashNotes> {
        let (former, file) = (self.0.lock().clone(), self.0.clone());
        Arc::new(CrashNotes::new(&former, move |line, note| {
            let mut file = file.lock();
            let end = (line + 1) * NOTE_BYTES;
            let length = file.len().max(end);
            file.resize(length, b' ');
            file[end - NOTE_BYTES..end].copy_from_slice(note);
        }))
    }

    /// A copy of the file, as a process would leave it if it crashed now.
    fn crash(&self) -> Self {
        Self(Arc::new(Mutex::new(self.0.lock().clone())))
    }
}

/// Runs a program that crashes at one value. Returns the file that it leaves, and its outputs.
fn run(
    file: &File,
    at: &'static str,
    behind: &str,
    is_sql: bool,
) -> (Option<File>, StreamTask, u32) {
    let left = Arc::new(Mutex::new(None));
    let crash = {
        let left = left.clone();
        let file = file.clone();
        move |value: &str| {
            if value == at {
                left.lock().get_or_insert_with(|| file.crash());
            }
        }
    };
    let app = Topology::new("app").on_fault(OnFault::Skip);
    if is_sql {
        app.at(1, 1);
    }
    let records = app.stream("in", (utf8(), utf8()));
    if behind == "suppress" {
        let last = records.suppress("last", Duration::from_millis(10));
        last.peek(move |record| crash(record.value)).to("out");
    } else if behind == "window" {
        let windows = records.window(tumbling(Duration::from_millis(10)));
        let last = windows.aggregate("last", utf8(), |_, record, out| out.text(record.value));
        last.map_values(utf8(), move |last, out| {
            crash(last.value);
            out.text(last.value);
        })
        .to("out");
    } else {
        records.peek(move |record| crash(record.value)).to("out");
    }
    let program = app.build().unwrap();
    let inputs = [(TopicName::new("in"), Offset(0))];
    let mut task = program.task(PartitionIndex(0), &inputs);
    let mut builder = BatchBuilder::new(Codec::None, None);
    for number in 0..100_i64 {
        let value = number.to_string();
        builder.append(Timestamp(number), Some(b"k"), Some(value.as_bytes()), &[]);
    }
    let batch: Bytes = builder.build(&BatchFields::default()).unwrap();
    let mut notes = vec![file.process().open("app", (TopicId::ZERO, PartitionIndex(0)))];
    task.know_topic(&TopicName::new("out"), 1, 1 << 20);
    task.noted(&mut notes, |task| task.feed(0, &batch));
    let mut outputs = Vec::new();
    task.take_outputs(&mut outputs);
    let left = left.lock().take();
    (left, task, outputs.iter().map(|batch| batch.records).sum())
}

/// The task after so many crashes at one value, and the number of outputs that it lacks.
fn run_after(crashes: u32, at: &'static str, behind: &str, is_sql: bool) -> (StreamTask, u32) {
    let (mut file, _, all) = run(&File::default(), at, behind, is_sql);
    for _ in 1..crashes {
        file = run(&file.unwrap(), at, behind, is_sql).0;
    }
    let (crashed, task, outputs) = run(&file.unwrap(), at, behind, is_sql);
    assert!(crashed.is_none(), "{at} was processed again");
    (task, all - outputs)
}

#[test]
fn crashing_record_or_timer_fails() {
    for (crashes, at, behind) in
        [(2, "57", ""), (2, "0", ""), (2, "99", ""), (3, "59", "window"), (3, "59", "suppress")]
    {
        let (mut task, missing) = run_after(crashes, at, behind, false);
        let mut meters = vec![crate::Meter::default(); 10];
        task.report(&mut meters);
        assert_eq!(meters.iter().map(|meter| meter.faults).sum::<u64>(), 1, "{at}");
        assert_eq!(missing, 1, "those behind {at} are there");
    }
}

#[test]
fn sql_task_stops_and_rejects_nothing() {
    for (crashes, behind) in [(2, ""), (3, "window")] {
        let (mut task, _) = run_after(crashes, "59", behind, true);
        assert!(task.stopped().unwrap().to_string().contains(STOP_REASON));
        let mut meters = vec![crate::Meter::default(); 10];
        task.report(&mut meters);
        assert!(meters.iter().all(|meter| meter.faults == 0));
        if behind.is_empty() {
            assert_eq!(task.position(0), Offset(59));
        } else {
            assert!(task.next_due().is_some_and(|due| due <= Timestamp(60)), "the timer is kept");
        }
    }
}
