//! Where tests and benchmarks write their files: everything is under cargo's target directory.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::Tested;

/// Cargo's target directory: the parent of the profile's directory, which contains this executable. For
/// an executable that was copied elsewhere, it is the directory of the copy.
pub fn target() -> Tested<PathBuf> {
    let executable = std::env::current_exe()?;
    let profile = executable.ancestors().find(|path| path.join(".cargo-lock").is_file());
    Ok(profile.unwrap_or(&executable).parent().ok_or("this program is in no directory")?.into())
}

/// The directory of the tests crate, which contains the programs of foreign clients.
pub fn tests_crate() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the kit is inside that directory")
}

/// The directory of the example workers.
pub fn example_workers() -> PathBuf {
    tests_crate().join("../broker/examples/workers")
}

/// A new directory under `target/test-data`, removed when dropped. The system's temporary directory may be
/// in memory, where a sync does nothing.
pub fn fresh(prefix: &str) -> Tested<TempDir> {
    let root = target()?.join("test-data");
    std::fs::create_dir_all(&root)?;
    Ok(tempfile::Builder::new().prefix(&format!("{prefix}-")).tempdir_in(root)?)
}
