//! A simulated process: a Tokio runtime, its blocking work and its threads, which run only during a turn.
//!
//! Each process has its own runtime, so every task belongs to a process, however it was spawned. A process
//! that gets no turns is suspended. One that is [killed](Process::kill) runs no destructor.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, LocalSet, yield_now};
use vltava_base::host::{self, Host, Output};
use vltava_client::net;

use crate::history::{self, Random};
use crate::network::{Interface, Network};
use crate::panics::Panics;
use crate::system;

/// The time between two turns of an idle process. Tokio does not tell when its next timer is due, so timers
/// are late by up to this time, as on a busy machine.
const IDLE_MICROS: Range<u64> = 1_000..20_000;
/// The time until the next turn after a packet or blocking work, which may have left work for a thread.
const BUSY_MICROS: Range<u64> = 100..2_000;
/// How long blocking work waits for its start.
const BLOCKING_MICROS: Range<u64> = 10..3_000;

/// The name by which the blocking work of a process is [stalled](Process::stall).
pub(crate) const BLOCKING_POOL: &str = "blocking pool";

thread_local! {
    static RUNNING: Cell<Option<IpAddr>> = const { Cell::new(None) };
}

/// The machine whose process has its turn.
pub(crate) fn running() -> Option<IpAddr> {
    RUNNING.get()
}

pub(crate) struct Process {
    machine: IpAddr,
    runtime: Runtime,
    /// For the start of a node, which is not `Send`.
    local: LocalSet,
    threads: Rc<Threads>,
    interface: Rc<Interface>,
    next_turn: Duration,
    has_input: bool,
    pub(crate) is_suspended: bool,
}

impl Process {
    pub(crate) fn new(machine: IpAddr, network: &Network, random: Random) -> Self {
        let runtime = Builder::new_current_thread().enable_time().build();
        let threads = Threads {
            random: RefCell::new(random),
            blocking: RefCell::default(),
            bodies: RefCell::default(),
            stalled: Cell::default(),
            panics: Panics::default(),
        };
        Self {
            machine,
            runtime: runtime.expect("a runtime without I/O needs nothing from the system"),
            local: LocalSet::new(),
            threads: Rc::new(threads),
            interface: Rc::new(network.attach(machine)),
            next_turn: system::now(),
            has_input: false,
            is_suspended: false,
        }
    }

    pub(crate) fn machine(&self) -> IpAddr {
        self.machine
    }

    /// Adds a task, which starts in the next turn.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
        self.local.spawn_local(task)
    }

    /// Ends the process at once. Its memory is leaked, since a destructor could write or send.
    pub(crate) fn kill(self) {
        std::mem::forget(self);
    }

    /// Keeps the thread with this name from running; `None` to let all run.
    pub(crate) fn stall(&self, thread: Option<&'static str>) {
        self.threads.stalled.set(thread);
    }

    pub(crate) fn panics(&self) -> &Panics {
        &self.threads.panics
    }

    pub(crate) fn next_turn(&self) -> Option<Duration> {
        (!self.is_suspended).then_some(self.next_turn)
    }

    /// Gives the process its next turn now, because a packet has arrived.
    pub(crate) fn wake(&mut self) {
        self.next_turn = system::now();
        self.has_input = true;
    }

    /// Runs the process if its turn is due. That takes no simulated time.
    pub(crate) fn run_if_due(&mut self) {
        if self.next_turn().is_none_or(|at| at > system::now()) {
            return;
        }
        history::note(if let IpAddr::V4(ip) = self.machine { ip.to_bits().into() } else { 0 });
        RUNNING.set(Some(self.machine));
        host::set(Some(self.threads.clone()));
        net::set_network(Some(self.interface.clone()));
        let context = self.runtime.enter();
        let has_worked = system::count_allocations(self.machine, || self.threads.run_blocking());
        let is_busy = has_worked | std::mem::take(&mut self.has_input);
        self.threads.poll_bodies(self.threads.stalled.get());
        drop(context);
        self.local.block_on(&self.runtime, async {
            // The runtime polls its tasks and then fires its timers. So the second round is for the timers.
            yield_now().await;
            yield_now().await;
        });
        net::set_network(None);
        host::set(None);
        RUNNING.set(None);
        let pause = if is_busy { BUSY_MICROS } else { IDLE_MICROS };
        let after_pause = system::now() + self.threads.random.borrow_mut().micros(pause);
        let blocking = self.threads.blocking.borrow();
        self.next_turn = blocking.iter().map(|(at, _)| *at).fold(after_pause, Duration::min);
    }
}

type Work = Box<dyn FnOnce()>;
type Body = Pin<Box<dyn Future<Output = ()>>>;

/// What a real process would run on other threads.
struct Threads {
    random: RefCell<Random>,
    /// Each with the time of its start.
    blocking: RefCell<Vec<(Duration, Work)>>,
    bodies: RefCell<Vec<(&'static str, Body)>>,
    stalled: Cell<Option<&'static str>>,
    panics: Panics,
}

impl Threads {
    /// Runs the blocking work that is due, and returns whether there was any.
    fn run_blocking(&self) -> bool {
        if self.stalled.get() == Some(BLOCKING_POOL) {
            let later = system::now() + Duration::from_micros(IDLE_MICROS.end);
            self.blocking.borrow_mut().iter_mut().for_each(|(at, _)| *at = later);
        }
        let is_due = |(at, _): &mut (Duration, Work)| *at <= system::now();
        let due: Vec<_> = self.blocking.borrow_mut().extract_if(.., is_due).collect();
        let has_work = !due.is_empty();
        for (_, work) in due {
            work();
        }
        has_work
    }

    fn poll_bodies(&self, except: Option<&str>) {
        let mut cx = Context::from_waker(Waker::noop());
        let mut bodies = self.bodies.take();
        bodies.retain_mut(|(name, body)| {
            Some(*name) == except || body.as_mut().poll(&mut cx).is_pending()
        });
        self.bodies.borrow_mut().extend(bodies);
    }
}

impl Host for Threads {
    fn spawn_blocking(&self, work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
        let (sender, result) = oneshot::channel();
        let start = system::now() + self.random.borrow_mut().micros(BLOCKING_MICROS);
        let work = move || drop(sender.send(catch_unwind(AssertUnwindSafe(work))));
        self.blocking.borrow_mut().push((start, Box::new(work)));
        tokio::spawn(async {
            result
                .await
                .expect("work is never dropped")
                .unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    fn spawn_thread(&self, name: &'static str, body: Body) {
        self.bodies.borrow_mut().push((name, body));
    }

    /// No other process can run meanwhile, so a stalled thread does run, or it would stop the whole cluster.
    fn block_for(&self, time: Duration) {
        system::advance_to(system::now() + time);
        self.poll_bodies(None);
    }

    fn before_poll(&self, service: &'static str) {
        self.panics.before_poll(service, &self.random);
    }
}
