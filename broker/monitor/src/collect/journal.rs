//! Stores entries of the history in the data directory: one JSON line for each, in one file per day.

use std::io::{self, Write};
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing_appender::rolling::{RollingFileAppender, Rotation};

/// Days that are kept.
const DAYS: usize = 8;
/// The most entries in a response, the newest ones, and the most that are minor.
const ENTRIES_MAX: usize = 10_000;
const MINOR_MAX: usize = 500;

/// A line of a journal.
pub(super) trait Entry: Serialize + DeserializeOwned {
    /// The name of the directory, and the prefix of its files.
    const NAME: &'static str;

    fn at_ms(&self) -> i64;

    /// Whether it may be left out if there are very many.
    fn is_minor(&self) -> bool {
        false
    }
}

/// The files of one kind of entry. Files older than [`DAYS`] are deleted.
pub(super) struct Journal<T> {
    dir: PathBuf,
    /// Opened for the first entry.
    file: Mutex<Option<RollingFileAppender>>,
    entries: PhantomData<fn(T)>,
}

impl<T: Entry> Journal<T> {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self { dir: data_dir.join(T::NAME), file: Mutex::default(), entries: PhantomData }
    }

    /// Writes entries. If the disk is full, they are lost: the log has the findings, too.
    pub(super) fn write(&self, entries: &[T]) -> io::Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        let mut file = self.file.lock();
        // After a failure, the file is opened again.
        let mut opened = file.take().map_or_else(|| self.open(), Ok)?;
        let lines = entries
            .iter()
            .map(|entry| serde_json::to_string(entry).expect("an entry is valid JSON"));
        let text: String = lines.map(|line| line + "\n").collect();
        opened.write_all(text.as_bytes())?;
        *file = Some(opened);
        Ok(())
    }

    fn open(&self) -> io::Result<RollingFileAppender> {
        std::fs::create_dir_all(&self.dir)?;
        let files = RollingFileAppender::builder()
            .rotation(Rotation::DAILY)
            .filename_prefix(T::NAME)
            .max_log_files(DAYS);
        let mut file = files.build(&self.dir).map_err(io::Error::other)?;
        // After a crash or a full disk, the last line may lack its newline.
        writeln!(file)?;
        Ok(file)
    }

    /// The newest entries of this time, the newest first.
    pub(super) fn read(&self, time_ms: &RangeInclusive<i64>) -> Vec<T> {
        let Ok(files) = std::fs::read_dir(&self.dir) else { return Vec::new() };
        let mut paths: Vec<_> = files.filter_map(|file| Some(file.ok()?.path())).collect();
        // Their names end with the date.
        paths.sort_unstable_by(|a, b| b.cmp(a));
        let mut entries = Vec::<T>::new();
        let mut minor = 0;
        for path in paths.into_iter().take(DAYS) {
            // A line may be torn, even within a character.
            let text = std::fs::read(&path).unwrap_or_default();
            let text = String::from_utf8_lossy(&text);
            let of_day = text.lines().rev().filter_map(|line| serde_json::from_str::<T>(line).ok());
            let mut of_day = of_day.skip_while(|entry| entry.at_ms() > *time_ms.end()).peekable();
            let has_older = of_day.peek().is_some_and(|entry| entry.at_ms() < *time_ms.start());
            let of_day = of_day.take_while(|entry| entry.at_ms() >= *time_ms.start());
            entries.extend(of_day.filter(|entry| {
                minor += usize::from(entry.is_minor());
                !entry.is_minor() || minor <= MINOR_MAX
            }));
            if entries.len() >= ENTRIES_MAX || has_older {
                break;
            }
        }
        entries.truncate(ENTRIES_MAX);
        entries
    }
}

#[cfg(test)]
mod tests {
    use vltava_findings::rules::About;

    use super::*;
    use crate::collect::history::Event;

    #[test]
    fn read_returns_newest_first_and_skips_torn_lines() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::new(dir.path());
        assert_eq!(journal.read(&(0..=9)), []);
        let about = About::Topic("orders".to_owned());
        let event =
            |at_ms| Event::of_change(about.clone(), "orders was created\n".to_owned(), at_ms);
        journal.write(&[event(1), event(2)]).unwrap();
        let again = Journal::new(dir.path());
        again.write(&[event(3)]).unwrap();
        assert_eq!(again.read(&(2..=9)), [event(3), event(2)]);
        assert_eq!(again.read(&(0..=2)), [event(2), event(1)]);
        let path = std::fs::read_dir(dir.path().join("findings")).unwrap().next().unwrap().unwrap();
        let mut file = std::fs::OpenOptions::new().append(true).open(path.path()).unwrap();
        file.write_all(b"{\"at_ms\": 4, \"wh\xc3").unwrap();
        assert!(Journal::new(&path.path()).write(&[event(4)]).is_err(), "a file is no directory");
        Journal::new(dir.path()).write(&[event(5)]).unwrap();
        assert_eq!(again.read(&(3..=9)), [event(5), event(3)], "a torn line is skipped");
    }
}
