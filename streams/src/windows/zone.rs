//! Time zones, for windows that follow a local clock.
//!
//! A local clock is set forward and back, so it skips some times and shows others twice. Windows must not
//! overlap or leave gaps because of that. So a window starts at the first instant at which the local clock
//! shows its start or a later time. Local times are milliseconds since midnight of 1970-01-01 on that clock.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

/// Where systems keep the time zone database, unless `TZDIR` is set.
const DIRECTORIES: [&str; 3] = ["/usr/share/zoneinfo", "/usr/share/lib/zoneinfo", "/etc/zoneinfo"];

/// Why windows cannot follow a time zone.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ZoneError {
    /// The database has no zone of this name.
    #[error("time zone {0:?} is unknown: use a name such as \"America/New_York\"")]
    Unknown(String),
    /// The machine has no time zone database.
    #[error(
        "cannot look up time zone {0:?}, because this machine has no time zone database: install the \
         package tzdata, or set TZDIR to its directory"
    )]
    NoDatabase(String),
    /// The zone's file cannot be read, or its rule is not valid.
    #[error("cannot read time zone {zone:?}: {reason}")]
    Unreadable {
        /// The zone's name.
        zone: String,
        /// What is wrong.
        reason: String,
    },
    /// The windows are too short, or not aligned to a clock.
    #[error(
        "only tumbling or hopping windows that start at least an hour apart can have a time zone"
    )]
    Windows,
}

/// The rules of a time zone, found as [`TimeWindows::in_zone`](crate::TimeWindows::in_zone) finds them. Each
/// call reads a file.
pub fn time_zone(name: &str) -> Result<TimeZone, ZoneError> {
    Zone::named(name).map(|zone| zone.rules)
}

/// The rules of a time zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Zone {
    pub(super) name: Arc<str>,
    rules: TimeZone,
}

impl Zone {
    /// A zone of the system's database, or a POSIX rule.
    pub(super) fn named(name: &str) -> Result<Self, ZoneError> {
        let directory = match std::env::var_os("TZDIR") {
            Some(directory) => Some(PathBuf::from(directory)),
            None => DIRECTORIES.iter().map(PathBuf::from).find(|directory| directory.is_dir()),
        };
        Self::load(name, directory.as_deref())
    }

    fn load(name: &str, database: Option<&Path>) -> Result<Self, ZoneError> {
        let unreadable = |reason| ZoneError::Unreadable { zone: name.to_owned(), reason };
        let zone = |rules: Result<TimeZone, jiff::Error>| match rules {
            Ok(rules) => Ok(Self { name: name.into(), rules }),
            Err(error) => Err(unreadable(error.to_string())),
        };
        if name.contains(',') {
            return zone(TimeZone::posix(name));
        }
        // The name becomes a path. `localtime` is a link to each machine's own zone.
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "_+-".contains(it);
        let is_part = |part: &str| !part.is_empty() && part.chars().all(is_allowed);
        if !name.split('/').all(is_part) || name == "localtime" {
            return Err(ZoneError::Unknown(name.to_owned()));
        }
        let database = database.filter(|directory| directory.is_dir());
        let database = database.ok_or_else(|| ZoneError::NoDatabase(name.to_owned()))?;
        match std::fs::read(database.join(name)) {
            Ok(bytes) => zone(TimeZone::tzif(name, &bytes)),
            Err(error) => Err(match error.kind() {
                ErrorKind::NotFound | ErrorKind::IsADirectory | ErrorKind::NotADirectory => {
                    ZoneError::Unknown(name.to_owned())
                }
                _ => unreadable(error.to_string()),
            }),
        }
    }

    /// The latest time that the local clock has shown up to an instant. Beyond the year 9999 it is UTC.
    pub(super) fn latest_local(&self, instant: i64) -> i64 {
        let local = |instant: i64| match Timestamp::from_millisecond(instant) {
            Ok(at) => instant + millis(self.rules.to_offset(at)),
            Err(_) => instant,
        };
        let next = Timestamp::from_millisecond(instant.saturating_add(1)).ok();
        let change = next.and_then(|next| self.rules.preceding(next).next());
        let before = change.map(|change| local(change.timestamp().as_millisecond() - 1));
        local(instant).max(before.unwrap_or(i64::MIN))
    }

    /// The first instant at which the local clock shows this time or a later one.
    pub(super) fn first_instant(&self, local: i64) -> i64 {
        let Ok(as_utc) = Timestamp::from_millisecond(local) else { return local };
        match self.rules.to_ambiguous_timestamp(Offset::UTC.to_datetime(as_utc)).offset() {
            AmbiguousOffset::Unambiguous { offset }
            | AmbiguousOffset::Fold { before: offset, .. } => local - millis(offset),
            AmbiguousOffset::Gap { after, .. } => {
                let before = Timestamp::from_millisecond(local - millis(after)).ok();
                let change = before.and_then(|before| self.rules.following(before).next());
                change.map_or(local, |change| change.timestamp().as_millisecond())
            }
        }
    }
}

fn millis(offset: Offset) -> i64 {
    i64::from(offset.seconds()) * 1000
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;
    use crate::windows::hopping;

    #[test]
    #[allow(clippy::disallowed_methods)] // The file is no part of a log.
    fn missing_zone_or_database_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let database = Some(directory.path());
        std::fs::create_dir(directory.path().join("Europe")).unwrap();
        std::fs::write(directory.path().join("Europe/Damaged"), "text").unwrap();
        for name in ["Europe/Atlantis", "Europe", "", "../passwd", "/etc/passwd", "localtime"] {
            assert_eq!(Zone::load(name, database), Err(ZoneError::Unknown(name.to_owned())));
        }
        for name in ["Europe/Damaged", "no,rule"] {
            assert!(matches!(Zone::load(name, database), Err(ZoneError::Unreadable { .. })));
        }
        for database in [None, Some(Path::new("/no/such/directory"))] {
            let error = Zone::load("Europe/Prague", database);
            assert_eq!(error, Err(ZoneError::NoDatabase("Europe/Prague".to_owned())));
        }
    }

    /// The model watches the local clock in steps of a quarter of an hour, for the days around both changes.
    #[test]
    fn windows_follow_the_local_clock_across_its_changes() {
        const STEP: i64 = 900_000;
        const HOUR: i64 = 4 * STEP;
        for (rule, days) in [
            ("EST5EDT,M3.2.0,M11.1.0", ["2013-03-10", "2013-11-03"]),
            // Midnight is skipped, and shown twice.
            ("CST5CDT,M3.2.0/0,M11.1.0/1", ["2013-03-10", "2013-11-03"]),
            // The clock is set back into the day before.
            ("<-03>3<-02>,M10.3.0/0,M2.3.0/0", ["2013-02-17", "2013-10-20"]),
            ("<+1030>-10:30<+11>-11,M10.1.0,M4.1.0", ["2013-04-07", "2013-10-06"]),
            ("<+00>0<+02>-2,M3.5.0/1,M10.5.0/3", ["2013-03-31", "2013-10-27"]),
        ] {
            let rules = TimeZone::posix(rule).unwrap();
            let shapes = [(24, 24), (1, 1), (2, 2), (3, 1), (24, 6), (5, 2)];
            for (day, (size, advance)) in days.iter().flat_map(|it| shapes.map(|shape| (it, shape)))
            {
                let middle = format!("{day}T00:00:00Z").parse::<Timestamp>().unwrap();
                let instant = |step: i64| middle.as_millisecond() + step * STEP;
                let mut latest = i64::MIN;
                let mut clock = Vec::new();
                for at in (-400..400).map(instant) {
                    let offset = rules.to_offset(Timestamp::from_millisecond(at).unwrap());
                    latest = latest.max(at + millis(offset));
                    clock.push((at, latest));
                }
                // The end of each window by its start.
                let mut all = BTreeMap::new();
                for pair in clock.windows(2) {
                    let [before, local] =
                        [0, 1].map(|at| pair[at].1 - pair[at].1 % (advance * HOUR));
                    let end = clock.iter().find(|(_, shown)| *shown >= local + size * HOUR);
                    all.extend(end.filter(|_| local > before).map(|end| (pair[1].0, end.0)));
                }
                let hours = |hours: i64| Duration::from_hours(hours.unsigned_abs());
                let windows = hopping(hours(size), hours(advance)).in_zone(rule);
                for time in (-150..150).flat_map(|step| [instant(step) - 1, instant(step)]) {
                    let expected = all.range(..=time).filter(|(_, end)| **end > time);
                    let expected: Vec<_> = expected.map(|(start, end)| (*start, *end)).collect();
                    let found = windows.starts(time).map(|start| (start, windows.at(start).end.0));
                    assert_eq!(found.collect::<Vec<_>>(), expected, "{rule}: {size} h at {time}");
                    assert!(!expected.is_empty());
                }
                for extreme in [i64::MIN, i64::MAX, Timestamp::MAX.as_millisecond()] {
                    windows.starts(extreme).for_each(|start| _ = windows.at(start));
                }
            }
        }
    }
}
