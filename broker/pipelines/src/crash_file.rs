//! A file in which pipeline tasks record what they are about to process: short lines, each replaced in place.
//!
//! The next process reads it after a crash. It is never synced, so it does not survive a power failure. A
//! node that cannot write it runs without it.

use std::fs::OpenOptions;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use vltava_streams::{CrashNotes, NOTE_BYTES};

/// In the data directory.
const NAME: &str = "streams.at-work";

/// The notes of the last process, and those of this one.
pub fn open(data_dir: &Path) -> Arc<CrashNotes> {
    let path = data_dir.join(NAME);
    let opened = read(&path).map(|(file, notes)| {
        let write = move |line: usize, note: &[u8]| {
            // If that fails, an earlier note stays. It names completed records, which are never processed
            // again.
            let _ = file.write_all_at(note, (line * NOTE_BYTES) as u64);
        };
        CrashNotes::new(&notes, write)
    });
    Arc::new(opened.unwrap_or_else(|error| {
        let path = path.display();
        tracing::warn!(%path, %error, "cannot open the crash file; a record that crashes the process will not be identified");
        CrashNotes::default()
    }))
}

fn read(path: &Path) -> io::Result<(std::fs::File, Vec<u8>)> {
    let mut file =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
    let mut notes = Vec::new();
    file.read_to_end(&mut notes)?;
    Ok((file, notes))
}
