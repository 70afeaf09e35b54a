//! The `vltava` binary: the library's command line, on an allocator that reserves without
//! committing. A hostile array count makes the wire crate reserve gigabytes; with the system's
//! allocator that would end the process.

mod name_lookup;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    name_lookup::use_built_in_services();
    vltava_cli::main()
}
