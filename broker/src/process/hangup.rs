//! Asks the system how this process treats SIGHUP.
#![allow(unsafe_code, reason = "no crate can read the action of a signal without changing it")]

use std::mem::MaybeUninit;

/// Whether the process was started with SIGHUP ignored, as by `nohup`.
pub(super) fn is_ignored() -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action, the call only writes the current one to `action`. If it fails, the zeros
    // remain, which are a valid value and mean the default action.
    let action = unsafe {
        libc::sigaction(libc::SIGHUP, std::ptr::null(), action.as_mut_ptr());
        action.assume_init()
    };
    action.sa_sigaction == libc::SIG_IGN
}
