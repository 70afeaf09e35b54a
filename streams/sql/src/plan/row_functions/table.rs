//! The functions that return rows. Each computes an array for each of its columns.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use crate::ast::{Expr, ExprKind, RelationKind};
use crate::column::ColumnType::{self, Interval, Jsonb, Text, Timestamp, TimestampTz};
use crate::error::{SqlError, SqlState};
use crate::expr::add;
use crate::plan::inference::{Basis, cast};
use crate::plan::scope::Names;
use crate::value::{Arena, Decimal, Failure, Value};

/// The most rows of one call of `generate_series`. All of them count as the work for one record.
const SERIES_MAX: usize = 100_000;

/// The names of a function, the numbers of its arguments, and its columns for some arguments.
pub(super) type RowFunction = (
    &'static str,
    RangeInclusive<usize>,
    fn(&mut Names<'_, '_>, &[Expr]) -> Result<Vec<Elements>, SqlError>,
);

/// Computes an array from a value.
type List = for<'a> fn(Value<'a>, &'a Arena) -> Result<Value<'a>, Failure>;

static FUNCTIONS: &[RowFunction] = &[
    ("unnest", 1..=usize::MAX, unnest),
    (RelationKind::VALUES, 1..=usize::MAX, |_, columns| {
        let column = |(number, it)| Elements::of(&format!("column{number}"), it);
        Ok((1_usize..).zip(columns).map(column).collect())
    }),
    ("generate_series", 2..=3, series),
    ("generate_subscripts", 2..=2, |names, args| {
        if !names.starts_at_zero(&args[0]) {
            return Ok(vec![Elements::subscripts("", args.to_vec())]);
        }
        // The subscripts of the catalog's vectors start at 0.
        let bound = |name| Expr::call(name, args[0].span, args.to_vec());
        Ok(vec![Elements::numbers(
            "",
            vec![bound("array_lower"), bound("array_upper"), one(&args[0])],
        )])
    }),
    ("_pg_expandarray", 1..=1, |_, args| {
        let positions = Elements::subscripts("n", vec![args[0].clone(), one(&args[0])]);
        Ok(vec![Elements::of("x", &args[0]), positions])
    }),
    ("jsonb_array_elements json_array_elements", 1..=1, |_, args| {
        Ok(vec![Elements::of_json("value", &args[0], without_nulls, Jsonb)])
    }),
    ("jsonb_array_elements_text json_array_elements_text", 1..=1, |_, args| {
        Ok(vec![Elements::of_json("value", &args[0], texts, Text)])
    }),
    ("jsonb_each", 1..=1, |_, args| Ok(fields::<true>(&args[0], Jsonb))),
    ("jsonb_each_text", 1..=1, |_, args| Ok(fields::<true>(&args[0], Text))),
    ("json_each", 1..=1, |_, args| Ok(fields::<false>(&args[0], Jsonb))),
    ("json_each_text", 1..=1, |_, args| Ok(fields::<false>(&args[0], Text))),
    ("regexp_split_to_table", 2..=3, |_, args| Ok(parts("regexp_split_to_array", args))),
    ("string_to_table", 2..=2, |_, args| Ok(parts("string_to_array", args))),
];

pub(super) fn find(name: &str) -> Option<&'static RowFunction> {
    FUNCTIONS.iter().find(|(names, ..)| names.split(' ').any(|it| it == name))
}

/// The values of one column.
pub(super) struct Elements {
    /// If it is empty, the column has the alias or the name of its function.
    pub(super) name: String,
    /// The array, or the argument of `list`.
    pub(super) input: Expr,
    pub(super) list: Option<List>,
    /// An expression that has the type of an element. It is never computed.
    pub(super) model: Expr,
}

impl Elements {
    /// The elements of an array.
    pub(super) fn of(name: &str, array: &Expr) -> Self {
        let kind = ExprKind::Index(array.clone().into(), null(array).into());
        let model = Expr { kind, span: array.span };
        Self { name: name.to_owned(), input: array.clone(), list: None, model }
    }

    /// The numbers from 1 to the `array_length` of these arguments.
    fn subscripts(name: &str, args: Vec<Expr>) -> Self {
        let (span, one) = (args[0].span, one(&args[0]));
        let bounds = vec![one.clone(), Expr::call("array_length", span, args), one];
        Self::numbers(name, bounds)
    }

    /// A series from a start, a stop and a step. As the items of an array, those get a common type.
    fn numbers(name: &str, bounds: Vec<Expr>) -> Self {
        let array = Expr { span: bounds[0].span, kind: ExprKind::Array(bounds) };
        Self { list: Some(number_series), ..Self::of(name, &array) }
    }

    fn of_json(name: &str, json: &Expr, list: List, ty: ColumnType) -> Self {
        let input = if is_untyped(json) { cast(json.clone(), Jsonb) } else { json.clone() };
        let part = Expr { kind: ExprKind::Index(input.clone().into(), null(json).into()), ..*json };
        let model = match ty {
            // A part of JSON passes unchanged, which the checks of schemas must see.
            Jsonb => Expr::call("to_jsonb", json.span, vec![part]),
            _ => cast(null(json), ty),
        };
        Self { name: name.to_owned(), input, list: Some(list), model }
    }
}

fn null(place: &Expr) -> Expr {
    Expr { kind: ExprKind::Null, span: place.span }
}

fn one(place: &Expr) -> Expr {
    Expr { kind: ExprKind::Number("1".to_owned()), span: place.span }
}

fn is_untyped(expr: &Expr) -> bool {
    matches!(expr.kind, ExprKind::Text(_) | ExprKind::Parameter(_))
}

/// Rejects an argument whose type is certain, and does not fit.
fn check_types(
    names: &mut Names<'_, '_>,
    args: &[Expr],
    fits: fn(ColumnType) -> bool,
    help: &str,
) -> Result<(), SqlError> {
    for arg in args.iter().filter(|it| !is_untyped(it)) {
        if let Some(ty) = names.certain_shape(arg).scalar().filter(|ty| *ty != Jsonb && !fits(*ty))
        {
            let message = format!("this function does not take the type {} here", ty.name());
            return Err(
                SqlError::new(arg.span, message, help).with_state(SqlState::UndefinedFunction)
            );
        }
    }
    Ok(())
}

fn unnest(names: &mut Names<'_, '_>, arrays: &[Expr]) -> Result<Vec<Elements>, SqlError> {
    check_types(names, arrays, |ty| matches!(ty, ColumnType::Array(_)), "cast it to an array")?;
    Ok(arrays.iter().map(|array| Elements::of("", array)).collect())
}

/// The columns `key` and `value` of the fields of an object. The values have the type `ty`.
fn fields<const IS_SORTED: bool>(object: &Expr, ty: ColumnType) -> Vec<Elements> {
    let names: List =
        |object, arena| entries(object, IS_SORTED, |name, _| Value::Text(name), arena);
    let values: List = if ty == Text {
        |object, arena| texts(entries(object, IS_SORTED, |_, value| value, arena)?, arena)
    } else {
        |object, arena| without_nulls(entries(object, IS_SORTED, |_, value| value, arena)?, arena)
    };
    vec![
        Elements::of_json("key", object, names, Text),
        Elements::of_json("value", object, values, ty),
    ]
}

/// The column of `jsonb_object_keys` or `json_object_keys`.
pub(super) fn keys(function: &str, object: &Expr) -> Elements {
    let fields = if function.starts_with("jsonb") { fields::<true> } else { fields::<false> };
    Elements { name: String::new(), ..fields(object, Text).remove(0) }
}

/// The column with the texts in the array that a function returns.
fn parts(function: &str, args: &[Expr]) -> Vec<Elements> {
    let array = Expr::call(function, args[0].span, args.to_vec());
    vec![Elements { model: cast(null(&array), Text), ..Elements::of("", &array) }]
}

fn series(names: &mut Names<'_, '_>, args: &[Expr]) -> Result<Vec<Elements>, SqlError> {
    let help = "pass numbers, or two times and an interval";
    let has_times = args.iter().any(|arg| match &arg.kind {
        ExprKind::Text(text) => Decimal::parse(text).is_none(),
        _ => names.time_kind(arg).is_some(),
    });
    let ([start, stop, step], true) = (args, has_times) else {
        check_types(names, args, ColumnType::is_number, help)?;
        let bounds = args.iter().cloned().chain([one(&args[0])]).take(3);
        return Ok(vec![Elements::numbers("", bounds.collect())]);
    };
    check_types(names, &args[..2], ColumnType::is_time, help)?;
    check_types(names, &args[2..], |ty| ty == Interval, help)?;
    // As in PostgreSQL, dates give instants.
    let is_local =
        names.infer(Basis::Certain).common(vec![start, stop]).scalar() == Some(Timestamp);
    let model = cast(null(start), if is_local { Timestamp } else { TimestampTz });
    let bounds = vec![start.clone(), stop.clone(), cast(step.clone(), Interval)];
    let input = Expr::call("jsonb_build_array", start.span, bounds);
    Ok(vec![Elements { name: String::new(), input, list: Some(time_series), model }])
}

fn array_of<'a>(
    elements: &mut dyn Iterator<Item = Result<Value<'a>, Failure>>,
    arena: &'a Arena,
) -> Result<Value<'a>, Failure> {
    let mut out = arena.row_writer();
    out.push('[');
    for element in elements {
        out.separate();
        element?.write_json(&mut out);
    }
    out.push(']');
    out.finish().map(Value::Json)
}

/// PostgreSQL gives JSON's `null` as a value that is not NULL. No column can have such a value here.
fn without_nulls<'a>(array: Value<'a>, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    for member in array.members('[', arena)? {
        if member?.json == "null" {
            return Err(Failure::new(
                "it is not supported to return JSON's null as a value; to get NULL instead, use unnest, \
                 jsonb_array_elements_text or jsonb_each_text",
            ));
        }
    }
    Ok(array)
}

fn texts<'a>(array: Value<'a>, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    let text = |element: Value<'a>| Ok(element.to_text(arena)?.map_or(Value::Null, Value::Text));
    array_of(&mut array.elements(arena)?.map(|it| it.and_then(text)), arena)
}

/// An array of the names or of the values of an object's fields. `jsonb` has them sorted, and `json` in the
/// order of their text.
fn entries<'a>(
    object: Value<'a>,
    is_sorted: bool,
    part: fn(&'a str, Value<'a>) -> Value<'a>,
    arena: &'a Arena,
) -> Result<Value<'a>, Failure> {
    let mut all: Vec<_> = object.entries(arena)?.collect::<Result<_, _>>()?;
    arena.charge(size_of_val(all.as_slice()))?;
    if is_sorted {
        // The last of two fields with one name remains.
        all.reverse();
        all.sort_by_key(|(name, _)| (name.len(), *name));
        all.dedup_by_key(|(name, _)| *name);
    }
    array_of(&mut all.into_iter().map(|(name, value)| Ok(part(name, value))), arena)
}

/// The start, the stop and the step in an array, unless one of them is NULL.
fn bounds_of<'a>(array: Value<'a>, arena: &'a Arena) -> Result<Option<[Value<'a>; 3]>, Failure> {
    let all: Vec<_> = array.elements(arena)?.collect::<Result<_, _>>()?;
    Ok(<[_; 3]>::try_from(all).ok().filter(|all| !all.contains(&Value::Null)))
}

fn number_series<'a>(bounds: Value<'a>, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    match bounds_of(bounds, arena)? {
        None => Ok(Value::Null),
        Some(all @ [Value::Number(_), Value::Number(_), Value::Number(step)]) => {
            steps(all, step.signum().cmp(&0), arena)
        }
        Some(_) => Err(Failure::new("a series needs numbers, or two times and an interval")),
    }
}

/// A time without a zone is in UTC.
fn time_series<'a>(bounds: Value<'a>, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    let Some([start, stop, step]) = bounds_of(bounds, arena)? else { return Ok(Value::Null) };
    let [start, stop] = [start, stop].map(|it| it.to_time()?.micros().map(Value::Instant));
    let (Some(start), Some(stop), Some(step)) = (start, stop, step.to_interval()) else {
        return Err(Failure::new("a series needs numbers, or two times and an interval"));
    };
    steps([start, stop, Value::Interval(step)], step.length().cmp(&0), arena)
}

/// The values from `start` to `stop`. `sign` is that of the step.
fn steps<'a>(
    [start, stop, step]: [Value<'a>; 3],
    sign: Ordering,
    arena: &'a Arena,
) -> Result<Value<'a>, Failure> {
    if sign.is_eq() {
        return Err(Failure::new("the step of a series is zero"));
    }
    let mut all = Vec::new();
    let mut next = start;
    while next.compare(stop)? != Some(sign) {
        if all.len() == SERIES_MAX {
            return Err(Failure::new(format_args!("a series has more than {SERIES_MAX} rows")));
        }
        arena.charge(next.size())?;
        all.push(next);
        next = add(next, step)?;
    }
    array_of(&mut all.into_iter().map(Ok), arena)
}
