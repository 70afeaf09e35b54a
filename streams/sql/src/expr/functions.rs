//! The table of functions. It serves calls, completion and suggestions.
//!
//! A row declares what its arguments must be. They are checked and converted before the function runs:
//! constants once, when the statement is compiled.

mod format;
pub(super) mod json;
pub(super) mod number;
pub(super) mod text;
mod time;

use std::cmp::Ordering;

use super::{Outcome, Run, patterns};
use crate::ast::{Call, Name};
use crate::error::{SqlError, SqlState, closest};
use crate::value::{Arena, Decimal, Failure, Unit, Value};

const TABLE: [&[Function]; 7] = [
    GENERAL,
    number::FUNCTIONS,
    text::FUNCTIONS,
    patterns::FUNCTIONS,
    time::FUNCTIONS,
    format::FUNCTIONS,
    json::FUNCTIONS,
];

const GENERAL: &[Function] = &[
    Function::special("coalesce", &[Param::Any, Param::Any]).variadic(),
    Function::special("reject", &[Param::Text]),
    Function::special("now current_date", &[]),
    Function::new("nullif", &[Param::Any, Param::Any], |args| {
        let (value, other) = args.pair();
        Ok(if value.equals(other, args.arena)? == Some(true) { Value::Null } else { value })
    })
    .taking_nulls(),
    Function::new("greatest", &[Param::Any; 2], |args| extreme(args, Ordering::Greater))
        .variadic()
        .taking_nulls(),
    Function::new("least", &[Param::Any; 2], |args| extreme(args, Ordering::Less))
        .variadic()
        .taking_nulls(),
];

/// What other dialects call a function.
const SYNONYMS: &[(&str, &str)] = &[
    ("ifnull nvl isnull", "coalesce(a, b)"),
    ("if iff", "CASE WHEN a THEN b ELSE c END"),
    ("len", "length(text)"),
    ("ucase", "upper(text)"),
    ("lcase", "lower(text)"),
    ("instr locate", "strpos(text, part)"),
    ("split", "string_to_array(text, separator)"),
    ("array_concat", "array_cat(a, b)"),
    ("array_contains", "value = ANY(list)"),
    ("array_join", "array_to_string(list, separator)"),
    ("collect_list", "array_agg(value)"),
    ("collect_set", "array_agg(DISTINCT value)"),
    ("count_distinct", "count(DISTINCT value)"),
    ("earliest_by_offset", "first_value(value ORDER BY _time, _offset)"),
    ("latest_by_offset", "last_value(value ORDER BY _time, _offset)"),
    ("explode", "FROM orders o, UNNEST(o.items) AS item"),
    ("regexp_extract", "regexp_substr(text, 'pattern')"),
    ("date_format strftime format_timestamp", "to_char(time, 'YYYY-MM-DD')"),
    ("from_unixtime", "to_timestamp(seconds)"),
    ("unix_timestamp", "extract(epoch FROM time)"),
    ("year month day hour minute", "extract(hour FROM time)"),
    ("timestampdiff datediff", "extract(epoch FROM stop - start), which counts seconds"),
    ("timestampadd dateadd", "time + INTERVAL '1 hour'"),
    ("convert_tz", "time AT TIME ZONE 'Europe/Prague'"),
    ("to_timestamp_ltz", "to_timestamp(seconds)"),
    (
        "current_watermark proctime",
        "_time, the time of the record; late ones go to the topic for errors",
    ),
    ("listagg", "string_agg(text, separator)"),
    ("split_index", "split_part(text, separator, 1), which counts from 1"),
    ("json_extract json_value extractjsonfield", "a.b, or text::jsonb ->> 'b'"),
];

/// The name and the signature of each scalar function.
pub(super) fn signatures() -> impl Iterator<Item = (&'static str, String)> {
    rows().map(|(name, row)| (name, row.signature(name)))
}

fn rows() -> impl Iterator<Item = (&'static str, &'static Function)> {
    TABLE.into_iter().flatten().flat_map(|row| row.names.split(' ').map(move |name| (name, row)))
}

/// What the argument of a call at this index must be. `None` if there is no such scalar function.
pub(crate) fn param_of(call: &Call, index: usize) -> Option<Param> {
    let found = rows().find(|(name, row)| *name == call.name.text && row.takes(call.args.len()));
    found.map(|(_, row)| row.param(index))
}

/// The function of this name that takes `count` arguments. An error may also suggest one of `other_names`.
pub(super) fn find(
    name: &Name,
    count: usize,
    other_names: impl Iterator<Item = &'static str>,
) -> Result<&'static Function, SqlError> {
    let Name { text: name, span } = name;
    let named: Vec<_> = rows().filter(|(it, _)| it == name).map(|(_, row)| row).collect();
    if let Some(function) = named.iter().find(|row| row.takes(count)) {
        return Ok(function);
    }
    if !named.is_empty() {
        let signatures: Vec<_> = named.iter().map(|row| row.signature(name)).collect();
        let plural = if count == 1 { "" } else { "s" };
        let message = format!("{name} does not take {count} argument{plural}");
        return Err(SqlError::new(*span, message, format!("write {}", signatures.join(" or ")))
            .with_state(SqlState::UndefinedFunction));
    }
    if name == "gen_random_uuid" {
        let help = "use it as a whole value in INSERT or UPDATE, or as the DEFAULT of a column";
        return Err(SqlError::new(*span, "gen_random_uuid cannot be used here", help)
            .with_state(SqlState::FeatureNotSupported));
    }
    let synonym = SYNONYMS.iter().find(|(names, _)| names.split(' ').any(|it| it == name));
    let help = match (synonym, closest(name, rows().map(|(it, _)| it).chain(other_names))) {
        (Some((_, ours)), _) => format!("write {ours}"),
        (None, Some(near)) => format!("did you mean {near}?"),
        (None, None) => "docs/reference/sql-functions.md lists all functions".into(),
    };
    Err(SqlError::new(*span, format_args!("there is no function {name}"), help)
        .with_state(SqlState::UndefinedFunction))
}

#[derive(Clone, Copy)]
pub(super) struct Function {
    /// Separated by spaces.
    names: &'static str,
    params: &'static [Param],
    /// How many of the last parameters may be left out.
    optional: usize,
    is_variadic: bool,
    /// Whether the result is NULL if an argument is.
    pub(super) is_strict: bool,
    /// Whether a call with constant arguments is evaluated when it is compiled. By default, a prepared
    /// function is not: matching a pattern may take long, and a statement may have many.
    pub(super) is_folded: bool,
    pub(super) body: Body,
}

pub(super) type Plain = for<'s, 'a> fn(Args<'s, 'a>) -> Outcome<'a>;

/// The index of the wrong argument, the message and the help.
pub(super) type ArgumentRejection = (usize, String, &'static str);

#[derive(Clone, Copy)]
pub(super) enum Body {
    Plain(Plain),
    /// Makes the function from those of its arguments that are constant.
    Prepared(fn(&[Option<Value<'_>>]) -> Result<Prepared, ArgumentRejection>),
    /// The compiler or the scope knows it by name.
    Special,
}

/// A function, and the bytes of its compiled regular expression.
pub(super) type Prepared = (Run, usize);

impl Function {
    pub(super) const fn new(names: &'static str, params: &'static [Param], run: Plain) -> Self {
        Self::with_body(names, params, Body::Plain(run))
    }

    const fn special(names: &'static str, params: &'static [Param]) -> Self {
        Self::with_body(names, params, Body::Special)
    }

    pub(super) const fn with_body(
        names: &'static str,
        params: &'static [Param],
        body: Body,
    ) -> Self {
        let is_folded = matches!(body, Body::Plain(_));
        Self { names, params, optional: 0, is_variadic: false, is_strict: true, is_folded, body }
    }

    const fn folded(self) -> Self {
        Self { is_folded: true, ..self }
    }

    pub(super) const fn optional(self, optional: usize) -> Self {
        Self { optional, ..self }
    }

    /// The last parameter may occur any number of times, also never.
    pub(super) const fn variadic(self) -> Self {
        Self { optional: 1, is_variadic: true, ..self }
    }

    pub(super) const fn taking_nulls(self) -> Self {
        Self { is_strict: false, ..self }
    }

    fn takes(&self, count: usize) -> bool {
        count + self.optional >= self.params.len()
            && (self.is_variadic || count <= self.params.len())
    }

    pub(super) fn param(&self, index: usize) -> Param {
        self.params[index.min(self.params.len() - 1)]
    }

    fn signature(&self, name: &str) -> String {
        let mut text = format!("{name}(");
        for (index, param) in self.params.iter().enumerate() {
            let is_optional = index + self.optional >= self.params.len();
            text.extend([if is_optional { "[" } else { "" }, if index > 0 { ", " } else { "" }]);
            text.push_str(param.name());
        }
        text + if self.is_variadic { ", …" } else { "" } + &"]".repeat(self.optional) + ")"
    }
}

/// What an argument must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Param {
    Any,
    /// Anything but an array or an object.
    Scalar,
    Bool,
    Number,
    /// A number or an interval.
    Amount,
    /// A whole number of 32 bits.
    Integer,
    Text,
    /// An instant, a local time or a date.
    Time,
    Interval,
    /// The name of a time zone.
    Zone,
    /// The name of a unit of time.
    Unit,
    /// The name of a part of a time.
    Part,
    /// Any value. A literal is parsed as JSON.
    Json,
    Array,
    Object,
    /// An array of names and indexes, or a text such as `{a,0}`.
    Path,
}

impl Param {
    fn name(self) -> &'static str {
        match self {
            Self::Any | Self::Scalar => "value",
            Self::Bool => "boolean",
            Self::Number | Self::Amount => "number",
            Self::Integer => "integer",
            Self::Text => "text",
            Self::Time => "time",
            Self::Interval => "interval",
            Self::Zone => "zone",
            Self::Unit => "unit",
            Self::Part => "part",
            Self::Json => "json",
            Self::Array => "array",
            Self::Object => "object",
            Self::Path => "path",
        }
    }

    pub(super) fn takes_json(self) -> bool {
        matches!(self, Self::Json | Self::Array | Self::Object)
    }

    /// Checks an argument, and converts a text that stands for something else. NULL fits everywhere.
    #[inline]
    pub(super) fn check<'a>(
        self,
        value: &mut Value<'a>,
        label: &str,
        arena: &'a Arena,
    ) -> Result<(), Failure> {
        if !self.takes_as_it_is(value) {
            *value = self.convert(*value, label, arena)?;
        }
        Ok(())
    }

    /// Whether the type of a value shows that [`Self::check`] accepts it without a change.
    #[inline]
    pub(super) fn takes_as_it_is(self, value: &Value<'_>) -> bool {
        matches!(
            (self, value),
            (Self::Any | Self::Json, _)
                | (_, Value::Null)
                | (Self::Bool, Value::Bool(_))
                | (Self::Number | Self::Amount | Self::Scalar, Value::Number(_))
                | (Self::Amount, Value::Interval(_))
                | (Self::Text | Self::Scalar, Value::Text(_))
        )
    }

    /// The part of [`Self::check`] that is too long to inline.
    fn convert<'a>(self, value: Value<'a>, label: &str, arena: &'a Arena) -> Outcome<'a> {
        let only_if = |fits: bool| fits.then_some(value);
        let converted = match (self, value) {
            (Self::Integer, Value::Number(number)) => {
                only_if(number.to_i64().is_some_and(|it| i32::try_from(it).is_ok()))
            }
            (Self::Scalar, _) => only_if(!matches!(value, Value::Json(_))),
            (Self::Time, _) => value.to_time(),
            (Self::Interval, _) => value.to_interval().map(Value::Interval),
            (Self::Zone, Value::Text(name)) => arena.zone(name).map(|_| Some(value))?,
            (Self::Unit, Value::Text(name)) => only_if(Unit::named(name).is_some()),
            (Self::Part, Value::Text(name)) => only_if(time::Part::named(name).is_some()),
            (Self::Path, Value::Text(text)) => json::parse_path(text, arena)?,
            (Self::Array | Self::Path, _) => only_if(value.is_array()),
            (Self::Object, _) => only_if(value.is_object()),
            _ => None,
        };
        converted.ok_or_else(|| self.reject(value, label))
    }

    /// Why the value of the expression `label` does not fit.
    #[cold]
    pub(super) fn reject(self, value: Value<'_>, label: &str) -> Failure {
        let is_text = matches!(value, Value::Text(_));
        let cast = match self {
            Self::Number | Self::Amount | Self::Integer if is_text => Some("decimal"),
            Self::Bool if is_text => Some("boolean"),
            Self::Array | Self::Object if is_text => Some("jsonb"),
            Self::Text => Some("text"),
            _ => None,
        };
        let wanted = match self {
            Self::Integer => "a whole number of 32 bits",
            Self::Time => "a time such as 2026-01-31T10:00:00Z",
            Self::Interval => "an interval such as '5 minutes'",
            Self::Zone => "a time zone such as 'Europe/Prague'",
            Self::Unit => "a unit such as 'hour', 'day' or 'month'",
            Self::Part => "a part of a time such as year, hour, dow or epoch",
            Self::Path => "a path such as '{items,0}'",
            Self::Array => "an array",
            Self::Object => "an object",
            Self::Bool => "a boolean",
            Self::Scalar => "a value with an order",
            _ => "a number",
        };
        let found = value.described();
        Failure::new(match cast {
            Some(cast) if label.contains(' ') && !label.ends_with(')') => {
                format!("{label} is {found} here: write ({label})::{cast}")
            }
            Some(cast) => format!("{label} is {found} here: write {label}::{cast}"),
            None => format!("{label} is {found} here, and not {wanted}"),
        })
    }
}

/// The arguments of a call, converted as its parameters say. One that is left out or NULL reads as `None`,
/// or as empty or zero.
#[derive(Clone, Copy)]
pub(super) struct Args<'s, 'a> {
    pub(super) values: &'s [Value<'a>],
    pub(super) arena: &'a Arena,
}

impl<'a> Args<'_, 'a> {
    #[inline]
    pub(super) fn pair(self) -> (Value<'a>, Value<'a>) {
        (self.values[0], self.values[1])
    }

    pub(super) fn text_at(self, index: usize) -> Option<&'a str> {
        if let Some(Value::Text(text)) = self.values.get(index) { Some(text) } else { None }
    }

    pub(super) fn text(self, index: usize) -> &'a str {
        self.text_at(index).unwrap_or_default()
    }

    pub(super) fn number(self, index: usize) -> Decimal {
        if let Some(Value::Number(number)) = self.values.get(index) { *number } else { 0.into() }
    }

    pub(super) fn integer_at(self, index: usize) -> Option<i64> {
        if let Some(Value::Number(number)) = self.values.get(index) {
            number.to_i64()
        } else {
            None
        }
    }

    pub(super) fn integer(self, index: usize) -> i64 {
        self.integer_at(index).unwrap_or(0)
    }

    pub(super) fn as_text(self, value: Value<'a>) -> Outcome<'a> {
        Ok(value.to_text(self.arena)?.map_or(Value::Null, Value::Text))
    }
}

/// Rejects the record, with the argument as the reason.
pub(super) fn reject<'a>(values: &[Value<'a>], arena: &'a Arena) -> Outcome<'a> {
    const REASON_BYTES_MAX: usize = 1024;
    let reason = values[0].to_text(arena)?.unwrap_or("the statement rejects it");
    Err(Failure::new(&reason[..reason.floor_char_boundary(REASON_BYTES_MAX)]))
}

fn extreme<'a>(args: Args<'_, 'a>, wanted: Ordering) -> Outcome<'a> {
    args.values.iter().try_fold(Value::Null, |best, &value| {
        Ok(if best.is_null() || value.compare(best)? == Some(wanted) { value } else { best })
    })
}
