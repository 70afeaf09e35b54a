//! Text to trees, within limits.
//!
//! `sqlparser` reads tokens and expressions. Statements and clauses are read here, from the same tokens, so a
//! clause that the dialect lacks is an unexpected word and can never be ignored.
//!
//! ```text
//! tokens        the tokens of a text; only the words that our expressions use remain keywords
//! qualifiers    removes `pg_catalog.` and the like from them
//! hints         the error for an unexpected token, with what to write instead
//! dialect       what `sqlparser` may do: PostgreSQL's precedence, and a bounded amount of work
//! expression    its trees to ours
//! cursor        the place in the tokens
//! pattern, relation, grouping, query, copy, session, set_config, views, write, statement, long_insert
//! ```
//!
//! **Invariant:** the time is linear in the text, and every tree is shallow enough for recursion on a stack
//! of 2 MiB.

use crate::ast::{Query, Statement};
use crate::error::{SqlError, SqlState};

mod copy;
mod cursor;
mod dialect;
mod expression;
mod grouping;
mod hints;
mod long_insert;
mod pattern;
mod qualifiers;
mod query;
mod relation;
mod session;
mod set_config;
mod statement;
#[cfg(test)]
mod tests;
mod tokens;
mod views;
mod write;

pub use long_insert::INSERT_BYTES_MAX;
pub(crate) use long_insert::parse_rows;
pub(crate) use qualifiers::{as_oid, object_type};
pub(crate) use query::{query_of, select_all_of};
pub use tokens::{TEXT_BYTES_MAX, is_complete};

/// The words of the dialect, for completion.
#[rustfmt::skip]
pub const KEYWORDS: &[&str] = &[
    "AND", "ARRAY", "AS", "ASC", "AT TIME ZONE", "BETWEEN", "CASE", "CAST", "CHANGES", "CREATE", "DATABASE",
    "DEFINE", "DESC", "DESCRIBE", "DISTINCT", "DROP", "ELSE", "EMIT CHANGES", "END", "EXPLAIN", "FALSE",
    "FILTER", "FROM", "FULL JOIN", "GROUP BY", "HAVING", "HOP", "IF EXISTS", "ILIKE", "IN", "INSERT INTO",
    "INTERVAL", "IS", "JOIN", "LEFT JOIN", "LIKE", "LIMIT", "MATCH_RECOGNIZE", "MEASURES", "NOT", "NULL",
    "ON", "OR", "ORDER BY", "OVER", "PARTITION BY", "PATTERN", "PAUSE", "PIPELINE", "PIPELINES", "REBUILD",
    "REPLACE", "RESUME", "RIGHT JOIN", "SELECT", "SESSION", "SHOW", "TABLE", "THEN", "TOPICS", "TRUE",
    "TUMBLE", "UNION ALL", "UNNEST", "WHEN", "WHERE", "WITH", "WORKER",
    "EXCEPT", "EXISTS", "INTERSECT", "LATERAL", "PRIMARY KEY", "QUALIFY", "USING", "WINDOW", "WITHIN GROUP",
    "FLUSH", "REFRESH",
    "DEFAULT", "DELETE FROM", "SET", "TRUNCATE", "UPDATE", "VALUES",
    "CASCADE", "MATERIALIZED VIEW", "RENAME TO", "VIEW",
];

/// Parses statements that are separated by semicolons. Spans count from the start of `text`, which may have
/// [`TEXT_BYTES_MAX`] bytes, or [`INSERT_BYTES_MAX`] if it has only an `INSERT … VALUES`.
pub fn parse(text: &str) -> Result<Vec<Statement>, SqlError> {
    if let Some(insert) = long_insert::parse(text).map_err(as_syntax_error)? {
        return Ok(vec![insert]);
    }
    let tokens = tokens::tokenize(text).map_err(as_syntax_error)?;
    let dialect = dialect::Vltava::new(tokens.len());
    cursor::Cursor::new(text, &dialect, tokens).statements().map_err(as_syntax_error)
}

/// Parses the query of a view, with `lines` added to each of its lines.
pub(crate) fn parse_view(text: &str, lines: u32) -> Result<Query, SqlError> {
    let mut tokens = tokens::tokenize(text)?;
    for token in &mut tokens {
        token.span.start.line += u64::from(lines);
        token.span.end.line += u64::from(lines);
    }
    let dialect = dialect::Vltava::new(tokens.len());
    cursor::Cursor::new(text, &dialect, tokens).query()
}

/// Makes an error a syntax error, unless it has a more specific SQLSTATE.
fn as_syntax_error(error: SqlError) -> SqlError {
    if error.state == SqlState::default() { error.with_state(SqlState::SyntaxError) } else { error }
}
