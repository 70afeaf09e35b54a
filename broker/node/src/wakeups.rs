//! Wakes the flusher and the links once per request, frame or flush round, instead of once per batch.
//!
//! A consumer that is woken at the first batch starts with that batch alone: a sync or a system call for each
//! batch, and a context switch before it. Inside [`coalesce`], the thread only notes whom to wake.
//!
//! **Invariant:** a wake-up is never held back across an await, and never on behalf of another thread.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use vltava_storage::flusher::FlushQueue;

/// The consumer of a queue.
pub(crate) trait Consumer {
    /// Wakes its thread or task. The caller may hold locks.
    fn wake(&self);

    /// The same for a caller without locks, which may do a little of the work itself.
    fn wake_or_run(&self) {
        self.wake();
    }
}

impl Consumer for FlushQueue {
    fn wake(&self) {
        Self::wake(self);
    }
}

thread_local! {
    static IS_COALESCING: Cell<bool> = const { Cell::new(false) };
    /// Each consumer once, in the order of the first calls.
    static PENDING: RefCell<Vec<Arc<dyn Consumer>>> = const { RefCell::new(Vec::new()) };
}

/// Wakes a consumer: now, or at the end of the surrounding [`coalesce`].
pub(crate) fn wake(consumer: &Arc<impl Consumer + 'static>) {
    if !IS_COALESCING.get() {
        return consumer.wake();
    }
    PENDING.with_borrow_mut(|pending| {
        if !pending.iter().any(|it| std::ptr::addr_eq(Arc::as_ptr(it), Arc::as_ptr(consumer))) {
            pending.push(consumer.clone());
        }
    });
}

/// Runs `work`, and then wakes the consumers of what it has queued, also after a panic. The caller must hold
/// no lock, and `work` must not block until one of these consumers has run.
pub fn coalesce<R>(work: impl FnOnce() -> R) -> R {
    let _scope = Scope { is_nested: IS_COALESCING.replace(true) };
    work()
}

/// Applies [`coalesce`] to each poll of a future.
pub fn coalesce_polls<F: Future>(mut work: Pin<&mut F>) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| coalesce(|| work.as_mut().poll(cx)))
}

struct Scope {
    is_nested: bool,
}

impl Drop for Scope {
    fn drop(&mut self) {
        if !self.is_nested {
            IS_COALESCING.set(false);
            PENDING.with_borrow_mut(|pending| pending.drain(..).for_each(|it| it.wake_or_run()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Waker};

    use super::*;

    #[derive(Default)]
    struct Counter(AtomicUsize);

    impl Counter {
        fn count(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    impl Consumer for Counter {
        fn wake(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn each_consumer_is_woken_once_at_the_end_of_the_outermost_scope() {
        let (first, second) = (Arc::<Counter>::default(), Arc::<Counter>::default());
        coalesce(|| {
            wake(&first);
            coalesce(|| [&second, &first].map(wake));
            assert_eq!((first.count(), second.count()), (0, 0));
        });
        assert_eq!((first.count(), second.count()), (1, 1));
        wake(&first);
        assert_eq!(first.count(), 2);
    }

    #[test]
    fn consumer_is_woken_when_the_work_waits_or_panics() {
        let consumer = Arc::<Counter>::default();
        let work = pin!(async {
            wake(&consumer);
            std::future::pending::<()>().await;
        });
        let polled = pin!(coalesce_polls(work)).poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!((polled.is_pending(), consumer.count()), (true, 1));
        let failing = || {
            wake(&consumer);
            panic!("planned");
        };
        assert!(catch_unwind(AssertUnwindSafe(|| coalesce(failing))).is_err());
        assert_eq!(consumer.count(), 2);
    }
}
