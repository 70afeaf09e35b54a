//! Finds the damage that the library would not report when it opens a tree.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use lsm_tree::checksum::ChecksummedWriter;

use crate::state::checkpoint::CheckpointError;

/// A file has far fewer sections than this.
const SECTIONS_MAX: u32 = 1000;

/// Compares the manifest with its checksum, which the library writes but does not check. The manifest says
/// which files are the newer ones.
///
/// ```text
/// current    number of the manifest u64 | its checksum u128 | ...    (little-endian)
/// ```
pub(super) fn check_manifest(tree: &Path) -> Result<(), CheckpointError> {
    let current = fs::read(tree.join("current"))?;
    let damaged = || CheckpointError::Damaged("the manifest does not match its checksum".into());
    let (number, rest) = current.split_first_chunk().ok_or_else(damaged)?;
    let mut found = ChecksummedWriter::new(io::sink());
    let manifest = tree.join(format!("v{}", u64::from_le_bytes(*number)));
    if !manifest.try_exists()? {
        return Err(CheckpointError::Damaged("the manifest is missing".into()));
    }
    found.write_all(&fs::read(manifest)?)?;
    let is_intact = rest.starts_with(&found.checksum().into_u128().to_le_bytes());
    is_intact.then_some(()).ok_or_else(damaged)
}

/// The library allocates memory for the sections of a file before it verifies their count, and a failed
/// allocation aborts the process. Other errors are left to the library, which skips unfinished files.
pub(super) fn check_section_counts(tree: &Path) -> Result<(), CheckpointError> {
    let Ok(files) = fs::read_dir(tree.join("tables")) else { return Ok(()) };
    for file in files {
        if section_count(&file?.path()).is_some_and(|count| count > SECTIONS_MAX) {
            return Err(CheckpointError::Damaged("a table of contents is too long".into()));
        }
    }
    Ok(())
}

/// The number of sections in a file's table of contents, if that can be read.
///
/// ```text
/// ... | "TOC!" | count u32 | ... | position of "TOC!" u64 | length u64    (little-endian)
/// ```
#[allow(clippy::disallowed_methods, reason = "this file may be lost, unlike those of a log")]
fn section_count(path: &Path) -> Option<u32> {
    let mut file = fs::File::open(path).ok()?;
    let mut word = [0_u8; 8];
    file.seek(SeekFrom::End(-16)).ok()?;
    file.read_exact(&mut word).ok()?;
    file.seek(SeekFrom::Start(u64::from_le_bytes(word))).ok()?;
    file.read_exact(&mut word).ok()?;
    word.starts_with(b"TOC!").then_some((u64::from_le_bytes(word) >> 32) as u32)
}
