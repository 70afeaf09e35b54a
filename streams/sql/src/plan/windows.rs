//! `TUMBLE`, `HOP` and `SESSION`. In a materialized view, the first two only add columns.

use std::sync::Arc;
use std::time::Duration;

use vltava_schemas::Type;
use vltava_streams::{TimeWindows, Timestamp, hopping};

use super::from::{Arguments, Joined};
use super::options::{interval, length, show, text};
use super::scope::Names;
use super::tree::{Key, KeyForm, Op, Slot, Window, WindowBound, WindowKind};
use super::{Binder, Relation, TEXT_BYTES_MAX, shorten};
use crate::ast::Expr;
use crate::error::SqlError;
use crate::expr::{Program, Run};
use crate::value::{Failure, Interval, Value, time};

/// The most windows that one record may be in.
const OVERLAP_MAX: u64 = 1000;
/// The longest window and offset: 100 years.
const MONTHS_MAX: u32 = 1200;
const OFFSET_MS_MAX: i64 = 100 * 366 * DAY_MS;
const DAY_MS: i64 = 86_400_000;
/// The first Monday of 1970.
const MONDAY_MS: i64 = 4 * DAY_MS;

/// The size or the slide of windows, in calendar months or in milliseconds.
#[derive(Clone, Copy)]
struct Length {
    count: u64,
    is_months: bool,
}

impl<'a> Binder<'a> {
    pub(super) fn windows(&mut self, name: &str, args: &Arguments<'a>) -> Result<Joined, SqlError> {
        let (input, time, kind, mut text) = match name {
            "tumble" => {
                let [input, time, size] = args.positional(&["zone", "offset"])?;
                let size = self.window_length(size)?;
                let (windows, alignment) = self.aligned(size, size, args)?;
                (input, time, WindowKind::Tumble(windows), format!("tumble {size} {alignment}"))
            }
            "hop" => {
                let [input, time, slide, size] = args.positional(&["zone", "offset"])?;
                let span = slide.span;
                let slide = self.window_length(slide)?;
                let size = self.window_length(size)?;
                if slide.is_months != size.is_months {
                    let message = "only one of the slide and the size is in months";
                    return Err(SqlError::new(
                        span,
                        message,
                        "write both in months, or both in days",
                    ));
                }
                if !(slide.count..=slide.count * OVERLAP_MAX).contains(&size.count) {
                    let message = format!("the size must be 1 to {OVERLAP_MAX} times the slide");
                    return Err(SqlError::new(span, message, format!("write {}", args.usage)));
                }
                let (windows, alignment) = self.aligned(size, slide, args)?;
                let text = format!("hop {size} every {slide} {alignment}");
                (input, time, WindowKind::Hop(windows), text)
            }
            _ => {
                let [input, time, gap] = args.positional(&[])?;
                let gap = length(gap)?;
                (input, time, WindowKind::Session(gap), format!("session {}", show(gap)))
            }
        };
        if self.has_only_tables {
            return self.window_columns(input, time, &kind, &text);
        }
        text.extend(self.options.emits_updates().then_some(" with updates"));
        let mut joined = self.timed_argument(input, time)?;
        let of = format!("{} {text}", joined.rows.origin);
        let start = self.typed_column(&format!("({of}).window_start"), Type::Timestamp);
        let end = self.typed_column(&format!("({of}).window_end"), Type::Timestamp);
        if let WindowKind::Tumble(windows) | WindowKind::Hop(windows) = &kind {
            for (slot, is_end) in [(start, false), (end, true)] {
                let bound =
                    WindowBound { windows: windows.clone(), time: joined.rows.time, is_end };
                self.columns[slot].window = Some(Arc::new(bound));
            }
        }
        add_bounds(&mut joined.relations[0], [start, end]);
        Ok(Joined { window: Some(Window { kind, text, start, end }), ..joined })
    }

    /// The rows of a table, once for each of their windows. As in a stream, a row without a time fails.
    fn window_columns(
        &mut self,
        input: &'a Expr,
        expr: &Expr,
        kind: &WindowKind,
        text: &str,
    ) -> Result<Joined, SqlError> {
        let (WindowKind::Tumble(windows) | WindowKind::Hop(windows)) = kind else {
            unreachable!("SESSION needs streams")
        };
        let Joined { rows, mut relations, .. } = self.argument(input)?;
        let mut rows = self.weighted(rows);
        let mut names = Names::new(self, &relations, rows.time);
        let time = names.slot(expr, &mut rows.node.ops)?;
        names.note_event_time(expr);
        let of = format!("{} by {} {text}", rows.origin, self.texts(&[time]));
        rows.origin = shorten(&of, TEXT_BYTES_MAX);
        let bounds = ["window_start", "window_end"]
            .map(|name| self.typed_column(&format!("({of}).{name}"), Type::Timestamp));
        let programs = if let WindowKind::Hop(_) = kind {
            let element = self.hidden_column("window");
            let array = Program::call(all_windows(windows.clone()), time);
            rows.node.ops.push(Op::Unnest { element, array, keeps_empty: true, number: None });
            rows.table =
                Some(Key { slots: [rows.key(), &bounds[..1]].concat(), form: KeyForm::Typed });
            rows.rank = None;
            [0, 1].map(|at| Program::call(listed_bound(at), element))
        } else {
            [0, 1].map(|at| Program::call(only_bound(windows.clone(), at), time))
        };
        rows.node.ops.extend(bounds.into_iter().zip(programs).map(|it| Op::Let(it.0, it.1)));
        let relation = &mut relations[0];
        if time != rows.time {
            let run: Run = Arc::new(|values, _| Ok(Value::from_millis(time_of(values[0])?.0)));
            rows.time = self.typed_column(&format!("({of})._time"), Type::Timestamp);
            rows.node.ops.push(Op::Let(rows.time, Program::call(run, time)));
            relation.items.retain(|(name, _)| name.as_deref() != Some("_time"));
            relation.time = rows.time;
        }
        add_bounds(relation, bounds);
        Ok(Joined { rows, relations, window: None })
    }

    fn window_length(&self, expr: &Expr) -> Result<Length, SqlError> {
        let Interval { months, days, micros } = interval(expr)?;
        if months <= 0 {
            return Ok(Length { count: length(expr)?.as_millis() as u64, is_months: false });
        }
        if (days, micros) != (0, 0) || months.unsigned_abs() > MONTHS_MAX {
            let message = "a window of the calendar has only whole months, up to 100 years";
            return Err(SqlError::new(expr.span, message, "write INTERVAL '3 months'"));
        }
        self.check_dialect("a window of months", expr.span)?;
        Ok(Length { count: months.unsigned_abs().into(), is_months: true })
    }

    /// The windows with their zone and their offset, and a text that describes these two.
    fn aligned(
        &self,
        size: Length,
        slide: Length,
        args: &Arguments<'a>,
    ) -> Result<(TimeWindows, String), SqlError> {
        let offset = args.named("offset").map(|expr| self.window_offset(expr, size.is_months));
        let (months, mut millis) = offset.transpose()?.unwrap_or_default();
        let mut windows = if size.is_months {
            TimeWindows::of_months(size.count as u32, slide.count as u32, months)
        } else {
            let is_weekly =
                self.rules.starts_weeks_on_monday && slide.count as i64 % (7 * DAY_MS) == 0;
            millis =
                (millis + if is_weekly { MONDAY_MS } else { 0 }).rem_euclid(slide.count as i64);
            hopping(Duration::from_millis(size.count), Duration::from_millis(slide.count))
        };
        let mut alignment = "in UTC".to_owned();
        if let Some(written) = args.named("zone") {
            let zone = text(written)?;
            (windows, alignment) = (windows.in_zone(&zone), format!("in {zone}"));
            if let Some(error) = windows.zone_error() {
                return Err(SqlError::new(
                    written.span,
                    error,
                    "without a zone, windows follow UTC",
                ));
            }
        }
        for (count, is_months) in [(i64::from(months), true), (millis, false)] {
            let sign = if count < 0 { "minus" } else { "plus" };
            let length = Length { count: count.unsigned_abs(), is_months };
            alignment.extend((count != 0).then(|| format!(" {sign} {length}")));
        }
        Ok((windows.shifted(millis), alignment))
    }

    /// The months and the milliseconds of an offset.
    fn window_offset(&self, expr: &Expr, allows_months: bool) -> Result<(i32, i64), SqlError> {
        self.check_dialect("the offset of a window", expr.span)?;
        let Interval { months, days, micros } = interval(expr)?;
        let millis = i64::from(days) * DAY_MS + micros / 1000;
        let message = if months != 0 && !allows_months {
            "only windows of months can have an offset in months"
        } else if micros % 1000 != 0
            || months.unsigned_abs() > MONTHS_MAX
            || millis.abs() > OFFSET_MS_MAX
        {
            "an offset has whole milliseconds, up to 100 years"
        } else {
            return Ok((months, millis));
        };
        Err(SqlError::new(expr.span, message, "write offset => INTERVAL '6 hours'"))
    }
}

fn add_bounds(relation: &mut Relation, [start, end]: [Slot; 2]) {
    let items = &mut relation.items;
    items.retain(|(name, _)| !matches!(name.as_deref(), Some("window_start" | "window_end")));
    items.push((Some("window_start".to_owned()), start));
    items.push((Some("window_end".to_owned()), end));
}

fn no_time() -> Failure {
    Failure::new("its time is NULL")
}

/// The time of a row. A date or a timestamp without a zone is in UTC.
fn time_of(value: Value<'_>) -> Result<Timestamp, Failure> {
    Ok(Timestamp(match value {
        Value::Null => return Err(no_time()),
        Value::Date(days) => i64::from(days) * DAY_MS,
        Value::Local(micros) => micros.div_euclid(1000),
        _ => value.to_millis()?,
    }))
}

/// Computes the start (0) or the end (1) of the tumbling window of a time.
fn only_bound(windows: TimeWindows, at: usize) -> Run {
    Arc::new(move |values, _| {
        let window = windows.windows_at(time_of(values[0])?).next();
        let bound = window.and_then(|it| [it.start, it.end][at].0.checked_mul(1000));
        time::checked(bound).map(Value::Instant)
    })
}

/// Lists the bounds of the windows of a time. For NULL, only [`listed_bound`] fails, so that `WHERE` can
/// remove the row.
fn all_windows(windows: TimeWindows) -> Run {
    Arc::new(move |values, arena| {
        if values[0].is_null() {
            return Ok(Value::Null);
        }
        let mut list = arena.writer();
        list.push('[');
        for (at, window) in windows.windows_at(time_of(values[0])?).enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(list, "{comma}[{},{}]", window.start.0, window.end.0);
        }
        list.push(']');
        list.finish().map(Value::Json)
    })
}

/// Reads the start (0) or the end (1) from an element of [`all_windows`].
fn listed_bound(at: usize) -> Run {
    Arc::new(move |values, arena| {
        let bound = values[0].elements(arena)?.nth(at).ok_or_else(no_time)??;
        bound.to_millis().map(Value::from_millis)
    })
}

impl std::fmt::Display for Length {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.is_months {
            return write!(f, "{}mon", self.count);
        }
        f.write_str(&show(Duration::from_millis(self.count)))
    }
}
