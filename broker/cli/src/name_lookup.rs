//! Keeps a statically linked glibc from loading the host's name service modules.
//!
//! glibc loads the modules that `/etc/nsswitch.conf` names, even into a static program. They are built for
//! the host's glibc, and can crash a program that has another (rust-lang/rust#100711). `files` and `dns` are
//! built in since glibc 2.34.
//!
//! `broker/packaging/check` compiles this file alone, so it must use only `std`.
#![allow(unsafe_code, reason = "no crate wraps this function of glibc")]

/// In a static build with glibc, restricts the lookup of hosts to `/etc/hosts` and DNS, and that of users to
/// `/etc/passwd`. Otherwise it does nothing. Call it before the first thread is started.
pub(crate) fn use_built_in_services() {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static") {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }

        // PostgreSQL's client looks up the current user if a URL names none.
        for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
            // SAFETY: the signature is that of <nss.h>, and both strings are static and end with a zero.
            let status = unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
            assert_eq!(status, 0, "glibc knows these databases and services");
        }
    }
}
