//! Formats a line: suppresses repeated ones, and escapes those in JSON.

use std::fmt;
use std::time::Instant;

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::escape::write_json;
use super::repeats::Repeats;

/// Formats events as `inner` does, unless they are repeated too often.
#[derive(Debug)]
pub(super) struct LineFormat<F> {
    inner: F,
    is_json: bool,
    repeats: Repeats,
}

impl<F> LineFormat<F> {
    pub(super) fn text(inner: F) -> Self {
        Self { inner, is_json: false, repeats: Repeats::default() }
    }

    pub(super) fn json(inner: F) -> Self {
        Self { is_json: true, ..Self::text(inner) }
    }
}

impl<S, N, F> FormatEvent<S, N> for LineFormat<F>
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
        let level = *event.metadata().level();
        let callsite = event.metadata().callsite();
        // The client of the store logs each retry at this level.
        let is_retry =
            level == Level::INFO && event.metadata().target().starts_with("object_store");
        let suppressed = if level > Level::WARN && !is_retry {
            Some(0)
        } else {
            self.repeats.count(callsite, Instant::now())
        };
        let Some(suppressed) = suppressed else { return Ok(()) };
        if suppressed > 0 {
            let lines = if suppressed == 1 { "line" } else { "lines" };
            let text = format!("suppressed {suppressed} {lines} like the next one");
            if self.is_json {
                writeln!(writer, r#"{{"level":"{level}","message":"{text}"}}"#)?;
            } else {
                writeln!(writer, "{text}")?;
            }
        }
        if !self.is_json {
            return self.inner.format_event(context, writer, event);
        }
        let mut line = String::new();
        self.inner.format_event(context, Writer::new(&mut line), event)?;
        write_json(line, writer)
    }
}
