//! The rows of the relations in the schema `pg_catalog`.

use serde_json::{Value as Json, json};

use super::identifiers::KEYWORDS;
use super::types::{self, DEFAULT_COLLATION, Layout};
use super::{
    CATALOG_OID, DATABASE, Needs, OWNER_OID, Rows, SCHEMA, SCHEMA_OID, SCHEMAS, Snapshot, Table,
    UTF8,
};
use crate::ast::ObjectKind;
use crate::column::{Column, ColumnType};

/// These numbers are the same as in PostgreSQL.
const HEAP_OID: u32 = 2;
const BTREE_OID: u32 = 403;
const PG_CLASS_OID: u32 = 1259;
const TABLESPACE_OID: u32 = 1663;
const PG_REWRITE_OID: u32 = 2618;
/// The OID of the session's user, unless that has the name of the owner.
const USER_OID: u32 = 16_383;

/// The settings whose names are not in lower case.
const SPELLINGS: [&str; 3] = ["DateStyle", "IntervalStyle", "TimeZone"];

/// The rows of the relation with this name.
pub(super) fn of(name: &str) -> Rows {
    match name {
        "pg_class" => Rows::per_table(["oid", "relname"], Needs::Nothing, classes),
        "pg_attribute" => Rows::per_table(["attrelid", ""], Needs::Columns, attributes),
        "pg_attrdef" => Rows::per_table(["adrelid", ""], Needs::Defaults, defaults),
        "pg_index" => Rows::per_table(["indrelid", ""], Needs::Key, index),
        "pg_constraint" => Rows::per_table(["conrelid", ""], Needs::Key, constraint),
        "pg_indexes" => Rows::per_table(["", "tablename"], Needs::Nothing, index_summary),
        "pg_tables" => Rows::per_table(["", "tablename"], Needs::Nothing, table_summary),
        "pg_views" => Rows::per_table(["", "viewname"], Needs::Nothing, view_summary),
        "pg_matviews" => Rows::per_table(["", "matviewname"], Needs::Nothing, materialized_summary),
        "pg_rewrite" => Rows::per_table(["ev_class", ""], Needs::Nothing, rule),
        "pg_depend" => Rows::per_table(["objid", ""], Needs::Nothing, dependencies),
        "pg_stat_user_tables" | "pg_statio_all_tables" => {
            Rows::per_table(["relid", "relname"], Needs::Nothing, statistics)
        }
        "pg_type" => Rows::Global(|_| types::rows()),
        "pg_cast" => Rows::Global(|_| types::casts()),
        "pg_database" => Rows::Global(databases),
        "pg_namespace" => Rows::Global(|_| {
            let row = |(oid, name)| json!({ "oid": oid, "nspname": name, "nspowner": OWNER_OID });
            SCHEMAS.map(row).into()
        }),
        "pg_tablespace" => Rows::Global(|_| {
            vec![json!({ "oid": TABLESPACE_OID, "spcname": "pg_default", "spcowner": OWNER_OID })]
        }),
        "pg_am" => Rows::Global(|_| {
            let row = |(oid, name, kind)| json!({ "oid": oid, "amname": name, "amtype": kind });
            [(HEAP_OID, "heap", "t"), (BTREE_OID, "btree", "i")].map(row).into()
        }),
        "pg_collation" => Rows::Global(collations),
        "pg_roles" => Rows::Global(roles),
        "pg_user" => Rows::Global(users),
        "pg_settings" => Rows::Global(settings),
        "pg_get_keywords" => Rows::Global(keywords),
        _ => Rows::Empty,
    }
}

/// The table, and the index of its primary key. The number of an undeclared table's columns is not known.
fn classes(_: &Snapshot, table: &Table) -> Vec<Json> {
    let row = |oid: u32, name: &str, kind: &str, method: u32, columns: Option<usize>| {
        json!({
            "oid": oid, "relname": name, "relkind": kind, "relam": method, "relnatts": columns,
            "relnamespace": SCHEMA_OID, "relowner": OWNER_OID, "relpersistence": "p", "reltuples": -1,
            "relhasindex": kind == "r" && !table.key().is_empty(), "relhasrules": matches!(kind, "v" | "m"),
            "relispopulated": true, "relreplident": if method == HEAP_OID { "d" } else { "n" },
        })
    };
    let (kind, method) = match table.kind {
        ObjectKind::Table => ("r", HEAP_OID),
        ObjectKind::View => ("v", 0),
        ObjectKind::MaterializedView => ("m", HEAP_OID),
    };
    let columns = table.declaration().filter(|it| it.has_all_columns()).map(|it| it.columns.len());
    let mut rows = vec![row(table.oid, &table.name, kind, method, columns)];
    if !table.key().is_empty() {
        rows.push(row(table.key_oid, &table.key_name(), "i", BTREE_OID, Some(table.key().len())));
    }
    rows
}

fn attributes(_: &Snapshot, table: &Table) -> Vec<Json> {
    let row = |oid: u32, position: usize, column: &Column| {
        let layout = Layout::of(column.type_oid());
        json!({
            "attrelid": oid, "attnum": position, "attname": column.name, "atttypid": column.type_oid(),
            "atttypmod": column.modifier.number(),
            "attndims": u8::from(matches!(column.ty, ColumnType::Array(_))),
            "attnotnull": oid == table.oid && table.is_not_null(&column.name),
            "atthasdef": oid == table.oid && table.default_of(column).is_some(),
            "attlen": layout.length, "attbyval": layout.is_by_value, "attalign": layout.alignment,
            "attstorage": layout.storage, "attcollation": layout.collation,
            "attstattarget": -1, "attcacheoff": -1, "attislocal": true,
        })
    };
    let own = table.numbered_columns().map(|(position, column)| row(table.oid, position, column));
    let key =
        (1..).zip(table.key_columns()).map(|(at, (_, column))| row(table.key_oid, at, column));
    own.chain(key).collect()
}

/// A default has no OID of its own, so these rows have that of their table.
fn defaults(_: &Snapshot, table: &Table) -> Vec<Json> {
    let rows = table.numbered_columns().filter_map(|(position, column)| {
        let text = table.default_of(column)?;
        Some(json!({ "oid": table.oid, "adrelid": table.oid, "adnum": position, "adbin": text }))
    });
    rows.collect()
}

fn index(_: &Snapshot, table: &Table) -> Vec<Json> {
    let (positions, collations): (Vec<_>, Vec<_>) = table
        .key_columns()
        .map(|(at, column)| (at, Layout::of(column.type_oid()).collation))
        .unzip();
    let zeros = vec![0; positions.len()];
    vec![json!({
        "indexrelid": table.key_oid, "indrelid": table.oid, "indkey": positions,
        "indnatts": zeros.len(), "indnkeyatts": zeros.len(),
        "indcollation": collations, "indclass": zeros, "indoption": zeros,
        "indisunique": true, "indisprimary": true, "indimmediate": true, "indisvalid": true,
        "indisready": true, "indislive": true,
    })]
}

fn constraint(_: &Snapshot, table: &Table) -> Vec<Json> {
    let positions: Vec<_> = table.key_columns().map(|(position, _)| position).collect();
    vec![json!({
        "oid": table.key_oid, "conname": table.key_name(), "connamespace": SCHEMA_OID, "contype": "p",
        "conrelid": table.oid, "conindid": table.key_oid, "conkey": positions,
        "convalidated": true, "conislocal": true, "connoinherit": true,
        "confupdtype": " ", "confdeltype": " ", "confmatchtype": " ",
    })]
}

fn index_summary(_: &Snapshot, table: &Table) -> Vec<Json> {
    only_if(!table.key().is_empty(), || {
        json!({
            "schemaname": SCHEMA, "tablename": table.name, "indexname": table.key_name(),
            "indexdef": table.index_statement(true),
        })
    })
}

fn table_summary(_: &Snapshot, table: &Table) -> Vec<Json> {
    only_if(table.kind == ObjectKind::Table, || {
        json!({
            "schemaname": SCHEMA, "tablename": table.name, "tableowner": DATABASE,
            "hasindexes": !table.key().is_empty(), "hasrules": false, "hastriggers": false,
            "rowsecurity": false,
        })
    })
}

fn view_summary(_: &Snapshot, table: &Table) -> Vec<Json> {
    only_if(table.kind == ObjectKind::View, || {
        json!({
            "schemaname": SCHEMA, "viewname": table.name, "viewowner": DATABASE,
            "definition": table.query_text(),
        })
    })
}

fn materialized_summary(_: &Snapshot, table: &Table) -> Vec<Json> {
    only_if(table.kind == ObjectKind::MaterializedView, || {
        json!({
            "schemaname": SCHEMA, "matviewname": table.name, "matviewowner": DATABASE,
            "hasindexes": false, "ispopulated": true, "definition": table.query_text(),
        })
    })
}

/// PostgreSQL stores the query of a view as a rule. Here, that has the OID of the view.
fn rule(_: &Snapshot, table: &Table) -> Vec<Json> {
    only_if(table.kind != ObjectKind::Table, || {
        json!({
            "oid": table.oid, "rulename": "_RETURN", "ev_class": table.oid, "ev_type": "1",
            "ev_enabled": "O", "is_instead": true,
        })
    })
}

/// The rule of a view depends on that view, and on its inputs.
fn dependencies(snapshot: &Snapshot, table: &Table) -> Vec<Json> {
    let own = (table.kind != ObjectKind::Table).then_some((table, "i"));
    let inputs = table.definition.iter().flat_map(|it| &it.inputs);
    let inputs = inputs.filter_map(|name| Some((snapshot.named(name)?, "n")));
    let rows = own.into_iter().chain(inputs).map(|(other, kind)| {
        json!({
            "classid": PG_REWRITE_OID, "objid": table.oid, "refclassid": PG_CLASS_OID,
            "refobjid": other.oid, "deptype": kind,
        })
    });
    rows.collect()
}

/// Nothing is counted, so all counters are NULL.
fn statistics(_: &Snapshot, table: &Table) -> Vec<Json> {
    only_if(
        table.kind != ObjectKind::View,
        || json!({ "relid": table.oid, "schemaname": SCHEMA, "relname": table.name }),
    )
}

pub(super) fn only_if(exists: bool, row: impl FnOnce() -> Json) -> Vec<Json> {
    exists.then(row).into_iter().collect()
}

fn databases(_: &Snapshot) -> Vec<Json> {
    vec![json!({
        "oid": 1, "datname": DATABASE, "datdba": OWNER_OID, "encoding": UTF8, "datlocprovider": "c",
        "datcollate": "C", "datctype": "C", "datallowconn": true, "datconnlimit": -1,
        "dattablespace": TABLESPACE_OID,
    })]
}

fn collations(_: &Snapshot) -> Vec<Json> {
    let row = |(oid, name, provider)| {
        json!({
            "oid": oid, "collname": name, "collprovider": provider, "collnamespace": CATALOG_OID,
            "collowner": OWNER_OID, "collisdeterministic": true, "collencoding": -1,
        })
    };
    [(DEFAULT_COLLATION, "default", "d"), (950, "C", "c"), (951, "POSIX", "c")].map(row).into()
}

/// The owner of all tables, and the user of the session. Other users stay hidden.
pub(super) fn role_names(snapshot: &Snapshot) -> impl Iterator<Item = (u32, &str)> {
    let user = snapshot.user().filter(|it| *it != DATABASE).map(|it| (USER_OID, it));
    [(OWNER_OID, DATABASE)].into_iter().chain(user)
}

fn roles(snapshot: &Snapshot) -> Vec<Json> {
    let rows = role_names(snapshot).map(|(oid, name)| {
        json!({
            "oid": oid, "rolname": name, "rolcanlogin": snapshot.user() == Some(name), "rolinherit": true,
            "rolsuper": false, "rolcreaterole": false, "rolcreatedb": false, "rolreplication": false,
            "rolbypassrls": false, "rolconnlimit": -1,
        })
    });
    rows.collect()
}

fn users(snapshot: &Snapshot) -> Vec<Json> {
    let rows = role_names(snapshot).filter(|it| snapshot.user() == Some(it.1)).map(|(oid, name)| {
        json!({
            "usesysid": oid, "usename": name, "usecreatedb": false, "usesuper": false, "userepl": false,
            "usebypassrls": false,
        })
    });
    rows.collect()
}

fn settings(snapshot: &Snapshot) -> Vec<Json> {
    let rows = snapshot.settings.iter().map(|(name, value)| {
        let spelled = SPELLINGS.into_iter().find(|it| it.eq_ignore_ascii_case(name));
        json!({ "name": spelled.unwrap_or(name), "setting": value, "pending_restart": false })
    });
    rows.collect()
}

fn keywords(_: &Snapshot) -> Vec<Json> {
    let words =
        KEYWORDS.iter().flat_map(|(code, words)| words.split(' ').map(move |it| (code, it)));
    words.map(|(code, word)| json!({ "word": word, "catcode": code })).collect()
}
