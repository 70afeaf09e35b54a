//! The functions and the casts of the catalog. A pipeline cannot use them, because their results may change.
//!
//! A value of a type such as `regclass` is the name of its object. The parser converts it to an OID where it
//! is compared, and each function that takes a table accepts both.

use super::identifiers::{folded, quote, split};
use super::rows::role_names;
use super::{
    DATABASE, RELATIONS, Relation, SCHEMA, SCHEMA_OID, SCHEMAS, Snapshot, Table, UTF8, types,
};
use crate::ast::{Call, TypeName};
use crate::column::ColumnType::{self, Array, BigInt, Boolean, Integer, Text};
use crate::expr::to_bool;
use crate::value::{Arena, Failure, Value};

/// Clients choose their statements by this version of PostgreSQL.
const VERSION: &str = concat!("PostgreSQL 15.0 (Vltava ", env!("CARGO_PKG_VERSION"), ")");

type Outcome<'a> = Result<Value<'a>, Failure>;
pub(crate) type Body = for<'s, 'a> fn(Args<'s, 'a>) -> Outcome<'a>;

/// What a function needs of a [`Snapshot`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reads {
    Nothing,
    Tables,
    Sizes,
}

/// Its names, the least and the most arguments, the type of its result, what it reads, and its body. The
/// result is NULL if the first argument is.
type Function = (&'static str, [usize; 2], ColumnType, Reads, Body);

#[rustfmt::skip]
const FUNCTIONS: &[Function] = &[
    ("version", [0, 0], Text, Reads::Nothing, |_| Ok(Value::Text(VERSION))),
    ("current_database", [0, 0], Text, Reads::Nothing, |_| Ok(Value::Text(DATABASE))),
    ("current_schema", [0, 0], Text, Reads::Nothing, |_| Ok(Value::Text(SCHEMA))),
    ("current_schemas", [1, 1], Array(&Text), Reads::Nothing, |args| {
        let has_implicit = to_bool(args.values[0]) == Some(true);
        Ok(Value::Json(if has_implicit { r#"["pg_catalog","public"]"# } else { r#"["public"]"# }))
    }),
    ("current_setting", [1, 2], Text, Reads::Tables, current_setting),
    ("getdatabaseencoding", [0, 0], Text, Reads::Nothing, |_| Ok(Value::Text("UTF8"))),
    ("pg_encoding_to_char", [1, 1], Text, Reads::Nothing, |args| {
        Ok(Value::Text(if args.integer(0)? == UTF8 { "UTF8" } else { "" }))
    }),
    ("pg_char_to_encoding", [1, 1], Integer, Reads::Nothing, |args| {
        Ok(Value::integer(if args.text(0)?.eq_ignore_ascii_case("UTF8") { UTF8 } else { -1 }))
    }),
    // All schemas are in the search path, and none is temporary.
    ("pg_table_is_visible pg_type_is_visible pg_function_is_visible pg_collation_is_visible \
      pg_operator_is_visible pg_opclass_is_visible pg_opfamily_is_visible pg_conversion_is_visible \
      pg_statistics_obj_is_visible", [1, 1], Boolean, Reads::Nothing, |_| Ok(Value::Bool(true))),
    ("pg_is_other_temp_schema pg_relation_is_publishable", [1, 1], Boolean, Reads::Nothing, |_| {
        Ok(Value::Bool(false))
    }),
    ("pg_my_temp_schema", [0, 0], BigInt, Reads::Nothing, |_| Ok(Value::integer(0))),
    ("pg_is_in_recovery", [0, 0], Boolean, Reads::Nothing, |_| Ok(Value::Bool(false))),
    // No session can hold such a lock. The result is PostgreSQL's text for `void`.
    ("pg_advisory_unlock_all", [0, 0], Text, Reads::Nothing, |_| Ok(Value::Text(""))),
    ("pg_tablespace_location", [1, 1], Text, Reads::Nothing, |_| Ok(Value::Text(""))),
    // These describe kinds of objects that do not exist here.
    ("obj_description col_description shobj_description pg_get_serial_sequence pg_get_function_result \
      pg_get_function_arguments pg_get_function_identity_arguments pg_get_function_sqlbody \
      pg_get_functiondef pg_get_statisticsobjdef_columns pg_get_partkeydef pg_get_triggerdef \
      pg_get_ruledef", [1, 2], Text, Reads::Nothing, |_| Ok(Value::Null)),
    // The catalog has an expression as its text.
    ("pg_get_expr", [2, 3], Text, Reads::Nothing, |args| Ok(args.values[0])),
    ("pg_get_userbyid", [1, 1], Text, Reads::Tables, user_name),
    ("pg_get_viewdef", [1, 2], Text, Reads::Tables, |args| {
        Ok(args.result(args.table(0)?.and_then(Table::query_text)))
    }),
    ("pg_get_indexdef", [1, 3], Text, Reads::Tables, index_definition),
    ("pg_get_constraintdef", [1, 2], Text, Reads::Tables, |args| {
        let table = args.snapshot.table_of_key(args.oid(0)?);
        Ok(args.result(table.map(|it| format!("PRIMARY KEY ({})", it.key_list()))))
    }),
    ("format_type", [2, 2], Text, Reads::Nothing, format_type),
    ("to_regtype", [1, 1], Text, Reads::Nothing, |args| {
        Ok(args.result(types::oid_of(args.text(0)?).and_then(|oid| types::format(oid, -1))))
    }),
    ("to_regclass", [1, 1], Text, Reads::Tables, |args| {
        let oid = relation_oid(args.snapshot, args.text(0)?);
        Ok(args.result(oid.and_then(|oid| relation_name(args.snapshot, oid))))
    }),
    ("has_table_privilege has_any_column_privilege", [2, 3], Boolean, Reads::Tables, table_privilege),
    ("has_schema_privilege", [2, 3], Boolean, Reads::Tables, |args| {
        let is_public = args.schema(args.values.len() - 2)? == SCHEMA_OID;
        args.has_privilege(&|name| match name {
            "usage" => Ok(true),
            "create" if is_public => Err(Failure::new(
                "it is not supported to ask for CREATE, because that permission depends on the name of \
                 the table; `vltava acl list` shows it",
            )),
            "create" => Ok(false),
            _ => Err(no_privilege()),
        })
    }),
    ("has_database_privilege", [2, 3], Boolean, Reads::Tables, |args| {
        args.has_privilege(&|name| match name {
            "connect" => Ok(true),
            "create" | "temp" | "temporary" => Ok(false),
            _ => Err(no_privilege()),
        })
    }),
    ("pg_table_size pg_relation_size pg_total_relation_size", [1, 1], BigInt, Reads::Sizes, |args| {
        Ok(size(args.table(0)?.and_then(|it| it.bytes.get().copied())))
    }),
    ("pg_database_size", [1, 1], BigInt, Reads::Sizes, |args| {
        let readable = args.snapshot.tables.iter().filter(|it| it.is_readable);
        args.arena.charge(args.snapshot.tables.len())?;
        Ok(size(readable.map(|it| it.bytes.get()).sum()))
    }),
    ("pg_size_pretty", [1, 1], Text, Reads::Nothing, pretty_size),
    ("quote_ident", [1, 1], Text, Reads::Nothing, |args| Ok(args.result(Some(quote(args.text(0)?))))),
    ("parse_ident", [1, 1], Array(&Text), Reads::Nothing, |args| {
        let parts = split(args.text(0)?).ok_or_else(|| Failure::new("the text is not a valid name"))?;
        Ok(args.array(&parts.iter().map(folded).collect()))
    }),
    ("array_lower", [2, 2], Integer, Reads::Nothing, |args| bound(args, |_| 1)),
    ("array_upper", [2, 2], Integer, Reads::Nothing, |args| bound(args, |count| count)),
    // This is the operator `&`.
    ("int8and", [2, 2], BigInt, Reads::Nothing, |args| match args.values[1] {
        Value::Null => Ok(Value::Null),
        _ => Ok(Value::integer(args.integer(0)? & args.integer(1)?)),
    }),
];

/// The result type of the function that a call means, what it reads, and its body.
pub(crate) fn find(call: &Call) -> Option<(ColumnType, Reads, Body)> {
    let found = FUNCTIONS.iter().find(|(names, [least, most], ..)| {
        (*least..=*most).contains(&call.args.len())
            && names.split(' ').any(|it| it == call.name.text)
    });
    found.map(|&(_, _, ty, reads, body)| (ty, reads, body))
}

/// The result type of a cast to a type that only the catalog has.
pub(crate) fn cast_type(to: &TypeName) -> Option<ColumnType> {
    let is_known = match to.name.text.trim_end_matches("[]") {
        "oid" | "name" | "regclass" | "regtype" | "regnamespace" | "regproc" | "regprocedure" => {
            true
        }
        "char" => to.name.is_quoted(),
        _ => false,
    };
    types::column_type(&to.name.text).filter(|_| is_known && to.args.is_empty())
}

/// The cast to a type such as `regclass`. It gives the OID of the object, or else its name.
pub(crate) fn object_cast(to: &str, gives_oid: bool) -> Option<(Reads, Body)> {
    Some(match (to, gives_oid) {
        ("regclass", true) => (Reads::Tables, |args| Ok(number(args.relation(0)?))),
        ("regclass", false) => (Reads::Tables, |args| {
            let oid = args.relation(0)?;
            Ok(args.name(oid, relation_name(args.snapshot, oid)))
        }),
        ("regtype", true) => (Reads::Nothing, |args| Ok(number(args.ty(0)?))),
        ("regtype", false) => (Reads::Nothing, |args| {
            let oid = args.ty(0)?;
            Ok(args.name(oid, types::format(oid, -1)))
        }),
        ("regtype[]", false) => (Reads::Nothing, type_names),
        ("regnamespace", true) => (Reads::Nothing, |args| Ok(number(args.schema(0)?))),
        ("regnamespace", false) => (Reads::Nothing, |args| {
            let oid = args.schema(0)?;
            Ok(args.name(oid, SCHEMAS.iter().find(|it| it.0 == oid).map(|it| it.1.to_owned())))
        }),
        _ => return None,
    })
}

/// The arguments of a call.
#[derive(Clone, Copy)]
pub(crate) struct Args<'s, 'a> {
    pub(crate) values: &'s [Value<'a>],
    pub(crate) snapshot: &'s Snapshot,
    pub(crate) arena: &'a Arena,
}

impl<'s, 'a> Args<'s, 'a> {
    fn text(self, at: usize) -> Result<&'a str, Failure> {
        match self.values[at] {
            Value::Text(text) => Ok(text),
            other => Err(Failure::new(format_args!("{} is not a text", other.described()))),
        }
    }

    /// A parameter without a type is a text.
    fn integer(self, at: usize) -> Result<i64, Failure> {
        let integer = match self.values[at] {
            Value::Number(number) => number.to_i64(),
            Value::Text(text) => text.parse().ok(),
            _ => None,
        };
        integer.ok_or_else(|| Failure::new("a whole number is needed here"))
    }

    fn oid(self, at: usize) -> Result<u32, Failure> {
        let oid = u32::try_from(self.integer(at)?);
        oid.map_err(|_| Failure::new("the number is out of range for an OID"))
    }

    /// An argument that is an OID, or the name of an object of this kind.
    fn object(
        self,
        at: usize,
        kind: &str,
        find: &dyn Fn(&str) -> Option<u32>,
    ) -> Result<u32, Failure> {
        match self.values[at] {
            Value::Text("-") => Ok(0),
            Value::Text(name) if name.parse::<i64>().is_err() => find(name).ok_or_else(|| {
                let name = &name[..name.floor_char_boundary(300)];
                Failure::new(format_args!("there is no {kind} {name}"))
            }),
            _ => self.oid(at),
        }
    }

    fn relation(self, at: usize) -> Result<u32, Failure> {
        self.object(at, "relation", &|name| relation_oid(self.snapshot, name))
    }

    fn table(self, at: usize) -> Result<Option<&'s Table>, Failure> {
        Ok(self.snapshot.table(self.relation(at)?))
    }

    fn ty(self, at: usize) -> Result<u32, Failure> {
        self.object(at, "type", &types::oid_of)
    }

    fn schema(self, at: usize) -> Result<u32, Failure> {
        self.object(at, "schema", &|text| {
            let [name] = &split(text)?[..] else { return None };
            SCHEMAS.iter().find(|it| it.1 == folded(name)).map(|it| it.0)
        })
    }

    /// For the arguments `[user,] object, privileges`: whether the user has any of these privileges. Nobody
    /// can pass one on, because there is no `GRANT`.
    fn has_privilege(self, has: &dyn Fn(&str) -> Result<bool, Failure>) -> Outcome<'a> {
        if self.values.contains(&Value::Null) {
            return Ok(Value::Null);
        }
        if self.values.len() == 3 && self.snapshot.user() != Some(self.text(0)?) {
            return Err(Failure::new("it is not supported for other users; leave the user out"));
        }
        let list = self.text(self.values.len() - 1)?.to_ascii_lowercase();
        let mut has_any = false;
        for written in list.split(',').map(str::trim) {
            let passed_on = written.strip_suffix(" with grant option");
            has_any |= has(passed_on.unwrap_or(written))? && passed_on.is_none();
        }
        Ok(Value::Bool(has_any))
    }

    fn result(self, text: Option<String>) -> Value<'a> {
        text.map_or(Value::Null, |text| Value::Text(self.arena.text(&text)))
    }

    /// As in PostgreSQL, an OID without an object is written as a number.
    fn name(self, oid: u32, name: Option<String>) -> Value<'a> {
        self.result(name.or_else(|| Some(if oid == 0 { "-".to_owned() } else { oid.to_string() })))
    }

    fn array(self, elements: &serde_json::Value) -> Value<'a> {
        Value::Json(self.arena.text(&elements.to_string()))
    }
}

fn number(oid: u32) -> Value<'static> {
    Value::integer(oid.into())
}

fn size(bytes: Option<u64>) -> Value<'static> {
    bytes.and_then(|it| it.try_into().ok()).map_or(Value::Null, Value::integer)
}

/// The OID of the table, the index or the relation of the catalog that a text names.
fn relation_oid(snapshot: &Snapshot, text: &str) -> Option<u32> {
    let parts = split(text)?;
    let (own, path) = parts.split_last()?;
    let (name, path) = (folded(own), path.iter().map(folded).collect::<Vec<_>>().join("."));
    let built_in = |name: &str| Relation::named(name).map(|it| it.oid);
    let table = || {
        let key = || snapshot.named(name.strip_suffix("_pkey")?).filter(|it| !it.key().is_empty());
        let table = snapshot.named(&own.0).or_else(|| snapshot.named(&name));
        table.map(|it| it.oid).or_else(|| key().map(|it| it.key_oid))
    };
    match path.strip_prefix("vltava.").unwrap_or(&path) {
        "" => built_in(&name).or_else(table),
        SCHEMA => table(),
        "pg_catalog" => built_in(&name),
        schema => built_in(&format!("{schema}.{name}")),
    }
}

fn relation_name(snapshot: &Snapshot, oid: u32) -> Option<String> {
    let table = snapshot.table(oid).map(|it| it.name.clone());
    let Some(name) = table.or_else(|| snapshot.table_of_key(oid).map(Table::key_name)) else {
        return RELATIONS.iter().find(|it| it.oid == oid && oid != 0).map(|it| it.name.clone());
    };
    let schema = if Relation::named(&name).is_some() { "public." } else { "" };
    Some(format!("{schema}{}", quote(&name)))
}

fn no_privilege() -> Failure {
    Failure::new("there is no privilege with this name for such an object")
}

/// Everybody may read the relations of the catalog.
fn table_privilege<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let oid = args.relation(args.values.len() - 2)?;
    let (is_readable, is_writable) = match args.snapshot.table(oid) {
        Some(table) => (table.is_readable, table.is_writable),
        None if relation_name(args.snapshot, oid).is_none() => return Ok(Value::Null),
        None => (args.snapshot.table_of_key(oid).is_none(), false),
    };
    args.has_privilege(&|name| match name {
        "select" => Ok(is_readable),
        "insert" | "update" | "delete" | "truncate" => Ok(is_writable),
        "references" | "trigger" => Ok(false),
        _ => Err(no_privilege()),
    })
}

fn current_setting<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let value = args.snapshot.settings.get(&args.text(0)?.to_lowercase());
    if value.is_none() && args.values.get(1) != Some(&Value::Bool(true)) {
        return Err(Failure::new("there is no setting with this name"));
    }
    Ok(args.result(value.cloned()))
}

fn user_name<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let oid = args.oid(0)?;
    let name = role_names(args.snapshot).find(|it| it.0 == oid).map(|it| it.1.to_owned());
    Ok(args.result(name.or_else(|| Some(format!("unknown (OID={oid})")))))
}

/// The statement of an index, or with a position, the name of that column.
fn index_definition<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let table = args.snapshot.table_of_key(args.relation(0)?);
    let position = if args.values.len() > 1 { args.integer(1)? } else { 0 };
    Ok(args.result(table.map(|table| match usize::try_from(position) {
        Ok(0) => table.index_statement(args.values.get(2) != Some(&Value::Bool(true))),
        position => {
            position.ok().and_then(|it| table.key().get(it - 1)).map_or_default(|it| quote(it))
        }
    })))
}

fn format_type<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let oid = args.ty(0)?;
    let modifier = if args.values[1].is_null() { -1 } else { args.integer(1)?.max(-1) };
    let unknown = || Some(if oid == 0 { "-" } else { "???" }.to_owned());
    Ok(args.result(types::format(oid, modifier).or_else(unknown)))
}

fn type_names<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let mut names = Vec::new();
    for element in args.values[0].elements(args.arena)? {
        let oid = Args { values: &[element?], ..args }.ty(0)?;
        names.push(types::format(oid, -1).unwrap_or_else(|| oid.to_string()));
    }
    Ok(args.array(&names.into()))
}

fn pretty_size<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let bytes = args.integer(0)?;
    let (mut amount, mut unit) = (bytes.unsigned_abs(), "bytes");
    for (power, larger) in (1..).zip(["kB", "MB", "GB", "TB", "PB"]) {
        if amount >= 10 << 10 {
            (amount, unit) = ((bytes.unsigned_abs() >> (10 * power - 1)).div_ceil(2), larger);
        }
    }
    Ok(args.result(Some(format!("{}{amount} {unit}", if bytes < 0 { "-" } else { "" }))))
}

/// A bound of the subscripts of an array, from the number of its elements.
fn bound<'a>(args: Args<'_, 'a>, of_count: fn(i64) -> i64) -> Outcome<'a> {
    let count = args.values[0].members('[', args.arena)?.count() as i64;
    let exists = count > 0 && !args.values[1].is_null() && args.integer(1)? == 1;
    Ok(if exists { Value::integer(of_count(count)) } else { Value::Null })
}
