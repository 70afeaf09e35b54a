//! The error for an unexpected token. If it starts something that other dialects have, the error says what to
//! write instead.

use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::tokens::{is_reserved, span_of, starts_with};
use crate::error::{SqlError, SqlState};

const PIPELINE: &str = "write CREATE PIPELINE name AS INSERT INTO topic SELECT …";
const UNDECLARED: &str = "streams are not declared: read a topic as FROM orders, and write \
    one with CREATE PIPELINE name AS INSERT INTO topic SELECT …";
const SEPARATE: &str =
    "begin a statement with it, and put any WITH into its query or into a subquery";
const WINDOWS: &str = "write FROM TUMBLE(orders, _time, INTERVAL '1 minute'), or HOP or SESSION, and add \
    window_start to GROUP BY";

/// The first tokens, of which `|` separates alternatives; what they start; and what to write instead.
const HINTS: &[(&str, &str, &str)] = &[
    (
        "create stream|create or replace stream|create source",
        "CREATE STREAM or CREATE SOURCE",
        UNDECLARED,
    ),
    ("create temporary|create temp", "temporary table", "write CREATE TABLE, or a query of WITH"),
    ("create sink", "CREATE SINK", PIPELINE),
    (
        "create view|create or replace view",
        "plan of a plain view",
        "explain a SELECT from the view",
    ),
    ("create recursive", "recursive view", "write each level as a JOIN"),
    (
        "create topic",
        "CREATE TOPIC",
        "run `vltava topic create`; a pipeline creates the topics that it writes",
    ),
    (
        "create function",
        "CREATE FUNCTION",
        "use the built-in functions, or write the pipeline in Rust",
    ),
    ("insert into|delete from", "INSERT or DELETE in this place", SEPARATE),
    ("update|truncate", "UPDATE or TRUNCATE in this place", SEPARATE),
    ("alter table", "ALTER TABLE", "declare it again with CREATE OR REPLACE TABLE"),
    (
        "alter view|alter materialized",
        "such ALTER",
        "write CREATE OR REPLACE with the new definition, or ALTER VIEW name RENAME TO name",
    ),
    ("alter", "ALTER", "write CREATE OR REPLACE PIPELINE with the new statement"),
    (
        "drop stream|drop topic|terminate",
        "such statement",
        "write DROP PIPELINE name, or run `vltava topic delete`",
    ),
    ("show streams|show tables|list", "such list", "write SHOW TOPICS or SHOW PIPELINES"),
    ("show views|show materialized", "such list", "write SHOW TOPICS, which also lists the views"),
    ("show queries|show jobs", "such list", "write SHOW PIPELINES"),
    (
        "describe pipeline|show create|show pipeline",
        "statement that shows one pipeline",
        "run `vltava pipeline describe NAME` for its text and its progress, or write SHOW PIPELINES",
    ),
    (
        "describe topic|describe table|describe stream",
        "such DESCRIBE",
        "write DESCRIBE and the topic alone",
    ),
    (
        "explain analyze|explain analyse|explain verbose|explain ( analyze|explain ( verbose|\
         explain ( format|explain ( costs|explain ( buffers|explain ( settings|explain ( timing|\
         explain ( summary|explain ( wal",
        "EXPLAIN with options",
        "write EXPLAIN alone, which shows the plan and does not run it",
    ),
    (
        "create unique index",
        "UNIQUE index",
        "leave out UNIQUE: only a table's key can have an index",
    ),
    ("merge into", "MERGE", "INSERT replaces the row that has the same primary key"),
    ("listen|notify", "LISTEN or NOTIFY", "a cursor for a query with EMIT CHANGES follows a topic"),
    ("prepare|execute", "PREPARE or EXECUTE", "let the driver prepare the statement"),
    (
        "grant|revoke|create user|create role|drop user|drop role",
        "statement for users or permissions",
        "run `vltava user` or `vltava acl`",
    ),
    (
        "create schema|create database|drop schema|drop database",
        "other schema or database",
        "start the names of related topics with the same prefix",
    ),
    (
        "for update|for share|for no key|for key share|lock",
        "locking",
        "leave it out, and compute a new value in UPDATE, as in SET n = n + 1, which loses no other write",
    ),
    (
        "vacuum|analyze|reindex|checkpoint|comment on|call|do|create extension|\
         create sequence|create trigger|create type|create procedure",
        "such statement",
        "docs/reference/sql.md lists all statements",
    ),
    ("print", "PRINT", "write SELECT * FROM topic EMIT CHANGES"),
    ("use", "USE", "leave it out: there is only one database"),
    ("if not exists", "IF NOT EXISTS", "write CREATE OR REPLACE PIPELINE"),
    ("window tumbling|window hopping|window session", "WINDOW clause", WINDOWS),
    (
        "table ( cumulate (",
        "CUMULATE",
        "write TUMBLE(orders, _time, INTERVAL '1 day') in a pipeline WITH (emit = 'updates')",
    ),
    ("descriptor (", "DESCRIPTOR in this place", WINDOWS),
    ("groups|exclude", "such window frame", "write ROWS or RANGE with two bounds"),
    ("ignore nulls|respect nulls", "IGNORE NULLS or RESPECT NULLS", "remove those rows with WHERE"),
    (
        "group by distinct|group by all rollup|group by all cube|group by all grouping",
        "DISTINCT or ALL after GROUP BY",
        "leave it out; to get each set only once, list them in GROUPING SETS",
    ),
    ("rows from (", "ROWS FROM", "call the functions in the columns of a SELECT"),
    ("with ties", "WITH TIES", "write QUALIFY rank() OVER (ORDER BY …) <= 10"),
    (
        "emit final|emit on",
        "such EMIT",
        "leave it out: a window gives its result once, when it closes",
    ),
    (
        "emit changes",
        "EMIT CHANGES in this place",
        "put it at the end of a SELECT; a pipeline needs none",
    ),
    (
        "partition by",
        "PARTITION BY in this place",
        "name the key in the columns: SELECT customer AS _key, …",
    ),
    (
        "within",
        "WITHIN",
        "in a join, write AND b._time BETWEEN a._time AND a._time + INTERVAL '10 minutes'; for a pattern, set the pipeline's option within",
    ),
    ("for system_time", "FOR SYSTEM_TIME", "write JOIN TABLE(customers) c ON o.customer = c._key"),
    ("natural", "NATURAL JOIN", "write JOIN … USING (id)"),
    ("except (", "EXCEPT for columns", "name the columns that you want"),
    ("tablesample", "TABLESAMPLE", "write WHERE _offset % 100 = 0"),
    ("into", "SELECT INTO", PIPELINE),
    ("recursive", "recursive query", "write each level as a JOIN"),
    (
        "with ordinality",
        "WITH ORDINALITY in this place",
        "put it after a function that returns rows",
    ),
    ("collate", "COLLATE", "compare lower(a) with lower(b); text is ordered by its bytes"),
    ("all rows", "ALL ROWS PER MATCH", "leave it out, and name what you need in MEASURES"),
    ("isnull", "ISNULL", "write IS NULL"),
    ("rlike|regexp", "such operator", "write name ~ 'pattern'"),
    ("==", "operator ==", "write ="),
    ("<=>", "operator <=>", "write IS NOT DISTINCT FROM"),
    ("&&|!", "such operator", "write AND, OR or NOT"),
    ("&|<<|>>|#|@|~", "such operator", "use arithmetic, such as div(flags, 4) % 2"),
    ("`", "quoting with `", "write a name in \" quotes, and a text in ' quotes"),
    (
        "[ ]",
        "type of arrays in this place",
        "write a plain type with one dimension, such as numeric[]",
    ),
    (". *", "* in this place", "name the fields, such as address.city"),
    ("{", "literal for objects", "write jsonb_build_object('name', value)"),
];

/// The error for the token at `index`, where the parser needs what `expected` says.
pub(super) fn unexpected(parser: &Parser<'_>, index: usize, expected: &str) -> SqlError {
    let found = parser.token_at(index);
    let span = span_of(found.span);
    if let Some(error) = lacking(parser, index) {
        return error;
    }
    let help = format!("write {expected}");
    match &found.token {
        Token::EOF | Token::SemiColon => SqlError::new(span, "the statement ends too early", help),
        Token::SingleQuotedString(_) => SqlError::new(span, "a text is not expected here", help),
        word if is_reserved(word) && expected.contains("a name") => SqlError::new(
            span,
            format_args!("{word} is a reserved word"),
            format_args!("{help}; if the name is {word}, write \"{word}\""),
        ),
        other => SqlError::new(span, format_args!("{other} is not expected here"), help),
    }
}

/// The error for the tokens from `index` on, if they start something that the dialect lacks.
pub(super) fn lacking(parser: &Parser<'_>, index: usize) -> Option<SqlError> {
    let is_here = |start| starts_with((index..).map(|at| parser.token_at(at)), start);
    let (_, what, help) = HINTS.iter().find(|(starts, ..)| starts.split('|').any(is_here))?;
    Some(
        SqlError::new(
            span_of(parser.token_at(index).span),
            format_args!("there is no {what}"),
            help,
        )
        .with_state(SqlState::FeatureNotSupported),
    )
}
