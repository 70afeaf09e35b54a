//! Other Unix systems than Linux, which has `linux.rs` with the same functions.

use std::time::Duration;

use crate::Tested;

/// Always fails, like the measurements that read `/proc`.
pub(super) fn cpu_time(_: u32) -> Tested<Duration> {
    Err("only Linux can measure a process".into())
}
