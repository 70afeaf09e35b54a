//! Where tests write their files: everything is under cargo's target directory.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::Tested;

/// Cargo's target directory: the parent of the profile's directory, which contains this executable.
pub fn target() -> Tested<PathBuf> {
    let executable = std::env::current_exe()?;
    let profile = executable.ancestors().find(|path| path.join("deps").is_dir());
    Ok(profile.and_then(Path::parent).ok_or("this program is not in a target directory")?.into())
}

/// The directory of the tests crate, which contains the programs of foreign clients.
pub fn tests_crate() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The directory of the example workers.
pub fn example_workers() -> PathBuf {
    tests_crate().join("../broker/examples/workers")
}

/// A new directory under `target/test-data`, removed when dropped.
pub fn fresh(prefix: &str) -> Tested<TempDir> {
    let root = target()?.join("test-data");
    std::fs::create_dir_all(&root)?;
    Ok(tempfile::Builder::new().prefix(&format!("{prefix}-")).tempdir_in(root)?)
}
