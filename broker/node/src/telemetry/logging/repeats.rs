//! Rate-limits repeated log lines: a disk that stays full, or a client that keeps sending invalid requests,
//! must not flood the log.
//!
//! The limit is per call site: each may write a few warnings and errors per minute. The number of suppressed
//! lines is logged before its next line.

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

/// Formats events as `inner` does, and suppresses repeated ones.
#[derive(Debug)]
pub(super) struct Repeats<F> {
    inner: F,
    is_json: bool,
    places: Mutex<HashMap<Identifier, Place>>,
}

/// The lines of one call site since `began`.
#[derive(Debug)]
struct Place {
    began: Instant,
    lines: u64,
}

impl<F> Repeats<F> {
    pub(super) fn new(inner: F, is_json: bool) -> Self {
        Self { inner, is_json, places: Mutex::default() }
    }

    /// Counts a line of this call site. If it may be written, returns how many were suppressed before it.
    fn count(&self, place: Identifier, now: Instant) -> Option<u64> {
        let mut places = self.places.lock();
        let place = places.entry(place).or_insert(Place { began: now, lines: 0 });
        let suppressed = if now - place.began >= WINDOW {
            std::mem::replace(place, Place { began: now, lines: 0 }).lines.saturating_sub(LINES_MAX)
        } else {
            0
        };
        place.lines += 1;
        (place.lines <= LINES_MAX).then_some(suppressed)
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
        let Some(suppressed) = self.count(metadata.callsite(), Instant::now()) else {
            return Ok(());
        };
        if suppressed > 0 {
            let lines = if suppressed == 1 { "line" } else { "lines" };
            let text = format!("suppressed {suppressed} {lines} like the next one");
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
pub(super) mod tests {
    use std::io;
    use std::sync::Arc;

    use tracing_subscriber::fmt::format;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[derive(Clone, Default)]
    pub(in crate::telemetry::logging) struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Lines {
        pub(in crate::telemetry::logging) fn text(&self) -> String {
            String::from_utf8(self.0.lock().clone()).unwrap()
        }
    }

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
    fn repeated_lines_of_one_call_site_are_limited() {
        let lines = Lines::default();
        let writer = lines.clone();
        let layer = tracing_subscriber::fmt::layer()
            .with_writer(move || writer.clone())
            .event_format(Repeats::new(format(), false));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            for at in 0..100 {
                tracing::warn!(at, "again");
                tracing::info!("logged each time");
            }
            tracing::warn!("another place");
        });
        let text = lines.text();
        let count = |what: &str| text.lines().filter(|line| line.contains(what)).count();
        let counts = (count("again"), count("logged each time"), count("another place"));
        assert_eq!(counts, (10, 100, 1), "{text}");
    }

    #[test]
    fn suppressed_lines_are_counted() {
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
