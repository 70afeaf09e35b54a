//! The program of [`vltava_tests::embedded`].

/// As in the shipped binary: an oversized array count reserves memory, but does not touch it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    vltava_tests::embedded::main()
}
