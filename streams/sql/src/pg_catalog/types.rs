//! The rows of `pg_type`, and the names of types. Besides the types of columns, it has those that clients
//! look up or send as parameters.

use serde_json::{Value as Json, json};

use super::identifiers::{folded, split};
use super::{CATALOG_OID, OWNER_OID};
use crate::ast::{Name, TypeName};
use crate::column::ColumnType;
use crate::error::Span;

pub(super) const DEFAULT_COLLATION: u32 = 100;
const FIRST_CAST_OID: u32 = 10_000;

/// The OID, the OID of its arrays, its name, its name in SQL, its length, three letters for its category,
/// alignment and storage, and the start of the names of its functions.
type Row = (u32, u32, &'static str, &'static str, i16, &'static str, &'static str);

#[rustfmt::skip]
static TYPES: [Row; 28] = [
    (16, 1000, "bool", "boolean", 1, "Bcp", "bool"),
    (17, 1001, "bytea", "bytea", -1, "Uix", "bytea"),
    (18, 1002, "char", "\"char\"", 1, "Zcp", "char"),
    (19, 1003, "name", "name", 64, "Scp", "name"),
    (20, 1016, "int8", "bigint", 8, "Ndp", "int8"),
    (21, 1005, "int2", "smallint", 2, "Nsp", "int2"),
    (22, 1006, "int2vector", "int2vector", -1, "Uip", "int2vector"),
    (23, 1007, "int4", "integer", 4, "Nip", "int4"),
    (24, 1008, "regproc", "regproc", 4, "Nip", "regproc"),
    (25, 1009, "text", "text", -1, "Six", "text"),
    (26, 1028, "oid", "oid", 4, "Nip", "oid"),
    (114, 199, "json", "json", -1, "Uix", "json_"),
    (700, 1021, "float4", "real", 4, "Nip", "float4"),
    (701, 1022, "float8", "double precision", 8, "Ndp", "float8"),
    (705, 0, "unknown", "unknown", -2, "Xcp", "unknown"),
    (1042, 1014, "bpchar", "character", -1, "Six", "bpchar"),
    (1043, 1015, "varchar", "character varying", -1, "Six", "varchar"),
    (1082, 1182, "date", "date", 4, "Dip", "date_"),
    (1083, 1183, "time", "time without time zone", 8, "Ddp", "time_"),
    (1114, 1115, "timestamp", "timestamp without time zone", 8, "Ddp", "timestamp_"),
    (1184, 1185, "timestamptz", "timestamp with time zone", 8, "Ddp", "timestamptz_"),
    (1186, 1187, "interval", "interval", 16, "Tdp", "interval_"),
    (1700, 1231, "numeric", "numeric", -1, "Nim", "numeric_"),
    (2205, 2210, "regclass", "regclass", 4, "Nip", "regclass"),
    (2206, 2211, "regtype", "regtype", 4, "Nip", "regtype"),
    (2279, 0, "trigger", "trigger", 4, "Pip", "trigger_"),
    (2950, 2951, "uuid", "uuid", 16, "Ucp", "uuid_"),
    (3802, 3807, "jsonb", "jsonb", -1, "Uix", "jsonb_"),
];

/// How PostgreSQL stores the values of a type.
pub(super) struct Layout {
    pub(super) length: i16,
    pub(super) is_by_value: bool,
    pub(super) alignment: &'static str,
    pub(super) storage: &'static str,
    pub(super) collation: u32,
}

impl Layout {
    pub(super) fn of(oid: u32) -> Self {
        let (&(.., length, letters, _), is_array) = find(oid).expect("each type has a row");
        let (category, alignment, storage) = (&letters[..1], &letters[1..2], &letters[2..]);
        Self {
            length: if is_array { -1 } else { length },
            is_by_value: !is_array && (1..=8).contains(&length),
            alignment: if is_array && alignment != "d" { "i" } else { alignment },
            storage: if is_array { "x" } else { storage },
            collation: if category == "S" { DEFAULT_COLLATION } else { 0 },
        }
    }
}

/// The row of a type or of its elements, and whether it is an array.
fn find(oid: u32) -> Option<(&'static Row, bool)> {
    TYPES.iter().find(|it| it.0 == oid || it.1 == oid && oid != 0).map(|it| (it, it.1 == oid))
}

pub(super) fn rows() -> Vec<Json> {
    let oids = TYPES.iter().flat_map(|it| [it.0, it.1]);
    let rows = oids.filter_map(|oid| {
        let (&(element, array, name, _, _, letters, functions), is_array) = find(oid)?;
        let layout = Layout::of(oid);
        let functions = if is_array { "array_" } else { functions };
        Some(json!({
            "oid": oid, "typname": format!("{}{name}", if is_array { "_" } else { "" }),
            "typnamespace": CATALOG_OID, "typowner": OWNER_OID, "typisdefined": true, "typdelim": ",",
            "typtype": if array == 0 { "p" } else { "b" }, "typtypmod": -1,
            "typcategory": if is_array { "A" } else { &letters[..1] },
            "typelem": if is_array { element } else { 0 }, "typarray": if is_array { 0 } else { array },
            "typlen": layout.length, "typbyval": layout.is_by_value, "typalign": layout.alignment,
            "typstorage": layout.storage, "typcollation": layout.collation,
            "typinput": format!("{functions}in"), "typoutput": format!("{functions}out"),
            "typreceive": format!("{functions}recv"), "typsend": format!("{functions}send"),
        }))
    });
    rows.collect()
}

/// The rows of `pg_cast`. As in PostgreSQL, it omits the casts of arrays, and most of those with texts.
pub(super) fn casts() -> Vec<Json> {
    use ColumnType::{Boolean, Integer, Jsonb, Text};
    let pairs =
        ColumnType::scalars().flat_map(|from| ColumnType::scalars().map(move |to| (from, to)));
    let rows = (FIRST_CAST_OID..).zip(pairs).filter_map(|(oid, (from, to))| {
        let context = match (from, to, from.common(to)) {
            _ if from == to => return None,
            (.., Some(common)) if common == to => "i",
            (.., Some(_)) | (Boolean, Text, _) => "a",
            (Boolean, Integer, _) | (Integer | Jsonb, Boolean, _) => "e",
            (Jsonb, ..) if to.is_number() => "e",
            _ => return None,
        };
        Some(json!({
            "oid": oid, "castsource": from.oid(), "casttarget": to.oid(), "castcontext": context,
            "castmethod": "f",
        }))
    });
    rows.collect()
}

/// The name of a type in SQL. `modifier` is a value of `atttypmod`.
pub(super) fn format(oid: u32, modifier: i64) -> Option<String> {
    let (&(_, _, name, written, ..), is_array) = find(oid)?;
    let arguments = match (name, modifier - 4) {
        ("numeric", both @ 0..) => format!("({},{})", both >> 16, both & 0xffff),
        ("varchar" | "bpchar", length @ 1..) => format!("({length})"),
        _ => String::new(),
    };
    Some(format!("{written}{arguments}{}", if is_array { "[]" } else { "" }))
}

/// The OID of the type that a text names.
pub(super) fn oid_of(text: &str) -> Option<u32> {
    let element = text.trim().strip_suffix("[]");
    let written = element.unwrap_or(text);
    let written = written.split('(').next()?.trim();
    let name = match split(written).as_deref() {
        Some([name]) => folded(name),
        Some([schema, name]) if folded(schema) == "pg_catalog" => folded(name),
        _ => written.to_ascii_lowercase(),
    };
    let own = name.strip_prefix('_').filter(|_| element.is_none());
    let is_array = element.or(own).is_some();
    let name = own.unwrap_or(&name);
    let row = TYPES.iter().find(|it| it.2 == name || it.3 == name);
    let row = row.or_else(|| Some(find(column_type(name)?.oid())?.0))?;
    Some(if is_array { row.1 } else { row.0 }).filter(|oid| *oid != 0)
}

/// The type that stands for one of PostgreSQL's. OIDs are `bigint`, and the names of objects are `text`.
pub(super) fn column_type(name: &str) -> Option<ColumnType> {
    if let Some(element) = name.strip_suffix("[]") {
        return column_type(element).map(ColumnType::array);
    }
    match name {
        "oid" | "xid" => Some(ColumnType::BigInt),
        "int2vector" => Some(ColumnType::SmallInt.array()),
        "oidvector" => Some(ColumnType::BigInt.array()),
        "anyarray" => Some(ColumnType::Text.array()),
        "name" | "char" | "aclitem" | "pg_node_tree" | "pg_lsn" | "bytea" | "regclass"
        | "regtype" | "regnamespace" | "regproc" | "regprocedure" => Some(ColumnType::Text),
        _ => {
            let name = Name { text: name.to_owned(), span: Span::default() };
            ColumnType::named(&TypeName { name, args: Vec::new() })
        }
    }
}
