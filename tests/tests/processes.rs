//! The quick tests with real processes. They need nothing but Rust and a C toolchain.
//!
//! ```text
//! cargo test --workspace --test processes [FILTER]
//! ```

mod suite;

fn main() -> std::process::ExitCode {
    suite::main(vltava_tests::harness::Tier::Quick)
}
