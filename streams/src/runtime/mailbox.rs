//! Carries a caller's request to reach offsets to a task, and the task's reply back.

use std::sync::Weak;
use std::task::Waker;

use parking_lot::Mutex;
use vltava_protocol::ids::Offset;

/// The offsets that a task must reach, and where it replies. Dropping it tells the caller to ask again.
pub(crate) struct Target {
    /// One offset for each input, in the order of the task.
    pub(crate) ends: Vec<Offset>,
    pub(super) reply: Weak<Mutex<Reply>>,
}

pub(super) enum Reply {
    Awaited(Waker),
    /// The number of failing rows, or `None` if the task has dropped the request.
    Given(Option<u64>),
}

impl Target {
    /// Whether the caller still waits.
    pub(crate) fn is_awaited(&self) -> bool {
        self.reply.strong_count() > 0
    }

    /// Gives the reply. Only the first one counts.
    pub(crate) fn reply(&mut self, failing_rows: Option<u64>) {
        let Some(reply) = std::mem::take(&mut self.reply).upgrade() else { return };
        let before = std::mem::replace(&mut *reply.lock(), Reply::Given(failing_rows));
        if let Reply::Awaited(waker) = before {
            waker.wake();
        }
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        self.reply(None);
    }
}

/// The targets that a task has not taken yet. Each has a caller that waits, which bounds their number.
#[derive(Default)]
pub(crate) struct Mailbox(Mutex<(Vec<Target>, Option<Waker>)>);

impl Mailbox {
    pub(super) fn push(&self, target: Target) {
        let mut mailbox = self.0.lock();
        mailbox.0.retain(Target::is_awaited);
        mailbox.0.push(target);
        let task = mailbox.1.take();
        drop(mailbox);
        task.into_iter().for_each(Waker::wake);
    }

    /// Takes the targets. `waker` is called for the next one.
    pub(crate) fn take(&self, waker: &Waker) -> Vec<Target> {
        let (targets, task) = &mut *self.0.lock();
        task.get_or_insert_with(|| waker.clone()).clone_from(waker);
        std::mem::take(targets)
    }
}
