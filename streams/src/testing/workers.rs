//! Workers in tests: closures instead of HTTP handlers.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde_json::{Value, json};

use super::TestDriver;
use crate::in_memory::commit;
use crate::log_access::calls::{CallError, CallRequest};
use crate::task::StreamTask;
use crate::task::inbox::call::Call;

type Handler = Box<dyn FnMut(CallRequest) -> Result<Bytes, CallError> + Send>;

/// The workers of a driver, by name.
#[derive(Default)]
pub(super) struct Workers(BTreeMap<String, Handler>);

impl TestDriver {
    /// Adds a worker. `handle` gets each item of a call, and returns the item of the response. For a
    /// [push](crate::Stream::push), it gets the body, as JSON or else as a string, and its result is ignored.
    ///
    /// Events for a worker that was not added wait.
    ///
    /// # Panics
    /// If a call has JSON that `serde_json` cannot represent.
    #[must_use]
    pub fn worker(
        self,
        name: &str,
        mut handle: impl FnMut(Value) -> Value + Send + 'static,
    ) -> Self {
        self.worker_with(name, move |CallRequest { headers, body, .. }| {
            let parsed = serde_json::from_slice::<Value>(&body);
            if headers.iter().any(|(name, _)| *name == "vltava-step") {
                handle(parsed.unwrap_or_else(|_| String::from_utf8_lossy(&body).into()));
                return Ok(Bytes::new());
            }
            let mut call = parsed.expect("a call is JSON");
            let items = call["items"].as_array_mut().into_iter().flatten();
            let items: Vec<_> = items.map(|item| handle(item.take())).collect();
            Ok(json!({ "items": items }).to_string().into())
        })
    }

    /// Adds a worker that gets whole requests, and returns the bodies of their responses. After an outage,
    /// the events are sent again when the driver next does something. After any other failure, the call is
    /// halved, and an event that fails alone fails at once.
    #[must_use]
    pub fn worker_with(
        mut self,
        name: &str,
        handle: impl FnMut(CallRequest) -> Result<Bytes, CallError> + Send + 'static,
    ) -> Self {
        self.workers.0.insert(name.to_owned(), Box::new(handle));
        self
    }
}

impl Workers {
    /// Makes one call for each step of a task that has events. Returns whether any has made progress.
    pub(super) fn call(&mut self, task: &mut StreamTask) -> bool {
        let mut has_progressed = false;
        for at in 0..task.inboxes().all.len() {
            let (inboxes, rows) = task.inboxes_mut();
            let Some(handle) = self.0.get_mut(&inboxes.all[at].step.worker) else { continue };
            let Some((mut call, request)) = inboxes.next_call(at, rows) else { continue };
            let result = request.map_or(Ok(()), |request| {
                let completed = inboxes.on_response(&mut call, &handle(request)?);
                completed.map_err(|invalid| CallError::Failure(invalid.to_string()))
            });
            match result {
                Ok(()) => apply(task, call),
                Err(CallError::Outage(_) | CallError::Declined(_)) => {
                    inboxes.put_back(call);
                    continue;
                }
                Err(CallError::Failure(reason)) => {
                    if let Some(call) = inboxes.isolate(call) {
                        apply(task, call.failed(reason));
                    }
                }
            }
            if task.stopped().is_some() {
                return false;
            }
            has_progressed = true;
        }
        has_progressed
    }
}

/// Applies a completed call. Items for which the task has no room are sent again.
fn apply(task: &mut StreamTask, mut call: Call) {
    task.apply(&mut call);
    task.inboxes_mut().0.put_back(call);
    commit(task);
}

impl fmt::Debug for Workers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}
