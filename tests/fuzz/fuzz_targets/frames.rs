//! Coverage-guided fuzzing of everything that a socket can receive: frames, headers, and all request bodies.
#![no_main]

#[path = "../decoders.rs"]
#[allow(dead_code, reason = "the damaging test uses what a fuzzer does not")]
mod decoders;

use libfuzzer_sys::fuzz_target;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fuzz_target!(|bytes: &[u8]| {
    decoders::enter(bytes);
});
