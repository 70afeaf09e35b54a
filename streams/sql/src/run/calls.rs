//! The calls of a run to workers. The caller makes them, one at a time, and none is repeated.

use bytes::Bytes;
use vltava_streams::in_memory::Stepper;
use vltava_streams::log_access::calls::CallRequest;

use super::{Run, RunError};

/// The most calls after the end of the input. A worker that always sets another timer would never be done.
const CLOSING_CALLS_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct Calls {
    /// The worker whose response is missing.
    waits_for: Option<String>,
    /// The request, until the caller takes it.
    request: Option<CallRequest>,
    while_closing: usize,
}

impl Calls {
    pub(super) fn is_open(&self) -> bool {
        self.waits_for.is_some()
    }

    pub(super) fn check_no_open_call(&self) -> Result<(), RunError> {
        let Some(worker) = self.waits_for.clone() else { return Ok(()) };
        Err(RunError::Worker { worker, reason: "it was not called".to_owned() })
    }
}

impl Run {
    /// A call, with the name of its worker. If the plan has [calls](crate::Plan::calls), ask for one after
    /// each `step`, `advance` and `close`, and [respond](Self::on_response) to it before the next.
    pub fn take_call(&mut self) -> Option<(String, CallRequest)> {
        self.calls.waits_for.clone().zip(self.calls.request.take())
    }

    /// Takes the body of the response to that call. Fails if it breaks the contract.
    pub fn on_response(&mut self, body: &Bytes) -> Result<(), RunError> {
        let (Some(worker), Some(stepper)) = (self.calls.waits_for.take(), &mut self.stepper) else {
            return Ok(());
        };
        stepper.answer(body).map_err(|error| RunError::Worker { worker, reason: error.to_string() })
    }

    pub(super) fn prepare_call(&mut self) {
        let Some((worker, request)) = self.stepper.as_mut().and_then(Stepper::next_call) else {
            return;
        };
        if let Some(warnings) = &mut self.warnings {
            self.calls.while_closing += 1;
            if self.calls.while_closing > CLOSING_CALLS_MAX {
                warnings.push(format!(
                    "the worker {worker} still has events {CLOSING_CALLS_MAX} calls after the end of the \
                     input, perhaps because it always sets another timer; later results are missing"
                ));
                self.is_working = false;
                return;
            }
        }
        self.calls.waits_for = Some(worker);
        self.calls.request = Some(request);
    }
}
