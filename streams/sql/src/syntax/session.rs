//! Statements about the state of a connection: transactions, settings and cursors.

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use crate::ast::{Assignment, SessionStatement};
use crate::error::{SqlError, SqlState};

/// The modes of a transaction, each with the setting and the value for which it stands.
const MODES: [(&str, &str, &str); 8] = [
    ("ISOLATION LEVEL READ UNCOMMITTED", "transaction_isolation", "read uncommitted"),
    ("ISOLATION LEVEL READ COMMITTED", "transaction_isolation", "read committed"),
    ("ISOLATION LEVEL REPEATABLE READ", "transaction_isolation", "repeatable read"),
    ("ISOLATION LEVEL SERIALIZABLE", "transaction_isolation", "serializable"),
    ("READ ONLY", "transaction_read_only", "on"),
    ("READ WRITE", "transaction_read_only", "off"),
    ("DEFERRABLE", "transaction_deferrable", "on"),
    ("NOT DEFERRABLE", "transaction_deferrable", "off"),
];

/// Settings that are also named by keywords.
const SETTING_KEYWORDS: [(&str, &str); 6] = [
    ("TIME ZONE", "timezone"),
    ("TRANSACTION ISOLATION LEVEL", "transaction_isolation"),
    ("SESSION AUTHORIZATION", "session_authorization"),
    ("NAMES", "client_encoding"),
    ("SCHEMA", "search_path"),
    ("ROLE", "role"),
];

/// What connection pools send to undo things that no session can have, each with its command tag.
const WITHOUT_EFFECT: [(&str, &str); 7] = [
    ("UNLISTEN *", "UNLISTEN"),
    ("DISCARD PLANS", "DISCARD PLANS"),
    ("DISCARD SEQUENCES", "DISCARD SEQUENCES"),
    ("DISCARD TEMP", "DISCARD TEMP"),
    ("DISCARD TEMPORARY", "DISCARD TEMP"),
    // No constraint is deferrable.
    ("SET CONSTRAINTS ALL DEFERRED", "SET CONSTRAINTS"),
    ("SET CONSTRAINTS ALL IMMEDIATE", "SET CONSTRAINTS"),
];

const FORWARD_ONLY: &str = "a cursor only moves forward, as in FETCH 100 FROM name";

impl Cursor<'_> {
    /// Parses such a statement, if one comes next.
    pub(super) fn session_statement(&mut self) -> Parsed<Option<SessionStatement>> {
        self.reject_lacking(&["SHOW"])?;
        self.reject(&["MOVE"], FORWARD_ONLY)?;
        Ok(Some(if self.eat_any(&["BEGIN", "START TRANSACTION"]) {
            self.eat_any(&["WORK", "TRANSACTION"]);
            SessionStatement::Begin(self.modes(""))
        } else if self.eat_any(&["COMMIT", "END"]) {
            self.end_of_transaction()?;
            SessionStatement::Commit
        } else if self.eat_any(&["ROLLBACK", "ABORT"]) {
            self.end_of_transaction()?;
            if self.eat_any(&["TO SAVEPOINT", "TO"]) {
                SessionStatement::RollbackTo(self.folded_name()?)
            } else {
                SessionStatement::Rollback
            }
        } else if self.eat("SAVEPOINT") {
            SessionStatement::Savepoint(self.folded_name()?)
        } else if self.eat_any(&["RELEASE SAVEPOINT", "RELEASE"]) {
            SessionStatement::Release(self.folded_name()?)
        } else if let Some((_, tag)) = WITHOUT_EFFECT.into_iter().find(|it| self.eat(it.0)) {
            SessionStatement::NoEffect(tag)
        } else if self.eat("UNLISTEN") {
            self.label()?;
            SessionStatement::NoEffect("UNLISTEN")
        } else if self.sees_set_config() {
            self.setting_calls()?
        } else if self.eat("SET") {
            self.set_statement()?
        } else if self.eat("RESET") {
            SessionStatement::Reset(self.unless_all(Self::setting_name)?)
        } else if self.eat("SHOW") {
            SessionStatement::Show(self.unless_all(Self::setting_name)?)
        } else if self.eat_any(&["DEALLOCATE PREPARE", "DEALLOCATE"]) {
            SessionStatement::Deallocate(self.unless_all(Self::folded_name)?)
        } else if self.eat("DISCARD") {
            self.expect("ALL")?;
            SessionStatement::DiscardAll
        } else if self.eat("DECLARE") {
            self.declare_cursor()?
        } else if self.eat("FETCH") {
            self.fetch_from_cursor()?
        } else if self.eat("COPY") {
            self.copy()?
        } else if self.eat("CLOSE") {
            SessionStatement::Close(self.unless_all(Self::folded_name)?)
        } else {
            return Ok(None);
        }))
    }

    fn eat_any(&mut self, alternatives: &[&str]) -> bool {
        alternatives.iter().any(|words| self.eat(words))
    }

    /// Fails if one of these comes next, which PostgreSQL supports in this place.
    pub(super) fn reject(&self, alternatives: &[&str], help: &str) -> Parsed<()> {
        let Some(words) = alternatives.iter().find(|words| self.sees(words)) else { return Ok(()) };
        let error = SqlError::new(self.span(), format_args!("{words} is not supported here"), help);
        Err(error.with_state(SqlState::FeatureNotSupported))
    }

    fn unless_all(&mut self, name: fn(&mut Self) -> Parsed<String>) -> Parsed<Option<String>> {
        if self.eat("ALL") { Ok(None) } else { name(self).map(Some) }
    }

    /// Parses a name, which is in lower case unless it has quotes.
    fn folded_name(&mut self) -> Parsed<String> {
        let is_quoted = matches!(self.peek(0), Token::Word(word) if word.quote_style.is_some());
        let name = self.label()?.text;
        Ok(if is_quoted { name } else { name.to_ascii_lowercase() })
    }

    fn end_of_transaction(&mut self) -> Parsed<()> {
        self.eat_any(&["WORK", "TRANSACTION"]);
        self.eat("AND NO CHAIN");
        self.reject(
            &["AND CHAIN", "PREPARED"],
            "a transaction ends with a plain COMMIT or ROLLBACK",
        )
    }

    fn modes(&mut self, prefix: &str) -> Vec<Assignment> {
        let mut modes = Vec::new();
        while let Some((_, name, value)) = MODES.into_iter().find(|(words, ..)| self.eat(words)) {
            modes.push(Assignment {
                name: format!("{prefix}{name}"),
                value: Some(value.to_owned()),
            });
            self.eat(",");
        }
        modes
    }

    fn set_statement(&mut self) -> Parsed<SessionStatement> {
        if self.eat("SESSION CHARACTERISTICS AS TRANSACTION") {
            return Ok(SessionStatement::Set { values: self.modes("default_"), is_local: false });
        }
        let is_local = self.eat("LOCAL");
        if !self.sees("SESSION AUTHORIZATION") {
            self.eat("SESSION");
        }
        self.reject(&["CONSTRAINTS", "TRANSACTION SNAPSHOT"], "leave this statement out")?;
        if self.eat("TRANSACTION") {
            return Ok(SessionStatement::Set { values: self.modes(""), is_local: true });
        }
        let has_keywords = SETTING_KEYWORDS.iter().any(|(words, _)| self.sees(words));
        let name = self.setting_name()?;
        if !self.eat_any(&["=", "TO"]) && !has_keywords {
            return Err(self.unexpected("= and a value"));
        }
        let value = if self.eat("DEFAULT") || has_keywords && self.eat("LOCAL") {
            None
        } else if name == "timezone" && self.eat("INTERVAL") {
            let offset = self.setting_value()?;
            self.eat_any(&["HOUR TO MINUTE", "HOUR"]);
            Some(offset)
        } else {
            Some(self.list(Self::setting_value)?.join(", "))
        };
        Ok(SessionStatement::Set { values: vec![Assignment { name, value }], is_local })
    }

    fn setting_name(&mut self) -> Parsed<String> {
        match SETTING_KEYWORDS.into_iter().find(|(words, _)| self.eat(words)) {
            Some((_, name)) => Ok(name.to_owned()),
            None => Ok(self.dotted_name()?.text.to_ascii_lowercase()),
        }
    }

    pub(super) fn setting_value(&mut self) -> Parsed<String> {
        let sign = if !self.eat("+") && self.eat("-") { "-" } else { "" };
        let value = match self.peek(0) {
            Token::Word(_) if sign.is_empty() => return self.folded_name(),
            Token::Number(text, _) | Token::SingleQuotedString(text) => format!("{sign}{text}"),
            _ => return Err(self.unexpected("a value in ' quotes")),
        };
        self.skip_token();
        Ok(value)
    }

    fn declare_cursor(&mut self) -> Parsed<SessionStatement> {
        let name = self.folded_name()?;
        self.eat("NO SCROLL");
        self.reject(&["SCROLL"], FORWARD_ONLY)?;
        self.reject(&["BINARY", "INSENSITIVE", "ASENSITIVE"], "leave it out")?;
        self.expect("CURSOR")?;
        let is_held = !self.eat("WITHOUT HOLD") && self.eat("WITH HOLD");
        self.expect("FOR")?;
        if !self.sees_query() {
            return Err(self.unexpected("SELECT"));
        }
        Ok(SessionStatement::Declare { name, is_held, query: Box::new(self.with_plan("SELECT")?) })
    }

    fn fetch_from_cursor(&mut self) -> Parsed<SessionStatement> {
        self.eat_any(&["FORWARD", "NEXT"]);
        self.reject(
            &["BACKWARD", "PRIOR", "FIRST", "LAST", "ABSOLUTE", "RELATIVE", "-"],
            FORWARD_ONLY,
        )?;
        let count = if self.eat("ALL") {
            None
        } else if matches!(self.peek(0), Token::Number(..)) {
            Some(self.number()?)
        } else {
            Some(1)
        };
        self.eat_any(&["FROM", "IN"]);
        Ok(SessionStatement::Fetch { name: self.folded_name()?, count })
    }
}
