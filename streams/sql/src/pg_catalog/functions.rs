//! The functions of the catalog. A pipeline cannot call them, because their results may change.

use super::{DATABASE, SCHEMA, UTF8};
use crate::ast::Call;
use crate::column::ColumnType::{self, BigInt, Boolean, Text};
use crate::value::{Failure, Value};

/// Clients choose their statements by this version of PostgreSQL.
const VERSION: &str = concat!("PostgreSQL 15.0 (Vltava ", env!("CARGO_PKG_VERSION"), ")");

type Body = for<'a> fn(&[Value<'a>]) -> Result<Value<'a>, Failure>;

/// Each function with the number of its arguments, and the type of its result.
const FUNCTIONS: &[(&str, usize, ColumnType, Body)] = &[
    ("version", 0, Text, |_| Ok(Value::Text(VERSION))),
    ("current_database", 0, Text, |_| Ok(Value::Text(DATABASE))),
    ("current_schema", 0, Text, |_| Ok(Value::Text(SCHEMA))),
    ("pg_table_is_visible", 1, Boolean, |args| of_oid(args[0], |_| Value::Bool(true))),
    ("pg_type_is_visible", 1, Boolean, |args| of_oid(args[0], |_| Value::Bool(true))),
    ("pg_is_other_temp_schema", 1, Boolean, |args| of_oid(args[0], |_| Value::Bool(false))),
    ("pg_get_userbyid", 1, Text, |args| of_oid(args[0], |_| Value::Text(DATABASE))),
    ("pg_encoding_to_char", 1, Text, |args| {
        of_oid(args[0], |encoding| Value::Text(if encoding == UTF8 { "UTF8" } else { "" }))
    }),
    ("format_type", 2, Text, |args| {
        of_oid(args[0], |oid| {
            let ty = u32::try_from(oid).ok().and_then(ColumnType::from_oid);
            Value::Text(ty.map_or("???", ColumnType::name))
        })
    }),
    ("to_regtype", 1, BigInt, |args| {
        let is_named =
            |own: &str| matches!(args[0], Value::Text(it) if it.eq_ignore_ascii_case(own));
        let ty =
            ColumnType::scalars().find(|ty| is_named(ty.name()) || is_named(ty.internal_name()));
        Ok(ty.map_or(Value::Null, |ty| Value::integer(i64::from(ty.oid()))))
    }),
];

/// The result type and the body of the function that a call means.
pub(crate) fn find(call: &Call) -> Option<(ColumnType, Body)> {
    let found = FUNCTIONS.iter().find(|it| it.0 == call.name.text && it.1 == call.args.len());
    found.map(|&(_, _, ty, body)| (ty, body))
}

/// Computes a result from an OID, unless that is NULL.
fn of_oid<'a>(value: Value<'a>, result: fn(i64) -> Value<'a>) -> Result<Value<'a>, Failure> {
    let oid = match value {
        Value::Null => return Ok(Value::Null),
        Value::Number(number) => number.to_i64(),
        Value::Text(text) => text.parse().ok(),
        _ => None,
    };
    oid.map(result).ok_or_else(|| Failure::new("an OID must be a whole number"))
}
