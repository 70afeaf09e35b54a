//! Windows: groups records of a key by time or by number.

use std::time::Duration;

use smallvec::SmallVec;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::record::{Header, Headers};
use vltava_schemas::calendar::{self, Civil};

use crate::windows::zone::{Zone, ZoneError};

pub(crate) mod zone;

/// The least distance between the starts of windows in a time zone. Shorter ones would not fit the hour that
/// a local clock repeats.
const ZONED_ADVANCE_MS_MIN: i64 = 3_600_000;
const DAY_MS: i64 = calendar::DAY / 1000;

/// The header of a window's result that may lack records: see
/// [`Record::is_partial`](crate::Record::is_partial). Its value is `true`.
pub const PARTIAL_HEADER: &str = "vltava.partial";
/// The header of a window's result: `start/end`, in milliseconds since 1970.
pub const WINDOW_HEADER: &str = "vltava.window";

/// A span of time. The start is inclusive, the end exclusive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Window {
    /// The first millisecond.
    pub start: Timestamp,
    /// The first millisecond after the window.
    pub end: Timestamp,
}

impl Window {
    /// The span from the first to the last record, both inclusive.
    pub(crate) fn of(first: i64, last: i64) -> Self {
        Self { start: Timestamp(first), end: Timestamp(last.saturating_add(1)) }
    }

    /// Writes the window to `out`, as the only header.
    pub(crate) fn write(self, out: &mut Vec<u8>) -> Headers<'_> {
        self.write_result(false, out)
    }

    /// Writes the headers of the window's result to `out`.
    pub(crate) fn write_result(self, is_partial: bool, out: &mut Vec<u8>) -> Headers<'_> {
        let mut text = SmallVec::<u8, 64>::new();
        text.extend_from_slice_copy(itoa::Buffer::new().format(self.start.0).as_bytes());
        text.push(b'/');
        text.extend_from_slice_copy(itoa::Buffer::new().format(self.end.0).as_bytes());
        let header = Header { key: WINDOW_HEADER.as_bytes(), value: Some(&text) };
        let partial = Header { key: PARTIAL_HEADER.as_bytes(), value: Some(b"true") };
        Headers::write(&[header, partial][..=usize::from(is_partial)], out)
    }

    /// The window in the headers of its result.
    pub fn read(headers: Headers<'_>) -> Option<Self> {
        let header = headers.iter().find(|header| header.key == WINDOW_HEADER.as_bytes())?;
        let (start, end) = std::str::from_utf8(header.value?).ok()?.split_once('/')?;
        Some(Self { start: Timestamp(start.parse().ok()?), end: Timestamp(end.parse().ok()?) })
    }
}

/// Windows of one length: [`tumbling`], [`hopping`] or [`sliding`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TimeWindows {
    /// In milliseconds, or with `first_month` in months.
    pub(crate) size: i64,
    /// The distance between two starts. `None` if the windows start at records.
    pub(crate) advance: Option<i64>,
    pub(crate) grace: i64,
    /// By how many milliseconds of the local clock all windows are shifted.
    offset: i64,
    /// For windows of calendar months: a month in which one starts, counted from the year 0.
    first_month: Option<i64>,
    /// `None` for UTC. The build reports an error.
    zone: Option<Result<Zone, ZoneError>>,
}

/// Windows without gaps or overlaps, aligned to 1970 in UTC: each record is in exactly one.
pub fn tumbling(size: Duration) -> TimeWindows {
    hopping(size, size)
}

/// Overlapping windows: one starts every `advance`, aligned to 1970. `advance` is at most `size`.
pub fn hopping(size: Duration, advance: Duration) -> TimeWindows {
    let size = millis(size).max(1);
    let advance = Some(millis(advance).clamp(1, size));
    TimeWindows { size, advance, grace: 0, offset: 0, first_month: None, zone: None }
}

/// A window for each set of records that are at most `time` apart: one ends with each record, and one starts
/// right after each (like `SlidingWindows` in Kafka Streams).
pub fn sliding(time: Duration) -> TimeWindows {
    TimeWindows { size: millis(time).saturating_add(1), advance: None, ..tumbling(time) }
}

impl TimeWindows {
    /// Windows of calendar months, for aggregates in SQL. One starts `offset` months after January 1970.
    #[doc(hidden)]
    pub fn of_months(size: u32, advance: u32, offset: i32) -> Self {
        let [size, advance] = [size, advance].map(|months| Duration::from_millis(months.into()));
        Self { first_month: Some(1970 * 12 + i64::from(offset)), ..hopping(size, advance) }
    }

    /// Shifts tumbling or hopping windows by milliseconds of the local clock, for aggregates in SQL.
    #[doc(hidden)]
    #[must_use]
    pub fn shifted(self, offset: i64) -> Self {
        Self { offset, ..self }
    }

    /// How long after its end a window still accepts late records.
    #[must_use]
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace: millis(grace), ..self }
    }

    /// Aligns the windows to the local clock of a time zone: windows of 24 hours are its calendar days, and
    /// last 23 or 25 hours when the clock is set forward or back. A window starts when the clock first shows
    /// its start or a later time, so the repeated hour belongs to the window that is open when it begins.
    ///
    /// `zone` is a name from the machine's time zone database, such as `America/New_York`, or a POSIX rule
    /// with summer time, such as `EST5EDT,M3.2.0,M11.1.0`. The rules are read now; all nodes need the same
    /// ones. The build fails with a [`ZoneError`] if the zone or the database is missing, or if the windows
    /// are sliding or start less than an hour apart.
    #[must_use]
    pub fn in_zone(self, zone: &str) -> Self {
        let fits = self.first_month.is_some()
            || self.advance.is_some_and(|advance| advance >= ZONED_ADVANCE_MS_MIN);
        Self { zone: Some(if fits { Zone::named(zone) } else { Err(ZoneError::Windows) }), ..self }
    }

    /// Why they cannot follow their time zone, if they cannot.
    pub fn zone_error(&self) -> Option<ZoneError> {
        self.zone.clone()?.err()
    }

    /// The tumbling or hopping windows that contain a time, the earliest first.
    pub fn windows_at(&self, time: Timestamp) -> impl Iterator<Item = Window> {
        self.starts(time.0).map(|start| self.at(start))
    }

    /// A number that two times share only if they are in the same tumbling or hopping windows: the last start
    /// or end of a window, on the local clock.
    pub fn slice_of(&self, time: Timestamp) -> i64 {
        let local = self.position(time.0);
        self.floor(local).max(self.floor(local.saturating_sub(self.size)).saturating_add(self.size))
    }

    fn zone(&self) -> Option<&Zone> {
        self.zone.as_ref()?.as_ref().ok()
    }

    /// Describes their length and alignment, to distinguish them from other windows.
    pub(crate) fn shape(&self) -> String {
        let zone = self.zone().map_or_default(|zone| format!(" in {}", zone.name));
        let mut shape = format!("{} ms, {:?}{zone}", self.size, self.advance);
        shape.extend(self.first_month.map(|first| format!(" as months from {first}")));
        shape.extend((self.offset != 0).then(|| format!(" shifted by {}", self.offset)));
        shape
    }

    fn is_from_1970(&self) -> bool {
        self.offset == 0 && self.first_month.is_none()
    }

    /// The time of the local clock at an instant, less the offset, in the unit of `size`.
    #[inline]
    fn position(&self, time: i64) -> i64 {
        let local = self.zone().map_or(time, |zone| zone.latest_local(time));
        let local = local.saturating_sub(self.offset);
        let Some(first) = self.first_month else { return local };
        let Civil { year, month, .. } = Civil::of(local.saturating_mul(1000));
        year * 12 + month - 1 - first
    }

    /// The first instant with this position or a later one.
    #[inline]
    fn instant(&self, position: i64) -> i64 {
        let local = self.first_month.map(|first| first + position).map_or(position, |month| {
            calendar::days(month.div_euclid(12), month.rem_euclid(12) + 1, 1).saturating_mul(DAY_MS)
        });
        let local = local.saturating_add(self.offset);
        self.zone().map_or(local, |zone| zone.first_instant(local))
    }

    pub(crate) fn at(&self, start: i64) -> Window {
        let end = match (&self.zone, self.first_month) {
            (None, None) => start.saturating_add(self.size),
            _ => self.instant(self.floor(self.position(start)).saturating_add(self.size)),
        };
        Window { start: Timestamp(start), end: Timestamp(end) }
    }

    /// The last start at or before a [position](Self::position).
    fn floor(&self, time: i64) -> i64 {
        let advance = self.advance.unwrap_or(self.size);
        time.div_euclid(advance).saturating_mul(advance)
    }

    /// When a window stops accepting records.
    pub(crate) fn closes(&self, window: Window) -> Timestamp {
        Timestamp(window.end.0.saturating_add(self.grace))
    }

    /// The starts of the windows that contain a time, if they do not depend on records.
    pub(crate) fn starts(&self, time: i64) -> impl Iterator<Item = i64> + use<> {
        let windows = self.clone();
        let advance = self.advance.unwrap_or(self.size);
        self.local_starts(self.position(time)).filter_map(move |position| {
            let start = windows.instant(position);
            // Of several starts that the clock passes at once, only the last one has a window.
            (windows.position(start).saturating_sub(position) < advance).then_some(start)
        })
    }

    /// The same in [positions](Self::position).
    fn local_starts(&self, time: i64) -> impl Iterator<Item = i64> + use<> {
        let advance = self.advance.unwrap_or(self.size);
        let last = self.floor(time);
        let first = self.floor(time.saturating_sub(self.size)).saturating_add(advance);
        // No window starts before 1970, except for older records.
        let first = if time >= 0 && self.is_from_1970() { first.max(0) } else { first };
        // A record can have the highest possible timestamp: no start may overflow.
        (0..=last.saturating_sub(first) / advance).map(move |n| first + n * advance)
    }
}

/// Windows that last as long as the gap between two records is short enough. See [`sessions`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionWindows {
    pub(crate) gap_ms: i64,
    grace_ms: i64,
}

/// Windows that end when more than `gap` has passed without a record.
pub fn sessions(gap: Duration) -> SessionWindows {
    SessionWindows { gap_ms: millis(gap), grace_ms: 0 }
}

impl SessionWindows {
    /// How long after its end a session still accepts late records.
    #[must_use]
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace_ms: millis(grace), ..self }
    }

    /// When a session whose last record is at `last` stops accepting records.
    pub(crate) fn closes(&self, last: i64) -> Timestamp {
        let end = last.saturating_add(self.gap_ms).saturating_add(self.grace_ms);
        Timestamp(end.saturating_add(1))
    }
}

/// Windows of a number of records. See [`records`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordWindows {
    pub(crate) count: i64,
}

/// Windows that end with every `count`th record of a key.
pub fn records(count: u32) -> RecordWindows {
    RecordWindows { count: i64::from(count.max(1)) }
}

pub(crate) fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_in_every_window_that_holds_it() {
        let starts = |windows: TimeWindows, time| windows.starts(time).collect::<Vec<_>>();
        let [ten, four, one] = [10, 4, 1].map(Duration::from_millis);
        assert_eq!(starts(tumbling(ten), 9), [0]);
        assert_eq!(starts(tumbling(ten), 10), [10]);
        assert_eq!(starts(hopping(ten, four), 13), [4, 8, 12]);
        assert_eq!(starts(hopping(ten, four), 3), [0], "none begins before 1970");
        assert_eq!(starts(hopping(ten, four), -1), [-8, -4]);
        assert_eq!(starts(tumbling(one), 5), [5]);
        assert_eq!(tumbling(Duration::ZERO), tumbling(one));
        // The highest timestamp has the end of its windows, too; the lowest has none.
        assert_eq!(starts(tumbling(ten), i64::MAX), [i64::MAX / 10 * 10]);
        assert!((2..=3).contains(&starts(hopping(ten, four), i64::MAX).len()));
        assert_eq!(starts(hopping(ten, four), i64::MIN), [0; 0]);
    }

    #[test]
    fn a_window_is_a_header() {
        let (window, mut out) = (Window::of(-5, 7), vec![1, 2, 3]);
        let headers = window.write(&mut out);
        assert_eq!(headers.iter().next().unwrap().value, Some(&b"-5/8"[..]));
        assert_eq!(Window::read(headers), Some(window));
        assert_eq!(Window::read(Headers::default()), None);
    }
}
