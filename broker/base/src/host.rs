//! The threads of a node: those of the system, or those of a simulated [`Host`], which runs them all in one.
//!
//! The body of a thread is an async function, so that a host can interrupt it where it waits. On a thread of
//! the system, `wait` and `sleep` block instead, and the body runs to its end in a single poll.
//!
//! **Invariant:** the body of a thread awaits nothing but `wait` and `sleep`. Only the simulator sets a
//! host.

use std::any::Any;
use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::task::JoinHandle;

/// The time between two checks whether a simulated thread has ended.
const JOIN_PAUSE: Duration = Duration::from_millis(1);

thread_local! {
    static HOST: RefCell<Option<Rc<dyn Host>>> = const { RefCell::new(None) };
}

/// The result of blocking work.
pub type Output = Box<dyn Any + Send>;

/// A simulated process, which has one core.
pub trait Host {
    /// Runs `work` at a later time, outside of any task.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output>;

    /// Polls `body` regularly, outside of any task, and drops it when it has ended. It is never woken.
    fn spawn_thread(&self, name: &'static str, body: LocalBoxFuture<'static, ()>);

    /// Lets `time` pass, and polls the threads meanwhile.
    fn block_for(&self, time: Duration);

    /// Called before each poll of a [service](crate::supervisor). A panic here is a panic of that service.
    fn before_poll(&self, service: &'static str);
}

/// Makes this thread run on `host` from now on; `None` for the system.
pub fn set(host: Option<Rc<dyn Host>>) {
    HOST.set(host);
}

pub(crate) fn current() -> Option<Rc<dyn Host>> {
    HOST.with_borrow(Clone::clone)
}

/// Whether this thread runs on a [`Host`]. Then it must not measure the real machine, or no history could be
/// repeated.
pub fn is_simulated() -> bool {
    HOST.with_borrow(Option::is_some)
}

/// A thread that was started.
#[derive(Debug)]
pub enum Thread {
    System(std::thread::JoinHandle<()>),
    /// The body owns the value.
    Simulated(Weak<()>),
}

impl Thread {
    pub fn spawn(
        name: &'static str,
        body: impl AsyncFnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        let Some(host) = current() else {
            let run = || body().now_or_never().expect("the waits of a system's thread block");
            return std::thread::Builder::new().name(name.to_owned()).spawn(run).map(Self::System);
        };
        let alive = Arc::new(());
        let thread = Self::Simulated(Arc::downgrade(&alive));
        let body = async move {
            body().await;
            drop(alive);
        };
        host.spawn_thread(name, Box::pin(body));
        Ok(thread)
    }

    /// Blocks until the thread has ended, or has panicked.
    pub fn join(self) {
        match self {
            Self::System(thread) => drop(thread.join()),
            Self::Simulated(alive) => {
                while alive.strong_count() > 0 {
                    block_for(JOIN_PAUSE);
                }
            }
        }
    }
}

/// Waits in the body of a [`Thread`]. A thread of the system calls `block`. A simulated one lets others run
/// first, and then repeats `attempt` until that returns what `block` would.
pub async fn wait<T>(block: impl FnOnce() -> T, attempt: impl Fn() -> Option<T>) -> T {
    if !is_simulated() {
        return block();
    }
    let mut is_first = true;
    poll_fn(|_| {
        let result = if std::mem::take(&mut is_first) { None } else { attempt() };
        result.map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

/// Sleeps in the body of a [`Thread`].
pub async fn sleep(time: Duration) {
    let end = Instant::now() + time;
    wait(|| std::thread::sleep(time), || (Instant::now() >= end).then_some(())).await;
}

/// Sleeps in blocking work.
pub fn block_for(time: Duration) {
    match current() {
        Some(host) => host.block_for(time),
        None => std::thread::sleep(time),
    }
}
