//! Configures mimalloc, the allocator of the binary.
#![allow(unsafe_code, reason = "the crate `mimalloc` does not wrap its options")]

use std::ffi::{c_int, c_long};

// This links the library with the functions below.
use mimalloc as _;

/// `mi_option_purge_delay` in `mimalloc.h`, whose value is in milliseconds.
const PURGE_DELAY: c_int = 15;

unsafe extern "C" {
    fn mi_option_set_default(option: c_int, value: c_long);
    #[cfg(test)]
    fn mi_option_get(option: c_int) -> c_long;
}

/// Returns freed memory to the system at once, unless `MIMALLOC_PURGE_DELAY` is set. By default, mimalloc
/// waits for a second, and memory that it reuses meanwhile stays resident even if little of it is needed.
/// Call this before the first thread is started.
pub(crate) fn purge_without_delay() {
    // SAFETY: the signature is that of `mimalloc.h`, and no other thread reads the option yet.
    unsafe { mi_option_set_default(PURGE_DELAY, 0) };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new version of mimalloc could renumber its options.
    #[test]
    fn purge_delay_changes_from_a_second_to_zero() {
        // SAFETY: the signature is that of `mimalloc.h`, and no other test uses mimalloc.
        let delay_ms = || unsafe { mi_option_get(PURGE_DELAY) };
        assert_eq!(delay_ms(), 1_000);
        purge_without_delay();
        assert_eq!(delay_ms(), 0);
    }
}
