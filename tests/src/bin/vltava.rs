//! The broker's binary, built with the tests, because `cargo test --workspace` neither builds the binary of
//! another package nor provides its path. It differs only in the faults of [`vltava_tests::under_test`].

/// As in the shipped binary: an oversized array count reserves memory, but does not touch it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    vltava_tests::under_test::main()
}
