//! Tests of how the runtime schedules jobs on its threads.

use std::sync::mpsc;

use super::*;

struct Counting {
    turns: Vec<Turn>,
    report: mpsc::Sender<usize>,
}

impl Job for Counting {
    fn turn(&mut self, _: Instant, _: &Waker) -> Turn {
        let turn = self.turns.remove(0);
        self.report.send(self.turns.len()).unwrap();
        turn
    }
}

/// Is in its turn when its first timer is due.
struct Slow {
    turns: usize,
    report: mpsc::Sender<usize>,
}

impl Job for Slow {
    fn turn(&mut self, _: Instant, waker: &Waker) -> Turn {
        let soon = || Turn::WaitUntil(Instant::now() + Duration::from_millis(5));
        self.turns += 1;
        match self.turns {
            1 => {
                waker.wake_by_ref();
                soon()
            }
            2 => {
                thread::sleep(Duration::from_millis(50));
                soon()
            }
            turns => {
                self.report.send(turns).unwrap();
                Turn::Done
            }
        }
    }
}

#[test]
fn timer_due_during_a_turn_does_not_block_later_timers() {
    let runtime = Runtime::start(config(2)).unwrap();
    let (report, turns) = mpsc::channel();
    spawn(&runtime, Slow { turns: 0, report });
    assert_eq!(turns.recv_timeout(Duration::from_secs(30)), Ok(3));
}

fn spawn(runtime: &Runtime, job: impl Job + 'static) -> Waker {
    runtime.spawner().spawn(Box::new(job), &Group::pipeline(None))
}

fn config(threads: usize) -> RuntimeConfig {
    RuntimeConfig { threads, ..RuntimeConfig::default() }
}

#[test]
fn a_job_gets_the_turns_that_it_asks_for() {
    let runtime = Runtime::start(config(1)).unwrap();
    let (report, turns) = mpsc::channel();
    let soon = Instant::now() + Duration::from_millis(5);
    let asked = vec![Turn::Again, Turn::WaitUntil(soon), Turn::Wait, Turn::Done];
    let waker = spawn(&runtime, Counting { turns: asked, report });
    assert_eq!([turns.recv(), turns.recv(), turns.recv()], [Ok(3), Ok(2), Ok(1)]);
    assert!(Instant::now() >= soon);
    waker.wake_by_ref();
    assert_eq!(turns.recv(), Ok(0));
    assert!(turns.recv().is_err(), "a job that is done goes away");
}

/// Wakes itself and panics in its first turn.
struct Panicking {
    can_recover: bool,
    has_recovered: bool,
    events: mpsc::Sender<&'static str>,
}

impl Job for Panicking {
    fn recover(&mut self, _: Instant) -> bool {
        self.has_recovered = true;
        self.can_recover
    }

    fn turn(&mut self, _: Instant, waker: &Waker) -> Turn {
        waker.wake_by_ref();
        assert!(self.has_recovered, "a planned panic");
        self.events.send("continued").unwrap();
        Turn::Done
    }
}

impl Drop for Panicking {
    fn drop(&mut self) {
        self.events.send("dropped").unwrap();
    }
}

#[test]
fn panic_of_a_job_is_reported_and_followed_by_a_pause() {
    let cases: [(_, &[_]); 2] =
        [(true, &["reported", "continued", "dropped"]), (false, &["reported", "dropped"])];
    for (can_recover, expected) in cases {
        let runtime = Runtime::start(config(1)).unwrap();
        let (events, received) = mpsc::channel();
        let reports = events.clone();
        runtime.on_panic(move |_| reports.send("reported").unwrap());
        let begun = Instant::now();
        spawn(&runtime, Panicking { can_recover, has_recovered: false, events });
        for event in expected {
            assert_eq!(received.recv(), Ok(*event));
        }
        assert!(begun.elapsed() >= PANIC_PAUSE);
    }
}

/// Uses CPU time, turn after turn.
struct Busy {
    turns: usize,
    report: mpsc::Sender<Instant>,
}

const BURST: Duration = Duration::from_millis(5);

impl Job for Busy {
    fn turn(&mut self, _: Instant, _: &Waker) -> Turn {
        let begun = thread_time();
        while thread_time() < begun + BURST {}
        self.report.send(Instant::now()).unwrap();
        self.turns -= 1;
        if self.turns == 0 { Turn::Done } else { Turn::Again }
    }
}

#[test]
fn thread_sleeps_in_proportion_to_its_cpu_time() {
    let config = RuntimeConfig { cpu_share: 0.25, ..config(1) };
    let runtime = Runtime::start(config).unwrap();
    let (report, turns) = mpsc::channel();
    spawn(&runtime, Busy { turns: 5, report });
    let turns: Vec<Instant> = turns.iter().collect();
    assert_eq!(turns.len(), 5);
    // Four sleeps of three bursts each, and the next burst.
    assert!(turns[4] - turns[0] >= 4 * 4 * BURST, "{:?}", turns[4] - turns[0]);
}

struct Blocked(mpsc::Receiver<()>);

impl Job for Blocked {
    fn turn(&mut self, _: Instant, _: &Waker) -> Turn {
        let _ = self.0.recv();
        Turn::Done
    }
}

#[test]
fn idle_thread_takes_a_job_whose_timer_it_does_not_know() {
    // The timer is due when the blocking turn starts, or during it.
    for delay in [Duration::ZERO, Duration::from_millis(100)] {
        let runtime = Runtime::start(config(2)).unwrap();
        let spawner = runtime.spawner();
        let (report, turns) = mpsc::channel();
        spawn(&runtime, Counting { turns: vec![Turn::Wait, Turn::Done], report });
        assert_eq!(turns.recv(), Ok(1));
        while spawner.queue.state.lock().idle.len() < 3 {
            thread::yield_now();
        }
        let (due, (_release, wait)) = (Instant::now() + delay, mpsc::channel());
        spawner.queue.state.lock().jobs.get_mut(&0).unwrap().timer = Some(due);
        spawner.queue.state.lock().timers.push(Reverse((due, 0)));
        spawn(&runtime, Blocked(wait));
        assert_eq!(turns.recv_timeout(Duration::from_secs(30)), Ok(0));
    }
}

#[test]
fn queries_leave_a_thread_idle() {
    // With this share, no turn is overdue for 100 seconds. So no thread is started for one.
    let runtime = Runtime::start(RuntimeConfig { cpu_share: 0.01, ..config(2) }).unwrap();
    let spawner = runtime.spawner();
    let _releases = [(); 3].map(|()| {
        let (release, wait) = mpsc::channel();
        spawner.spawn(Box::new(Blocked(wait)), &Group::query("ada"));
        release
    });
    let deadline = Instant::now() + Duration::from_secs(30);
    while !spawner.queue.state.try_lock().is_some_and(|it| it.turns == 2 && !it.idle.is_empty()) {
        assert!(Instant::now() < deadline, "no thread is idle beside two turns");
        thread::yield_now();
    }
}

#[test]
fn blocked_turn_delays_no_other_job() {
    let runtime = Runtime::start(config(1)).unwrap();
    let blocked: Vec<_> = (0..3)
        .map(|_| {
            let (release, wait) = mpsc::channel();
            spawn(&runtime, Blocked(wait));
            release
        })
        .collect();
    let (report, turns) = mpsc::channel();
    spawn(&runtime, Counting { turns: vec![Turn::Done], report });
    assert_eq!(turns.recv(), Ok(0));
    drop(blocked);
}

#[test]
fn jobs_are_spread_and_end_with_the_runtime() {
    let runtime = Runtime::start(config(2)).unwrap();
    let (report, turns) = mpsc::channel();
    for _ in 0..4 {
        spawn(&runtime, Counting { turns: vec![Turn::Wait], report: report.clone() });
    }
    drop(report);
    for _ in 0..4 {
        assert_eq!(turns.recv(), Ok(0));
    }
    drop(runtime);
    assert!(turns.recv().is_err(), "the jobs are gone");
}

#[test]
fn blocked_turn_of_a_busy_pipeline_delays_no_other_busy_one() {
    let runtime = Runtime::start(config(1)).unwrap();
    let (begin, begun) = mpsc::channel();
    let (release, wait) = mpsc::channel::<()>();
    let blocked = runtime.jobs("ada");
    blocked.spawn(Box::new(move || {
        begin.send(()).unwrap();
        wait.recv().ok();
    }));
    begun.recv().unwrap();
    let (report, turns) = mpsc::channel();
    let job = Box::new(Counting { turns: vec![Turn::Done], report });
    runtime.spawner().spawn(job, &Group::query("bob"));
    assert_eq!(turns.recv_timeout(Duration::from_secs(30)), Ok(0));
    drop(release);
}
