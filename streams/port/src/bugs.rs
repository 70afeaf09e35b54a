//! Bugs that the tests of other crates plant, by their names. A release build has none.

use std::cell::Cell;
use std::sync::OnceLock;

static IN_PROCESS: OnceLock<String> = OnceLock::new();

thread_local! {
    static PLANTED: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Activates one bug in this thread, or none.
pub fn plant(bug: Option<&'static str>) {
    PLANTED.set(bug);
}

/// Activates one bug in all threads, until the process ends.
pub fn plant_in_process(bug: String) {
    IN_PROCESS.get_or_init(|| bug);
}

/// Whether this bug is active.
#[inline]
pub fn planted(bug: &str) -> bool {
    cfg!(debug_assertions)
        && (PLANTED.get() == Some(bug) || IN_PROCESS.get().is_some_and(|it| it == bug))
}
