//! The checks of `COPY`. Otherwise, `COPY FROM` is an `INSERT` whose rows come as data.

use vltava_sql::SqlState;
use vltava_sql::ast::{SessionStatement, Statement};
use vltava_sql::response::Request;

use super::prepared::{Options, Prepared};
use super::{Runner, write};
use crate::session::{Session, Stop};

/// Makes all checks of a statement that has no data yet, and returns the number of its columns.
pub(crate) fn check(session: &mut Session, prepared: &Prepared) -> Result<usize, Stop> {
    write::stage(session, prepared, &[], &Options::default(), 0)?;
    Ok(Runner::new(session, &Request::default()).bind_write(&prepared.statement)?.column_count())
}

/// Fails if a statement of a request without a connection is a `COPY`.
pub(super) fn reject_without_connection(statement: &Statement) -> Result<(), Stop> {
    let help = match statement {
        Statement::Session(SessionStatement::CopyTo { .. }) => {
            "use psql's \\copy there, or write SELECT"
        }
        Statement::Session(SessionStatement::CopyFrom(_)) => {
            "use psql's \\copy there, or write the rows with INSERT or `vltava produce`"
        }
        _ => return Ok(()),
    };
    Err(Stop::failed_with(SqlState::FeatureNotSupported, "only the PostgreSQL port has COPY", help))
}
