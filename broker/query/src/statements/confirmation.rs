//! Asks for the consent to statements that replace a pipeline or lose history.

use vltava_sql::response::{Confirmation, Line, Request};
use vltava_statements::Preview;

use super::Runner;
use crate::session::Stop;

impl<'a> Runner<'a> {
    /// The token with which the client has confirmed the statement with this index.
    pub(super) fn token(&self, index: usize) -> Option<&'a str> {
        let confirmed = self.request.confirmed.as_ref().filter(|it| it.statement == index);
        confirmed.map(|confirmed| confirmed.token.as_str())
    }

    /// Call this before a statement drops these pipelines or materialized views. If that loses history and is
    /// not confirmed, it returns the line with which the response must end instead.
    pub(super) fn confirm_drop(&self, index: usize, names: &[&str]) -> Result<Option<Line>, Stop> {
        let preview =
            self.session.wait(self.session.sql().preview_drop(names, self.token(index)))?;
        Ok(preview.map(|preview| ask(index, preview)))
    }
}

/// The line that asks the client to confirm the statement with this index.
pub(super) fn ask(index: usize, Preview { notes, token, .. }: Preview) -> Line {
    Line::Confirm { changes: notes, confirmed: Confirmation { statement: index, token } }
}

/// Scripts confirm every preview by sending its token back, so a loss needs more than that.
pub(super) fn check_loss_is_accepted(request: &Request) -> Result<(), Stop> {
    if request.confirmed.as_ref().is_some_and(Confirmation::loses_history) && !request.accept_loss {
        return Err(Stop::failed(
            "the confirmed statement loses history, and has not run",
            "to accept that, use `vltava sql --accept-loss`, or set accept_loss in the request",
        ));
    }
    Ok(())
}
