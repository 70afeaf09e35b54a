//! Tests of crash notes, with copies of the file in place of crashes.

use super::*;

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

/// No timer has run.
const NEVER: Timestamp = Timestamp(i64::MIN);

fn notes(process: &Arc<CrashNotes>, partition: i32) -> TaskNotes {
    process.clone().open("app", (TopicId::ZERO, PartitionIndex(partition)))
}

/// Processes records. Returns those that were rejected.
fn work(notes: &mut TaskNotes, records: std::ops::Range<i64>) -> Vec<i64> {
    let failed = records.filter(|offset| !notes.admit(Offset(*offset)));
    failed.collect()
}

#[test]
fn record_fails_after_two_crashes() {
    let file = File::default();
    let first = file.process();
    let mut other = notes(&first, 1);
    let mut task = notes(&first, 0);
    assert_eq!(work(&mut other, 0..3), [0; 0]);
    assert_eq!(work(&mut task, 0..1000), [0; 0]);

    let file = file.crash();
    let second = file.process();
    assert_eq!(second.own().len(), 2);
    let (mut other, mut task) = (notes(&second, 1), notes(&second, 0));
    assert_eq!(work(&mut other, 0..10), [0; 0]);
    other.clear();
    assert_eq!(work(&mut task, 0..1000), [0; 0], "it crashes at the last one");

    let file = file.crash();
    let third = file.process();
    let mut task = notes(&third, 0);
    assert_eq!(task.note.crashes, [Crash { from: 999, until: 1000, times: 2, due: None }]);
    assert_eq!(work(&mut task, 0..2000), [999]);

    // It is killed for another reason, before this is committed.
    let file = file.crash();
    let fourth = file.process();
    let mut task = notes(&fourth, 0);
    assert_eq!(work(&mut task, 0..2000), [999]);
    task.clear();
    assert!(!task.must_wait(Offset(3000), Offset(3000), NEVER, || true));
    assert_eq!(work(&mut task, 0..2000), [0; 0], "it was committed, and somebody went back");
}

#[test]
fn finished_record_is_not_noted_while_another_runs_alone() {
    let file = File::default();
    let process = file.process();
    let mut task = notes(&process, 0);
    task.note.crashes = vec![
        Crash { from: 6, until: 7, times: 2, due: None },
        Crash { from: 0, until: 10, times: 1, due: None },
    ];
    assert_eq!(work(&mut task, 0..7), [6]);
    assert!(!task.is_alone());
    // The record of another task crashes the process now.
    let mut task = notes(&file.crash().process(), 0);
    assert_eq!(work(&mut task, 0..10), [6]);
}

#[test]
fn task_is_not_alone_after_its_suspected_records() {
    let mut task = notes(&File::default().process(), 0);
    task.note.crashes = vec![Crash { from: 0, until: 10, times: 1, due: None }];
    work(&mut task, 0..10);
    assert!(task.is_alone());
    work(&mut task, 10..11);
    assert!(!task.is_alone());
    assert_eq!(task.note.at_work.map(|(from, _)| from), Some(10));
}

#[test]
fn finished_record_is_not_noted_while_its_task_waits_to_run_alone() {
    let (written, writes) = std::sync::mpsc::channel();
    let process = Arc::new(CrashNotes::new(&[], move |_, note| {
        written.send(serde_json::from_slice::<CrashNote>(note).unwrap().at_work).unwrap();
    }));
    let mut task = notes(&process, 0);
    task.note.crashes = vec![Crash { from: 1, until: 10, times: 1, due: None }];
    work(&mut task, 0..1);
    assert_eq!(writes.recv(), Ok(Some((0, 1))));
    // The task cannot stop waiting while this lock is held.
    let is_alone = process.is_alone.lock();
    std::thread::scope(|scope| {
        scope.spawn(|| work(&mut task, 1..2));
        let cleared = writes.recv_timeout(Duration::from_mins(1));
        drop(is_alone);
        assert_eq!(cleared, Ok(None));
    });
    assert_eq!(writes.recv(), Ok(Some((1, 2))));
}

#[test]
fn clean_shutdown_leaves_no_notes() {
    let file = File::default();
    let first = file.process();
    let mut task = notes(&first, 0);
    work(&mut task, 0..50);
    task.clear();
    assert_eq!(file.crash().process().own(), []);
}

/// The task continues elsewhere, and may return.
#[test]
fn a_crash_at_a_timer_is_forgotten_when_another_node_has_run_it() {
    let file = File::default();
    let first = file.process();
    let mut task = notes(&first, 0);
    task.single_step_until = Some(Instant::now() + Duration::from_mins(1));
    assert!(task.admit_timer(Offset(7), Timestamp(50), b"timer"));
    task.leave();

    let second = file.crash().process();
    let other = File::default().process();
    other.hear(NodeId(7), &second.own());
    for process in [second, other] {
        let mut task = notes(&process, 0);
        let mut must_wait = |fired| task.must_wait(Offset(7), Offset(7), fired, || false);
        assert!(must_wait(Timestamp(50)), "it is still to be done");
        assert!(!must_wait(Timestamp(51)));
        assert!(!must_wait(Timestamp(50)), "it is forgotten");
        assert_eq!(task.suspected().count(), 0);
    }
}

#[test]
fn response_that_crashes_fails_although_the_offsets_have_passed_it() {
    let mut file = File::default();
    for may_run in [true, true, true, false] {
        let mut task = notes(&file.process(), 0);
        task.must_wait(Offset(900), Offset(900), Timestamp(50), || true);
        assert!(task.admit_answer(Timestamp(50), b"another event"));
        assert_eq!(task.admit_answer(Timestamp(50), b"event"), may_run);
        file = file.crash();
    }
}

#[test]
fn crashes_on_different_nodes_add_up() {
    let (first, second) = (File::default(), File::default());
    work(&mut notes(&first.process(), 0), 0..100);
    // It takes over from a dead node, so it processes records one by one.
    let process = second.process();
    let mut task = notes(&process, 0);
    task.single_step_until = Some(Instant::now() + Duration::from_mins(1));
    work(&mut task, 0..100);
    task.leave();

    let (first, second) = (first.crash().process(), second.crash().process());
    for (here, said) in [(&first, second.own()), (&second, first.own())] {
        here.hear(NodeId(7), &said);
        let mut task = notes(here, 0);
        // This is when it receives the crashes of the other node.
        let _ = task.must_wait(Offset(0), Offset(0), NEVER, || true);
        assert_eq!(work(&mut task, 0..200), [99]);
    }
}

#[test]
fn retry_ignores_known_crashes_of_other_nodes_but_not_new_ones() {
    let crash = |file: &File| {
        notes(&file.process(), 0).write((7, 8), None);
        file.process()
    };
    let is_admitted = |task: &mut TaskNotes| {
        task.clear();
        task.must_wait(Offset(7), Offset(7), NEVER, || true);
        task.admit(Offset(7))
    };
    let here = crash(&File::default());
    let other = File::default();
    let mut task = notes(&here, 0);
    here.hear(NodeId(2), &crash(&other).own());
    assert!(!is_admitted(&mut task));

    // Another node connects while the task is stopped.
    here.hear(NodeId(3), &[CrashNote::default()]);
    task.allow_retry();
    assert!(is_admitted(&mut task));

    here.hear(NodeId(2), &crash(&other).own());
    assert!(!is_admitted(&mut task));
}

#[test]
fn overlapping_ranges_of_two_nodes_reject_no_record() {
    let [first, second] = [(0, 100), (50, 150)].map(|range| {
        let file = File::default();
        notes(&file.process(), 0).write(range, None);
        file.crash().process()
    });
    first.hear(NodeId(7), &second.own());
    let mut task = notes(&first, 0);
    assert!(task.must_wait(Offset(0), Offset(0), NEVER, || true));
    assert_eq!(work(&mut task, 0..200), [0; 0]);
}

#[test]
fn kills_at_different_work_do_not_add_up() {
    let file = File::default();
    notes(&file.process(), 0).write((7, 263), None);
    for timer in [b"a", b"b", b"a"] {
        assert!(notes(&file.process(), 0).admit_timer(Offset(7), Timestamp(50), timer));
    }
}

#[test]
fn kill_at_a_timer_blames_no_record_and_expires() {
    let file = File::default();
    assert!(notes(&file.process(), 0).admit_timer(Offset(7), Timestamp(50), b"timer"));
    let mut task = notes(&file.process(), 0);
    assert_eq!((task.suspected().count(), task.crashes(7)), (1, 0));
    assert!(!task.must_wait(Offset(7), Offset(7), Timestamp(51), || true));
    assert_eq!(file.process().own(), []);
}

#[test]
fn task_knows_that_it_waits_for_a_missing_node() {
    let file = File::default();
    notes(&file.process(), 0).write((7, 8), None);
    let mut task = notes(&file.process(), 0);
    assert!(task.must_wait(Offset(7), Offset(7), NEVER, || false));
    assert!(task.awaits_nodes(|| false));
    assert!(!task.awaits_nodes(|| true));
    assert!(!task.must_wait(Offset(8), Offset(8), NEVER, || false));
    assert!(!task.awaits_nodes(|| false));
}

#[test]
fn range_beyond_the_end_of_the_log_expires() {
    let file = File::default();
    notes(&file.process(), 0).write((7, 263), None);
    let mut task = notes(&file.process(), 0);
    assert!(task.must_wait(Offset(7), Offset(7), NEVER, || false));
    assert!(!task.must_wait(Offset(9), Offset(9), NEVER, || false));
    assert_eq!(file.process().own(), []);
}
