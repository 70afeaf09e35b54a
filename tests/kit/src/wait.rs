//! Waits for a condition in another process, which can only be polled.

use std::time::{Duration, Instant};

use super::{Failed, Tested};

/// The longest wait. It can make a test fail, but never pass, so it is generous.
const DEADLINE: Duration = Duration::from_mins(2);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Polls `check` until it returns a value. The interval grows, so that long waits cost little.
///
/// Errors: `check` fails, or returns no value within two minutes. The error names `what`.
pub fn until<T>(what: &str, check: impl FnMut() -> Tested<Option<T>>) -> Tested<T> {
    within(DEADLINE, what, check)
}

/// Like [`until`], for a condition that may have to wait for a longer timeout of the product.
pub fn within<T>(
    deadline: Duration,
    what: &str,
    mut check: impl FnMut() -> Tested<Option<T>>,
) -> Tested<T> {
    let begun = Instant::now();
    loop {
        if let Some(value) = check()? {
            return Ok(value);
        }
        if begun.elapsed() >= deadline {
            return Err(Failed::from(format!("timed out after {deadline:?}: {what}")));
        }
        std::thread::sleep((begun.elapsed() / 8).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}

/// Like [`until`], for a condition without a value.
pub fn eventually(what: &str, mut holds: impl FnMut() -> Tested<bool>) -> Tested {
    until(what, || Ok(holds()?.then_some(())))
}
