//! Errors and notices, and the lines of a response that become them.

use pgwire::messages::response::{ErrorResponse, NoticeResponse};
use vltava_sql::response::Line;
use vltava_sql::{Span, SqlError, SqlState};

use super::{Session, error};
use crate::messages::fields;

impl Session {
    pub(super) fn send_error(&mut self, error: &SqlError) {
        let mut fields = fields("ERROR", error.state.code(), &error.message, &error.help);
        let position = self.text.as_deref().and_then(|text| position(text, error.span));
        fields.extend(position.map(|it| (b'P', it.to_string())));
        if error.state == SqlState::StaleStatement {
            // JDBC prepares a cached statement again only if the error names this routine.
            fields.push((b'R', "RevalidateCachedQuery".to_owned()));
        }
        self.connection.send(&ErrorResponse::new(fields));
    }

    pub(super) fn warn(&mut self, message: &str) {
        if self.settings.get("client_min_messages") != "error" {
            self.connection.send(&NoticeResponse::new(fields("WARNING", "01000", message, "")));
        }
    }

    pub(super) fn notify(&mut self, message: &str) {
        if !matches!(self.settings.get("client_min_messages"), "warning" | "error") {
            self.connection.send(&NoticeResponse::new(fields("NOTICE", "00000", message, "")));
        }
    }

    /// Passes on a line that is not a row. Fails if the statement has failed.
    pub(super) fn report(&mut self, line: Option<Line>) -> Result<(), SqlError> {
        match line {
            Some(Line::Message(message)) => self.notify(&message),
            Some(Line::Warning(message)) => self.warn(&message),
            Some(Line::Summary(_) | Line::Columns(_) | Line::Following {}) => {}
            Some(Line::Confirm { changes, confirmed }) => {
                let what = if confirmed.loses_history() {
                    "losing history"
                } else {
                    "replacing the pipeline"
                };
                return Err(error(
                    SqlState::ObjectNotInPrerequisiteState,
                    format!("{what} needs a confirmation:\n{}", changes.join("\n")),
                    format!(
                        "run SET vltava.confirm = '{}', and then the same statement again",
                        confirmed.token
                    ),
                ));
            }
            Some(Line::Error(error)) => return Err(error),
            Some(Line::Row(_) | Line::Change(_) | Line::Rejected(_) | Line::End {}) | None => {
                return Err(error(
                    SqlState::InternalError,
                    "the statement has ended unexpectedly",
                    "",
                ));
            }
        }
        Ok(())
    }
}

/// The number of a span's first character in the text, from 1.
fn position(text: &str, span: Span) -> Option<usize> {
    let lines = text.split_inclusive('\n').take((span.line as usize).checked_sub(1)?);
    Some(lines.map(|line| line.chars().count()).sum::<usize>() + span.column as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_counts_the_characters_of_earlier_lines() {
        let text = "SHOW \"žluť\";\r\nCLOSE 7";
        let span = vltava_sql::parse(text).unwrap_err().span;
        assert_eq!(position(text, span), Some(text.chars().count()));
        assert_eq!(position(text, Span::default()), None);
    }
}
