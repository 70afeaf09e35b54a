//! Rate-limits repeated log lines: a disk that stays full, or a client that keeps sending invalid requests,
//! must not flood the log.
//!
//! The limit is per call site: each may write a few warnings and errors per minute. The number of suppressed
//! lines is logged before its next line.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;

const LINES_MAX: u64 = 10;
const WINDOW: Duration = Duration::from_mins(1);

/// Counts the lines of each call site.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    places: Mutex<HashMap<Identifier, Place>>,
}

/// The lines of one call site since `began`.
#[derive(Debug)]
struct Place {
    began: Instant,
    lines: u64,
}

impl Repeats {
    /// Counts a line of this call site. If it may be written, returns how many were suppressed before it.
    pub(super) fn count(&self, place: Identifier, now: Instant) -> Option<u64> {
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

#[cfg(test)]
pub(super) mod tests {
    use std::io;
    use std::sync::Arc;

    use tracing_subscriber::fmt::format;
    use tracing_subscriber::layer::SubscriberExt;

    use super::super::format::LineFormat;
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
            .event_format(LineFormat::text(format()));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            for at in 0..100 {
                tracing::warn!(at, "again");
                tracing::info!("logged each time");
                tracing::info!(target: "object_store::client::retry", "backing off");
            }
            tracing::warn!("another place");
        });
        let text = lines.text();
        let count = |what: &str| text.lines().filter(|line| line.contains(what)).count();
        let counts = (count("again"), count("logged each time"), count("another place"));
        assert_eq!(counts, (10, 100, 1), "{text}");
        assert_eq!(count("backing off"), 10, "{text}");
    }

    #[test]
    fn suppressed_lines_are_counted() {
        let repeats = Repeats::default();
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
