//! The options of a pipeline, and the constants in them and in the arguments of functions in `FROM`.

use std::collections::BTreeSet;
use std::time::Duration;

use vltava_protocol::ids::TopicName;
use vltava_schemas::SchemaType;
use vltava_streams::{Limits, OnError, Start, Timestamp};

use crate::ast::{Expr, ExprKind, Name, TypeName};
use crate::error::{Span, SqlError, closest};
use crate::expr::constant;
use crate::value::{Interval, Value};

const NAMES: [&str; 17] = [
    "ahead",
    "cpu_limit",
    "emit",
    "errors",
    "format",
    "grace",
    "idle",
    "keep",
    "late",
    "matches_limit",
    "message",
    "on_error",
    "partitions",
    "repartition",
    "start",
    "state_limit",
    "within",
];

/// Longer than any two times are apart, and short enough to be added to them many times.
pub(crate) const FOREVER: Duration = Duration::from_hours(24 * 366 * 20_000);
/// The longest window, grace period or other interval.
const DURATION_MAX: Duration = Duration::from_hours(24 * 366 * 100);
/// The greatest value of the option `partitions`.
const PARTITIONS_MAX: i32 = 1000;
/// Topics reject timestamps that are further in the future, by default.
const AHEAD: Duration = Duration::from_hours(1);

/// See `docs/reference/sql/create-pipeline.md`.
#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) errors: String,
    pub(crate) late: Option<String>,
    pub(crate) grace: Duration,
    pub(crate) idle: Option<Duration>,
    pub(crate) ahead: Duration,
    pub(crate) start: Start,
    pub(crate) keep: Option<Duration>,
    pub(crate) within: Option<Duration>,
    /// The option `emit`, and where it is written.
    pub(super) emit: Option<(Emit, Span)>,
    /// The option `on_error` of a materialized view, and where it is written.
    pub(crate) on_error: Option<(OnError, Span)>,
    /// Never rely on how producers have partitioned a topic.
    pub(crate) repartition: bool,
    /// The topics for which the planner has decided the same.
    pub(crate) moved: BTreeSet<TopicName>,
    /// The option `partitions`, and where it is written.
    pub(crate) partitions: Option<(i32, Span)>,
    pub(crate) matches_limit: Option<usize>,
    pub(crate) limits: Limits,
    /// `None` for the schema that the target has, or else JSON.
    pub(crate) format: Option<Format>,
    /// The message of the target's Protobuf schema.
    pub(crate) message: Option<Name>,
}

/// Which of its interim results a pipeline writes.
#[derive(Clone, Copy)]
pub(super) enum Emit {
    /// The final result of each window, and every change of a group or a ranking.
    Final,
    /// Also every change of a window.
    Updates,
    /// Like `Final`, but only the last change of a row in each step.
    Latest,
}

/// The format of the values that a pipeline writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Without a schema.
    Json,
    /// With a schema that the statement defines.
    Schema(SchemaType),
}

impl Options {
    /// The options of a query. If it ends, no record is late: its windows close after the last one.
    pub(crate) fn of_query(errors: &str, emit_changes: bool) -> Self {
        let grace = if emit_changes { Duration::ZERO } else { FOREVER };
        // A query has no option to say that the producers have put equal keys into several partitions.
        Self { grace, ahead: FOREVER, repartition: true, ..Self::new(errors.to_owned()) }
    }

    pub(crate) fn of_pipeline(name: &str, list: &[(Name, Expr)]) -> Result<Self, SqlError> {
        let mut options = Self::new(format!("{name}.errors"));
        for (at, (name, value)) in list.iter().enumerate() {
            if list[..at].iter().any(|(other, _)| other.text.eq_ignore_ascii_case(&name.text)) {
                let message = format!("the option {} is set twice", name.text);
                return Err(SqlError::new(name.span, message, "remove one of them"));
            }
            options.set(name, value)?;
        }
        Ok(options)
    }

    /// Whether windows give a table with their results so far.
    pub(crate) fn emits_updates(&self) -> bool {
        matches!(self.emit, Some((Emit::Updates, _)))
    }

    /// Whether a result that changes several times in one step is written only once.
    pub(crate) fn emits_latest(&self) -> bool {
        matches!(self.emit, Some((Emit::Latest, _)))
    }

    fn new(errors: String) -> Self {
        Self {
            errors,
            late: None,
            grace: Duration::ZERO,
            idle: None,
            ahead: AHEAD,
            start: Start::Beginning,
            keep: None,
            within: None,
            emit: None,
            on_error: None,
            repartition: false,
            moved: BTreeSet::new(),
            partitions: None,
            matches_limit: None,
            limits: Limits::default(),
            format: None,
            message: None,
        }
    }

    fn set(&mut self, name: &Name, value: &Expr) -> Result<(), SqlError> {
        match name.text.to_ascii_lowercase().as_str() {
            "emit" => self.emit = Some((emit(value)?, name.span)),
            "on_error" => self.on_error = Some((on_error(value)?, name.span)),
            "errors" => self.errors = topic(value)?,
            "format" => self.format = Some(format(value)?),
            "message" => self.message = Some(Name { text: text(value)?, span: value.span }),
            "late" => self.late = Some(topic(value)?),
            "grace" => self.grace = duration(value)?,
            "idle" => self.idle = Some(length(value)?),
            "ahead" => self.ahead = duration(value)?,
            "keep" => self.keep = Some(length(value)?),
            "within" => self.within = Some(length(value)?),
            "start" => self.start = start(value)?,
            "repartition" => self.repartition = boolean(value)?,
            "partitions" => self.partitions = Some((partitions(value)?, name.span)),
            "matches_limit" => self.matches_limit = Some(count(value)?),
            "state_limit" => self.limits.task_state_bytes = Some(size(value)?),
            "cpu_limit" => self.limits.cpu_share = Some(share(value)?),
            other => {
                let help = match closest(other, NAMES) {
                    Some(near) => format!("write {near}"),
                    None => format!("the options are {}", NAMES.join(", ")),
                };
                return Err(SqlError::new(name.span, format!("there is no option {other}"), help));
            }
        }
        Ok(())
    }
}

fn on_error(expr: &Expr) -> Result<OnError, SqlError> {
    match text(expr)?.to_ascii_lowercase().as_str() {
        "fail" => Ok(OnError::Fail),
        "skip" => Ok(OnError::Skip),
        _ => Err(SqlError::new(expr.span, "on_error has no such value", "write 'fail' or 'skip'")),
    }
}

/// A constant text.
pub(crate) fn text(expr: &Expr) -> Result<String, SqlError> {
    match constant(expr)?.get() {
        Value::Text(text) => Ok(text.to_owned()),
        _ => Err(SqlError::new(expr.span, "a text is expected here", "write it in single quotes")),
    }
}

/// The name of a topic that is written, with or without quotes.
pub(crate) fn topic(expr: &Expr) -> Result<String, SqlError> {
    let name = match &expr.kind {
        ExprKind::Path(path) => dotted(path),
        _ => text(expr)?,
    };
    check_written(&name, expr.span)?;
    Ok(name)
}

pub(crate) fn dotted(path: &[Name]) -> String {
    path.iter().map(|name| name.text.as_str()).collect::<Vec<_>>().join(".")
}

/// Checks that a statement may write to topics that have this name, or whose names start with it.
pub(crate) fn check_written(name: &str, span: Span) -> Result<(), SqlError> {
    if let Err(error) = TopicName::validate(name) {
        return Err(SqlError::new(span, error, "use letters, digits, '.', '_' and '-'"));
    }
    if name.starts_with("__") || name == "_" {
        let message = "names that start with __ are those of internal topics";
        return Err(SqlError::new(span, message, "choose another name"));
    }
    Ok(())
}

pub(crate) fn boolean(expr: &Expr) -> Result<bool, SqlError> {
    match constant(expr)?.get() {
        Value::Bool(value) => Ok(value),
        _ => Err(SqlError::new(expr.span, "a boolean is expected here", "write true or false")),
    }
}

/// A positive whole number.
pub(crate) fn count(expr: &Expr) -> Result<usize, SqlError> {
    let count = match constant(expr)?.get() {
        Value::Number(number) => number.to_i64().and_then(|it| usize::try_from(it).ok()),
        _ => None,
    };
    count.filter(|count| *count > 0).ok_or_else(|| {
        SqlError::new(expr.span, "a whole number is expected here", "write 1 or more")
    })
}

/// An interval, or a text that is one.
pub(super) fn interval(expr: &Expr) -> Result<Interval, SqlError> {
    let is_text = matches!(expr.kind, ExprKind::Text(_));
    let to = TypeName { name: Name { text: "interval".to_owned(), span: expr.span }, args: vec![] };
    let cast = ExprKind::Cast { value: Box::new(expr.clone()), to, is_try: false };
    let cast = Expr { kind: cast, span: expr.span };
    let value = constant(if is_text { &cast } else { expr })?;
    let Value::Interval(interval) = value.get() else {
        let help = "write it as INTERVAL '1 minute'";
        return Err(SqlError::new(expr.span, "an interval is expected here", help));
    };
    Ok(interval)
}

/// An interval of a fixed length. It can be zero.
pub(crate) fn duration(expr: &Expr) -> Result<Duration, SqlError> {
    let is_valid =
        |it: &Duration| *it <= DURATION_MAX && it.subsec_nanos().is_multiple_of(1_000_000);
    interval(expr)?.to_duration().filter(is_valid).ok_or_else(|| {
        let message = "this interval must have a fixed length, from 0 to 100 years";
        SqlError::new(
            expr.span,
            message,
            "write it in days, hours, minutes, seconds or milliseconds",
        )
    })
}

/// An interval that is not zero.
pub(crate) fn length(expr: &Expr) -> Result<Duration, SqlError> {
    Some(duration(expr)?).filter(|length| !length.is_zero()).ok_or_else(|| {
        SqlError::new(expr.span, "this interval cannot be zero", "write 1 millisecond or more")
    })
}

/// A duration in its largest whole unit, such as `90s`.
pub(crate) fn show(duration: Duration) -> String {
    let millis = duration.as_millis();
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s")];
    let whole = units.into_iter().find(|(unit, _)| millis >= *unit && millis.is_multiple_of(*unit));
    let (unit, name) = whole.unwrap_or((1, "ms"));
    format!("{}{name}", millis / unit)
}

fn format(expr: &Expr) -> Result<Format, SqlError> {
    match text(expr)?.to_ascii_lowercase().as_str() {
        "json" => Ok(Format::Json),
        "avro" => Ok(Format::Schema(SchemaType::Avro)),
        "protobuf" => Ok(Format::Schema(SchemaType::Protobuf)),
        "json_schema" => Ok(Format::Schema(SchemaType::Json)),
        _ => {
            let help = "write 'avro', 'protobuf', 'json_schema' or 'json'";
            Err(SqlError::new(expr.span, "this is not a valid format", help))
        }
    }
}

fn emit(expr: &Expr) -> Result<Emit, SqlError> {
    match text(expr)?.to_ascii_lowercase().as_str() {
        "final" => Ok(Emit::Final),
        "updates" => Ok(Emit::Updates),
        "latest" => Ok(Emit::Latest),
        _ => Err(SqlError::new(
            expr.span,
            "this is not a valid value of emit",
            "write 'final', 'updates' or 'latest'",
        )),
    }
}

fn start(expr: &Expr) -> Result<Start, SqlError> {
    match constant(expr)?.get() {
        Value::Text("earliest") => Ok(Start::Beginning),
        Value::Text("latest") => Ok(Start::End),
        other => other.to_millis().map(|at| Start::Time(Timestamp(at.max(0)))).map_err(|_| {
            let help = "write 'earliest', 'latest', or a time such as '2024-01-31T00:00:00Z'";
            SqlError::new(expr.span, "this is not a valid start position", help)
        }),
    }
}

fn partitions(expr: &Expr) -> Result<i32, SqlError> {
    i32::try_from(count(expr)?).ok().filter(|it| *it <= PARTITIONS_MAX).ok_or_else(|| {
        let help = format!("write 1 to {PARTITIONS_MAX}");
        SqlError::new(expr.span, "a statement cannot have that many partitions", help)
    })
}

fn size(expr: &Expr) -> Result<usize, SqlError> {
    let ExprKind::Text(text) = &expr.kind else { return count(expr) };
    let bytes = [("KiB", 10), ("MiB", 20), ("GiB", 30)].into_iter().find_map(|(unit, shift)| {
        text.strip_suffix(unit)?.trim().parse::<usize>().ok()?.checked_mul(1 << shift)
    });
    bytes.filter(|bytes| *bytes > 0).ok_or_else(|| {
        SqlError::new(
            expr.span,
            "this is not a valid size",
            "write it as '512 MiB', with KiB, MiB or GiB",
        )
    })
}

fn share(expr: &Expr) -> Result<f64, SqlError> {
    match constant(expr)?.get() {
        Value::Number(cores) if cores.to_f64() >= 0.01 => Ok(cores.to_f64()),
        _ => {
            let help = "write 0.01 or more: 0.5 is half a core";
            Err(SqlError::new(expr.span, "a number of cores is expected here", help))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ast::Statement;

    fn options(list: &str) -> Options {
        let text = format!("CREATE PIPELINE p WITH ({list}) AS INSERT INTO o SELECT * FROM a");
        let Statement::CreatePipeline(create) = &crate::parse(&text).unwrap()[0] else {
            panic!("{text}")
        };
        Options::of_pipeline("p", &create.options).unwrap()
    }

    #[test]
    fn start_and_limits_become_those_of_a_topology() {
        assert_eq!(options("start = 'earliest'").start, Start::Beginning);
        assert_eq!(options("start = 'latest'").start, Start::End);
        assert_eq!(
            options("start = '1970-01-01T01:00:01+01:00'").start,
            Start::Time(Timestamp(1000))
        );
        let limits = Limits { task_state_bytes: Some(2 << 30), cpu_share: Some(0.5) };
        assert_eq!(options("state_limit = '2 GiB', cpu_limit = 0.5").limits, limits);
    }
}
