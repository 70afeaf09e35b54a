//! Asks the registry for the schemas of a pipeline's outputs, and for those that its records name.

use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use crate::log_access::LogAccess;
use crate::log_access::schemas::{NoSchema, Registered, SchemaRequest, SchemaTicket};
use crate::runtime::blocking::{repeat, wait};
use crate::runtime::shared::Shared;
use crate::runtime::waits::{Cause, WaitReason};
use crate::schemas::Lookup;
use crate::task::StreamTask;

/// The pause after a request that has failed.
const PAUSE: Duration = Duration::from_millis(250);

/// Fetches the schema for which a task waits.
#[derive(Default)]
pub(crate) struct SchemaFetcher {
    /// The schema that the other fields are about.
    lookup: Option<Lookup>,
    ticket: Option<SchemaTicket>,
    /// Why the last request has failed.
    failure: Option<NoSchema>,
    retry_at: Option<Instant>,
}

impl SchemaFetcher {
    /// Returns whether the task can continue. If not, `waker` is called, or the next attempt is
    /// [due](Self::due).
    pub(crate) fn fetch(
        &mut self,
        pipeline: &Shared,
        task: &mut StreamTask,
        now: Instant,
        waker: &Waker,
    ) -> bool {
        let wanted = task.resources().schemas.wanted();
        if wanted.map(|(lookup, _)| lookup) != self.lookup.as_ref() {
            *self = Self { lookup: wanted.map(|(lookup, _)| lookup.clone()), ..Self::default() };
        }
        let Some((lookup, source)) = wanted else { return true };
        let key = lookup.key;
        if self.due(now).is_some() {
            return false;
        }
        let request =
            || pipeline.access().schema(SchemaRequest::Named { key, subject: lookup.subject() });
        let Poll::Ready(result) = self.ticket.get_or_insert_with(request).poll(waker) else {
            return false;
        };
        self.ticket = None;
        match result {
            Ok(_) | Err(NoSchema::Missing) => {
                task.resources_mut().schemas.on_response(result);
                *self = Self::default();
                true
            }
            Err(error) => {
                if self.failure.as_ref() != Some(&error) {
                    let pipeline = pipeline.name();
                    tracing::warn!(pipeline, %source, schema = %key, %error, "cannot get a schema");
                }
                self.failure = Some(error);
                self.retry_at = Some(now + PAUSE);
                false
            }
        }
    }

    /// When to call [`Self::fetch`] again, even if the waker is not called.
    pub(crate) fn due(&self, now: Instant) -> Option<Instant> {
        self.retry_at.filter(|at| now < *at)
    }

    /// What the task waits for, if it does.
    pub(crate) fn cause(&self, task: &StreamTask) -> Option<Cause> {
        let (_, source) = task.resources().schemas.wanted()?;
        let reason = match self.failure {
            Some(NoSchema::Rejected(_)) => WaitReason::SchemaRejected,
            _ => WaitReason::Registry,
        };
        Some(Cause::new(reason, source, task.records() as i64))
    }
}

/// Repeats a request while the registry is not available, up to a deadline. Blocks.
pub(crate) fn request(
    access: &dyn LogAccess,
    request: &SchemaRequest,
    deadline: Instant,
) -> Result<Registered, NoSchema> {
    let mut last = NoSchema::Unavailable("the registry does not respond".to_owned());
    let result =
        repeat(deadline, || match wait(access.schema(request.clone()).as_mut(), deadline)? {
            Err(error @ NoSchema::Unavailable(_)) => {
                last = error;
                None
            }
            result => Some(result),
        });
    result.unwrap_or(Err(last))
}
