//! The types of expressions, as far as they are known before a record is read.
//!
//! Values still carry their own types. These serve only to reject mistakes early, and to define the schema
//! of a result. A type that could lose digits is never guessed: the author has to cast.

use vltava_schemas::Type;

use crate::ast::{BinaryOperator, Call, Expr, ExprKind, Name, TypeName};
use crate::column::ColumnType;
use crate::expr::CastType;
use crate::value::{DIGITS_MAX, Decimal};

const PRECISION_MAX: u32 = DIGITS_MAX as u32;

/// The functions whose result has the same type for all arguments.
#[rustfmt::skip]
const FIXED: [(&str, Type); 6] = [
    ("like ilike starts_with regexp_like any_equal jsonb_exists jsonb_exists_any jsonb_exists_all bool_and \
      bool_or every", Type::Boolean),
    ("count row_number length char_length character_length octet_length strpos ascii cardinality \
      array_length jsonb_array_length json_array_length array_position width_bucket scale sign rank \
      dense_rank grouping", Type::Long),
    ("sqrt exp ln log log10 pi radians degrees sin cos tan asin acos atan atan2 var_pop var_samp variance \
      stddev_pop stddev_samp stddev approx_percentile", Type::Double),
    ("lower upper initcap btrim trim ltrim rtrim lpad rpad left right substring substr overlay replace \
      translate reverse repeat split_part concat concat_ws format array_to_string chr to_hex md5 sha256 \
      to_char string_agg regexp_replace regexp_substr jsonb_typeof json_typeof jsonb_extract_path_text \
      json_extract_path_text type_of", Type::Text),
    ("to_timestamp make_timestamptz", Type::Timestamp),
    ("date to_date make_date", Type::Date),
];

/// Gives the type of a path. An empty name stands for the subquery at its place.
pub(super) type OfPath<'p> = dyn FnMut(&[Name]) -> Option<Type> + 'p;

/// The type of the values of an expression that are not NULL.
pub(super) fn type_of(expr: &Expr, of_path: &mut OfPath<'_>) -> Option<Type> {
    match &expr.kind {
        ExprKind::Null | ExprKind::Parameter(_) | ExprKind::Query(_) => None,
        ExprKind::Number(digits) => Decimal::parse(digits).map(|number| match number.scale() {
            0 if number.to_i64().is_some() => Type::Long,
            scale => decimal(scale.unsigned_abs()),
        }),
        ExprKind::Text(_) => Some(Type::Text),
        ExprKind::Path(path) => of_path(path),
        ExprKind::Subquery(_) => of_path(&[Name { text: String::new(), span: expr.span }]),
        ExprKind::Field(object, name) => field_of(&type_of(object, of_path)?, &name.text).cloned(),
        ExprKind::Index(of, _) => match type_of(of, of_path)? {
            Type::Array(item) | Type::Map(item) => Some(*item),
            _ => None,
        },
        ExprKind::Array(items) => common(items, of_path).map(|item| Type::Array(item.into())),
        ExprKind::Negate(value) => type_of(value, of_path),
        ExprKind::Binary(left, operator, right) => binary(left, *operator, right, of_path),
        ExprKind::Case { branches, otherwise, .. } => {
            common(branches.iter().map(|(_, result)| result).chain(otherwise.as_deref()), of_path)
        }
        ExprKind::Cast { to, .. } => cast(to),
        ExprKind::Call(call) => function(call, of_path),
        ExprKind::Bool(_)
        | ExprKind::Not(_)
        | ExprKind::And(_)
        | ExprKind::Or(_)
        | ExprKind::IsNotDistinct(..)
        | ExprKind::Between { .. }
        | ExprKind::In { .. } => Some(Type::Boolean),
    }
}

/// The type of a field of a record or a map.
pub(super) fn field_of<'t>(object: &'t Type, name: &str) -> Option<&'t Type> {
    match object {
        Type::Record(columns) => columns.iter().find(|it| it.name == name).map(|it| &it.ty),
        Type::Map(value) => Some(value),
        _ => None,
    }
}

/// The memory of the fields in a type.
pub(super) fn heap_bytes(ty: &Type) -> usize {
    match ty {
        Type::Record(columns) => {
            columns.iter().map(|it| size_of_val(it) + it.name.len() + heap_bytes(&it.ty)).sum()
        }
        Type::Array(item) | Type::Map(item) => heap_bytes(item),
        _ => 0,
    }
}

/// A type for the values of both, if there is one.
pub(super) fn unite(one: Type, other: &Type) -> Option<Type> {
    match (scale_of(&one), scale_of(other)) {
        _ if one == *other => Some(one),
        _ if is_number(&one) && is_float(other) || is_float(&one) && is_number(other) => {
            Some(Type::Double)
        }
        _ if is_integer(&one) && is_integer(other) => Some(Type::Long),
        (Some(one), Some(other)) => Some(decimal(one.max(other))),
        _ => None,
    }
}

/// The name of the type that its values have in SQL, if they are booleans, numbers or texts.
pub(super) fn scalar_name(ty: &Type) -> Option<&'static str> {
    match ty {
        Type::Boolean => Some("a boolean"),
        Type::Text => Some("a text"),
        _ => is_number(ty).then_some("a number"),
    }
}

/// A type as `DESCRIBE` shows it.
pub(crate) fn type_name(ty: &Type) -> String {
    let name = match ty {
        Type::Boolean => "boolean",
        Type::Int => "integer",
        Type::Long => "bigint",
        Type::Float => "real",
        Type::Double => "double precision",
        Type::Decimal { precision, scale } => return format!("decimal({precision}, {scale})"),
        Type::Text => "text",
        Type::Bytes => "text (base64)",
        Type::Date => "date",
        Type::Time => "text (time)",
        Type::Timestamp => "timestamptz",
        Type::Array(_) => "array",
        Type::Map(_) | Type::Record(_) => "object",
        Type::Any => "any",
    };
    name.to_owned()
}

/// The type in a schema for values of a certain type, unless that could lose digits.
pub(super) fn of_column_type(ty: ColumnType) -> Option<Type> {
    Some(match ty {
        ColumnType::Boolean => Type::Boolean,
        ColumnType::SmallInt | ColumnType::Integer | ColumnType::BigInt => Type::Long,
        ColumnType::Text | ColumnType::Uuid => Type::Text,
        ColumnType::Date => Type::Date,
        ColumnType::TimestampTz => Type::Timestamp,
        ColumnType::Array(element) => Type::Array(of_column_type(*element)?.into()),
        _ => return None,
    })
}

fn decimal(scale: u32) -> Type {
    Type::Decimal { precision: PRECISION_MAX, scale: scale.min(PRECISION_MAX) }
}

fn is_integer(ty: &Type) -> bool {
    matches!(ty, Type::Int | Type::Long)
}

fn is_float(ty: &Type) -> bool {
    matches!(ty, Type::Float | Type::Double)
}

fn is_number(ty: &Type) -> bool {
    is_float(ty) || scale_of(ty).is_some()
}

/// The digits after the point of an exact number.
fn scale_of(ty: &Type) -> Option<u32> {
    match ty {
        Type::Decimal { scale, .. } => Some(*scale),
        _ => is_integer(ty).then_some(0),
    }
}

/// The type of a sum of such numbers.
fn widened(ty: &Type) -> Option<Type> {
    match ty {
        Type::Int | Type::Long => Some(Type::Long),
        Type::Float | Type::Double => Some(Type::Double),
        _ => scale_of(ty).map(decimal),
    }
}

/// The type of all expressions that can have a value.
fn common<'e>(all: impl IntoIterator<Item = &'e Expr>, of_path: &mut OfPath<'_>) -> Option<Type> {
    let has_value = |expr: &&Expr| match &expr.kind {
        ExprKind::Call(call) => call.name.text != "reject",
        kind => *kind != ExprKind::Null,
    };
    let mut types = all.into_iter().filter(has_value).map(|expr| type_of(expr, of_path));
    let first = types.next()??;
    types.try_fold(first, |one, other| unite(one, &other?))
}

fn cast(to: &TypeName) -> Option<Type> {
    Some(match CastType::named(to).ok()? {
        CastType::Bool => Type::Boolean,
        CastType::Integer(64) => Type::Long,
        CastType::Integer(_) => Type::Int,
        CastType::Decimal(Some((precision, scale))) => {
            Type::Decimal { precision: precision.unsigned_abs(), scale: scale.unsigned_abs() }
        }
        CastType::Decimal(None) if !["decimal", "numeric", "dec"].contains(&&*to.name.text) => {
            Type::Double
        }
        CastType::Instant => Type::Timestamp,
        CastType::Date => Type::Date,
        CastType::Text(_) | CastType::Uuid => Type::Text,
        CastType::Decimal(None) | CastType::Local | CastType::Interval | CastType::Json => {
            return None;
        }
    })
}

fn binary(
    left: &Expr,
    operator: BinaryOperator,
    right: &Expr,
    of_path: &mut OfPath<'_>,
) -> Option<Type> {
    use BinaryOperator as Op;
    let is_interval =
        matches!(&right.kind, ExprKind::Cast { to, .. } if to.name.text == "interval");
    let mut both = || (type_of(left, of_path), type_of(right, of_path));
    match operator {
        Op::Add | Op::Subtract if is_interval => both().0.filter(|it| *it == Type::Timestamp),
        Op::Add | Op::Subtract | Op::Remainder | Op::Multiply | Op::Divide | Op::Power => {
            let (Some(left), Some(right)) = both() else { return None };
            match (operator, widened(&unite(left.clone(), &right)?)?) {
                (_, Type::Double) => Some(Type::Double),
                (Op::Divide | Op::Power, _) => None,
                (Op::Multiply, Type::Decimal { .. }) => {
                    Some(decimal(scale_of(&left)?.saturating_add(scale_of(&right)?)))
                }
                (_, exact) => Some(exact),
            }
        }
        // Two arrays or objects give another one.
        Op::Concat => <[_; 2]>::from(both()).into_iter().flatten().find(|it| *it == Type::Text),
        Op::JsonGetText | Op::JsonPathText => Some(Type::Text),
        Op::JsonGet | Op::JsonPath => None,
        _ => Some(Type::Boolean),
    }
}

/// The type of a function's result, if it is the same for all arguments.
pub(super) fn fixed_type(name: &str) -> Option<Type> {
    FIXED.into_iter().find(|(names, _)| names.split(' ').any(|it| it == name)).map(|(_, ty)| ty)
}

fn function(call: &Call, of_path: &mut OfPath<'_>) -> Option<Type> {
    let name = call.name.text.as_str();
    if let Some(ty) = fixed_type(name) {
        return Some(ty);
    }
    let mut argument = |at: usize| type_of(call.args.get(at)?, of_path);
    match name {
        "min" | "max" | "abs" | "nullif" | "first" | "last" | "prev" | "arg_min" | "arg_max"
        | "first_value" | "last_value" => argument(0),
        "lag" | "lead" => common(call.args.iter().step_by(2), of_path),
        "percentile_disc" => type_of(&call.order_by.first()?.expr, of_path),
        "percentile_cont" | "median" => {
            let value = call.order_by.first().map(|key| &key.expr).or(call.args.first())?;
            type_of(value, of_path).filter(is_float).map(|_| Type::Double)
        }
        "date_trunc" | "date_bin" => argument(1).filter(|it| *it == Type::Timestamp),
        "sum" => widened(&argument(0)?),
        "avg" => argument(0).filter(is_float).map(|_| Type::Double),
        "array_agg" => argument(0).map(|item| Type::Array(item.into())),
        "string_to_array" => Some(Type::Array(Type::Text.into())),
        "coalesce" | "greatest" | "least" => common(&call.args, of_path),
        "round" | "trunc" | "floor" | "ceil" | "ceiling" => {
            match call.args.get(1).map(|it| &it.kind) {
                None => Some(decimal(0)),
                Some(ExprKind::Number(scale)) => scale.parse().ok().map(decimal),
                Some(_) => None,
            }
        }
        _ => None,
    }
}
