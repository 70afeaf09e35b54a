//! The rows of the views in `information_schema`. The standard has no materialized views, so PostgreSQL does
//! not list them here either.

use serde_json::{Value as Json, json};

use super::rows::only_if;
use super::{DATABASE, Needs, Rows, SCHEMA, SCHEMAS, Snapshot, Table};
use crate::ast::ObjectKind;
use crate::column::{Column, ColumnType, Modifier};

/// What PostgreSQL reports as the most bytes of a text.
const TEXT_BYTES: u32 = 1 << 30;
/// The most bytes of a character in UTF-8.
const CHARACTER_BYTES: u32 = 4;

/// The rows of the view with this name.
pub(super) fn rows_of(name: &str) -> Rows {
    let per_table = |needs, rows| Rows::per_table(["", "table_name"], needs, rows);
    match name {
        "tables" => per_table(Needs::Nothing, tables),
        "views" => per_table(Needs::Nothing, views),
        "columns" => per_table(Needs::Columns, columns),
        "table_constraints" => per_table(Needs::Nothing, table_constraints),
        "key_column_usage" => per_table(Needs::Nothing, key_column_usage),
        "constraint_column_usage" => per_table(Needs::Nothing, |_, table| key_columns(table)),
        "schemata" => Rows::Global(schemata),
        _ => Rows::Empty,
    }
}

/// Adds the name of a table to a row.
fn in_table(table: &Table, mut row: Json) -> Json {
    row["table_catalog"] = DATABASE.into();
    row["table_schema"] = SCHEMA.into();
    row["table_name"] = table.name.as_str().into();
    row
}

/// Adds the names of a table and of its primary key to a row.
fn in_key(table: &Table, mut row: Json) -> Json {
    row["constraint_catalog"] = DATABASE.into();
    row["constraint_schema"] = SCHEMA.into();
    row["constraint_name"] = table.key_name().into();
    in_table(table, row)
}

fn yes_or_no(is_true: bool) -> &'static str {
    if is_true { "YES" } else { "NO" }
}

fn schemata(_: &Snapshot) -> Vec<Json> {
    let rows = SCHEMAS.iter().map(|(_, name)| {
        json!({
            "catalog_name": DATABASE, "schema_name": name, "schema_owner": DATABASE,
        })
    });
    rows.collect()
}

fn tables(_: &Snapshot, table: &Table) -> Vec<Json> {
    let is_table = table.kind == ObjectKind::Table;
    only_if(table.kind != ObjectKind::MaterializedView, || {
        let kind = if is_table { "BASE TABLE" } else { "VIEW" };
        let row = json!({ "table_type": kind, "is_insertable_into": yes_or_no(is_table), "is_typed": "NO" });
        in_table(table, row)
    })
}

fn views(_: &Snapshot, table: &Table) -> Vec<Json> {
    only_if(table.kind == ObjectKind::View, || {
        let row = json!({
            "view_definition": table.query_text(), "check_option": "NONE", "is_updatable": "NO",
            "is_insertable_into": "NO", "is_trigger_updatable": "NO", "is_trigger_deletable": "NO",
            "is_trigger_insertable_into": "NO",
        });
        in_table(table, row)
    })
}

fn columns(_: &Snapshot, table: &Table) -> Vec<Json> {
    let all = table.numbered_columns().filter(|_| table.kind != ObjectKind::MaterializedView);
    all.map(|(position, column)| in_table(table, column_row(table, position, column))).collect()
}

fn column_row(table: &Table, position: usize, column: &Column) -> Json {
    let ty = column.ty;
    let (data_type, own_name) = match (ty, column.modifier) {
        (ColumnType::Array(_), _) => ("ARRAY", format!("_{}", ty.internal_name())),
        (_, Modifier::Varying(_)) => ("character varying", "varchar".to_owned()),
        _ => (ty.name(), ty.internal_name().to_owned()),
    };
    let (radix, precision, scale) = match (ty, column.modifier) {
        (_, Modifier::Digits { precision, scale }) => (Some(10), Some(precision), Some(scale)),
        (ColumnType::Numeric, _) => (Some(10), None, None),
        (ColumnType::SmallInt, _) => (Some(2), Some(16), Some(0)),
        (ColumnType::Integer, _) => (Some(2), Some(32), Some(0)),
        (ColumnType::BigInt, _) => (Some(2), Some(64), Some(0)),
        (ColumnType::Real, _) => (Some(2), Some(24), None),
        (ColumnType::Double, _) => (Some(2), Some(53), None),
        _ => (None, None, None),
    };
    let length = if let Modifier::Varying(length) = column.modifier { length } else { None };
    let bytes = length.map_or(TEXT_BYTES, |length| length.saturating_mul(CHARACTER_BYTES));
    let fraction_digits = match ty {
        ColumnType::Date => Some(0),
        ColumnType::Timestamp | ColumnType::TimestampTz | ColumnType::Interval => Some(6),
        _ => None,
    };
    json!({
        "column_name": column.name, "ordinal_position": position, "dtd_identifier": position.to_string(),
        "is_nullable": yes_or_no(!table.is_not_null(&column.name)), "data_type": data_type,
        "column_default": table.default_of(column),
        "udt_catalog": DATABASE, "udt_schema": "pg_catalog", "udt_name": own_name,
        "character_maximum_length": length,
        "character_octet_length": (ty == ColumnType::Text).then_some(bytes.min(TEXT_BYTES)),
        "numeric_precision_radix": radix, "numeric_precision": precision, "numeric_scale": scale,
        "datetime_precision": fraction_digits, "is_self_referencing": "NO", "is_identity": "NO",
        "identity_cycle": "NO", "is_generated": "NEVER",
        "is_updatable": yes_or_no(table.kind == ObjectKind::Table),
    })
}

fn table_constraints(_: &Snapshot, table: &Table) -> Vec<Json> {
    only_if(!table.key().is_empty(), || {
        let row = json!({
            "constraint_type": "PRIMARY KEY", "is_deferrable": "NO", "initially_deferred": "NO",
            "enforced": "YES",
        });
        in_key(table, row)
    })
}

fn key_columns(table: &Table) -> Vec<Json> {
    table.key().iter().map(|name| in_key(table, json!({ "column_name": name }))).collect()
}

fn key_column_usage(_: &Snapshot, table: &Table) -> Vec<Json> {
    let mut rows = key_columns(table);
    for (position, row) in (1..).zip(&mut rows) {
        row["ordinal_position"] = position.into();
    }
    rows
}
