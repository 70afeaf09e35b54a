//! A pipeline over tables equals its query and PostgreSQL, whatever the history. Only `chains`, `port` and
//! `typed` need a broker.

pub(crate) mod chains;
mod history;
mod log;
pub(crate) mod materialized;
mod pipeline;
pub(crate) mod port;
pub(crate) mod random;
pub(crate) mod rows;
mod statements;
pub(crate) mod tpch;
pub(crate) mod typed;

/// Runs statements in one session of PostgreSQL, and returns the first column of their rows.
pub(crate) type Postgres<'a> = dyn FnMut(&str) -> Result<Vec<String>, String> + 'a;

type Checked<T = ()> = Result<T, Box<dyn std::error::Error>>;
