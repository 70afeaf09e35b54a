//! Says a thing once and then sums it up: a disk that stays full, or a client that keeps on sending
//! nonsense, must not fill the log.
//!
//! What counts is the place in the program that a line comes from. Each may write some warnings and
//! errors a minute. How many more there were is told before its next line.

use std::collections::HashMap;
use std::fmt;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

const LINES_MAX: u64 = 10;
const WINDOW: Duration = Duration::from_mins(1);

/// Formats events as `inner` does, and leaves out those that repeat.
#[derive(Debug)]
pub(super) struct Repeats<F> {
    inner: F,
    is_json: bool,
    places: Mutex<HashMap<Identifier, Place>>,
}

/// The lines of one place since `began`.
#[derive(Debug)]
struct Place {
    began: Instant,
    lines: u64,
}

impl<F> Repeats<F> {
    pub(super) fn new(inner: F, is_json: bool) -> Self {
        Self { inner, is_json, places: Mutex::default() }
    }

    /// Whether a line of this place is written now, and how many were left out before it.
    fn count(&self, place: Identifier, now: Instant) -> Option<u64> {
        let mut places = self.places.lock();
        let place = places.entry(place).or_insert(Place { began: now, lines: 0 });
        let left_out = if now - place.began >= WINDOW {
            std::mem::replace(place, Place { began: now, lines: 0 }).lines.saturating_sub(LINES_MAX)
        } else {
            0
        };
        place.lines += 1;
        (place.lines <= LINES_MAX).then_some(left_out)
    }
}

impl<S, N, F> FormatEvent<S, N> for Repeats<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN {
            return self.inner.format_event(context, writer, event);
        }
        let Some(left_out) = self.count(metadata.callsite(), Instant::now()) else { return Ok(()) };
        if left_out > 0 {
            let text = format!("{left_out} more lines like the next one were left out");
            if self.is_json {
                writeln!(writer, r#"{{"level":"{}","message":"{text}"}}"#, metadata.level())?;
            } else {
                writeln!(writer, "{text}")?;
            }
        }
        self.inner.format_event(context, writer, event)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use tracing_subscriber::fmt::format;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn one_place_does_not_fill_the_log() {
        let lines = Lines::default();
        let writer = lines.clone();
        let layer = tracing_subscriber::fmt::layer()
            .with_writer(move || writer.clone())
            .event_format(Repeats::new(format(), false));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            for at in 0..100 {
                tracing::warn!(at, "again");
                tracing::info!("told each time");
            }
            tracing::warn!("another place");
        });
        let text = String::from_utf8(lines.0.lock().clone()).unwrap();
        let count = |what: &str| text.lines().filter(|line| line.contains(what)).count();
        let counts = (count("again"), count("told each time"), count("another place"));
        assert_eq!(counts, (10, 100, 1), "{text}");
    }

    #[test]
    fn what_was_left_out_is_summed_up() {
        let repeats = Repeats::new((), false);
        let place =
            tracing::callsite!(name: "place", kind: tracing::metadata::Kind::EVENT, fields:);
        let place = || tracing::callsite::Callsite::metadata(place).callsite();
        let begin = Instant::now();
        for _ in 0..LINES_MAX {
            assert_eq!(repeats.count(place(), begin), Some(0));
        }
        for _ in 0..5 {
            assert_eq!(repeats.count(place(), begin), None);
        }
        assert_eq!(repeats.count(place(), begin + WINDOW), Some(5));
        assert_eq!(repeats.count(place(), begin + WINDOW), Some(0));
    }
}
