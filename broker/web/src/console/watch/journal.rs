//! What happened in the last days: findings, what changed just before, and which groups were late. One JSON
//! line each, in a file a day.
//!
//! Each node keeps what it noted while it led the metadata. The console asks all nodes.

use std::io::Write;
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing_appender::rolling::{RollingFileAppender, Rotation};
use vltava_findings::rules::{About, Level, Rule};

/// Days that are kept.
const DAYS: usize = 8;
/// The most entries in a response, the newest ones, and the most that are minor.
const ENTRIES_MAX: usize = 10_000;
const MINOR_MAX: usize = 500;

/// Something that happened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Event {
    pub at_ms: i64,
    pub what: What,
    /// When a finding began.
    pub since_ms: i64,
    pub level: Option<Level>,
    pub rule: Rule,
    pub title: String,
    pub cause: String,
    /// The first recommendation.
    pub command: Option<String>,
    pub about: About,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum What {
    /// A finding began, or became more urgent.
    Begun,
    Over,
    /// Somebody changed something.
    Changed,
}

/// A line of a journal.
pub(crate) trait Entry: Serialize + DeserializeOwned {
    /// Of the directory and its files.
    const NAME: &'static str;

    fn at_ms(&self) -> i64;

    /// Whether it may be left out if there are very many.
    fn is_minor(&self) -> bool {
        false
    }
}

impl Entry for Event {
    const NAME: &'static str = "findings";

    fn at_ms(&self) -> i64 {
        self.at_ms
    }

    fn is_minor(&self) -> bool {
        self.what == What::Changed
    }
}

/// See the module.
pub(in crate::console) struct Journal<T> {
    dir: PathBuf,
    /// Opened for the first entry.
    file: Mutex<Option<RollingFileAppender>>,
    entries: PhantomData<fn(T)>,
}

impl<T: Entry> Journal<T> {
    pub(in crate::console) fn new(data_dir: &Path) -> Self {
        Self { dir: data_dir.join(T::NAME), file: Mutex::default(), entries: PhantomData }
    }

    /// Writes entries. Without space on the disk, they are lost: the log has the findings, too.
    pub(super) fn write(&self, entries: &[T]) {
        if entries.is_empty() {
            return;
        }
        let mut file = self.file.lock();
        if file.is_none() {
            let files = RollingFileAppender::builder()
                .rotation(Rotation::DAILY)
                .filename_prefix(T::NAME)
                .max_log_files(DAYS);
            let opened = std::fs::create_dir_all(&self.dir)
                .map_err(|error| error.to_string())
                .and_then(|()| files.build(&self.dir).map_err(|error| error.to_string()));
            match opened {
                Ok(mut opened) => {
                    // After a crash or without space, the last line has no end.
                    let _ = writeln!(opened);
                    *file = Some(opened);
                }
                Err(error) => {
                    return tracing::warn!(%error, "cannot write the history of {}", T::NAME);
                }
            }
        }
        let lines = entries.iter().map(|entry| serde_json::to_string(entry).expect("only texts"));
        let text: String = lines.map(|line| line + "\n").collect();
        if let Some(opened) = &mut *file
            && let Err(error) = opened.write_all(text.as_bytes())
        {
            tracing::debug!(%error, "cannot write the history of {}", T::NAME);
            *file = None;
        }
    }

    /// The newest entries of this time, the newest first.
    pub(in crate::console) fn read(&self, time_ms: &RangeInclusive<i64>) -> Vec<T> {
        let Ok(files) = std::fs::read_dir(&self.dir) else { return Vec::new() };
        let mut paths: Vec<_> = files.filter_map(|file| Some(file.ok()?.path())).collect();
        // Their names end with the date.
        paths.sort_unstable_by(|a, b| b.cmp(a));
        let (mut entries, mut minor) = (Vec::<T>::new(), 0);
        for path in paths.into_iter().take(DAYS) {
            // A line may be torn, within a letter, too.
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
    use super::*;

    #[test]
    fn events_come_back_newest_first() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::new(dir.path());
        assert_eq!(journal.read(&(0..=9)), []);
        let event = |at_ms| Event {
            at_ms,
            what: What::Changed,
            since_ms: 0,
            level: None,
            rule: Rule::Other,
            title: "orders was created\n".to_owned(),
            cause: String::new(),
            command: None,
            about: About::Topic("orders".to_owned()),
        };
        journal.write(&[event(1), event(2)]);
        let again = Journal::new(dir.path());
        again.write(&[event(3)]);
        assert_eq!(again.read(&(2..=9)), [event(3), event(2)]);
        assert_eq!(again.read(&(0..=2)), [event(2), event(1)]);
        let path = std::fs::read_dir(dir.path().join("findings")).unwrap().next().unwrap().unwrap();
        let mut file = std::fs::OpenOptions::new().append(true).open(path.path()).unwrap();
        file.write_all(b"{\"at_ms\": 4, \"wh\xc3").unwrap();
        Journal::new(dir.path()).write(&[event(5)]);
        assert_eq!(again.read(&(3..=9)), [event(5), event(3)], "a torn line is skipped");
    }
}
