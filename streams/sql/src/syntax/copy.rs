//! `COPY`, with its options in parentheses, or in the older form that psql's users and psycopg2 write.

use std::collections::BTreeMap;

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use super::query::select_columns;
use super::tokens::is_one_of;
use crate::ast::{
    CopyColumns, CopyFormat, CopyHeader, CopyInput, CopyOptions, Insert, Name, SessionStatement,
    Statement,
};
use crate::error::SqlState::{FeatureNotSupported, InvalidParameterValue, SyntaxError};
use crate::error::{Span, SqlError, SqlState};

/// The words of each option in the older form, with its name. The formats are their own values.
const OLDER_OPTIONS: [(&str, &str); 10] = [
    ("DELIMITER", "delimiter"),
    ("NULL", "null"),
    ("QUOTE", "quote"),
    ("ESCAPE", "escape"),
    ("ENCODING", "encoding"),
    ("HEADER", "header"),
    ("FREEZE", "freeze"),
    ("FORCE QUOTE", "force_quote"),
    ("FORCE NOT NULL", "force_not_null"),
    ("FORCE NULL", "force_null"),
];

/// The value of an option.
enum Written {
    Nothing,
    Text(String),
    Columns(CopyColumns),
}

/// The options of a statement by their names, each with its place.
#[derive(Default)]
struct Options(BTreeMap<String, (Span, Written)>);

impl Cursor<'_> {
    /// Parses what follows `COPY`.
    pub(super) fn copy(&mut self) -> Parsed<SessionStatement> {
        let query = if self.eat("(") {
            self.reject(&["INSERT", "UPDATE", "DELETE"], "copy the rows of a SELECT")?;
            if !self.sees_query() {
                return Err(self.unexpected("SELECT"));
            }
            let query = self.with_plan("SELECT")?;
            self.expect(")")?;
            query
        } else {
            let (table, columns) = (self.table_name()?, self.columns()?);
            if self.eat("FROM") {
                let options = self.copy_options(true)?;
                self.reject(&["WHERE"], "filter the rows in the client")?;
                let copy = Some(Box::new(CopyInput { options, data: None }));
                let insert =
                    Insert { table, columns, rows: Vec::new(), more_rows: Vec::new(), copy };
                return Ok(SessionStatement::CopyFrom(Box::new(insert)));
            }
            Statement::Select { query: select_columns(table, columns), emit_changes: false }
        };
        self.expect("TO")?;
        let options = Box::new(self.copy_options(false)?);
        Ok(SessionStatement::CopyTo { query: Box::new(query), options })
    }

    /// Parses what follows `FROM` or `TO`.
    fn copy_options(&mut self, is_from: bool) -> Parsed<CopyOptions> {
        if self.sees("PROGRAM") || matches!(self.peek(0), Token::SingleQuotedString(_)) {
            let message = "COPY cannot use the files and programs of the server";
            let help = "write STDIN or STDOUT, or use psql's \\copy for a file of the client";
            return Err(SqlError::new(self.span(), message, help).with_state(FeatureNotSupported));
        }
        // As in PostgreSQL, both mean the client.
        if !self.eat("STDIN") && !self.eat("STDOUT") {
            return Err(self.unexpected(if is_from { "STDIN" } else { "STDOUT" }));
        }
        self.eat("WITH");
        let mut options = Options::default();
        if self.eat("(") {
            for (name, value) in self.list(Self::copy_option)? {
                options.add(&name.text.to_ascii_lowercase(), name.span, value)?;
            }
            self.expect(")")?;
        } else {
            loop {
                let span = self.span();
                let Some((name, value)) = self.older_copy_option()? else { break };
                options.add(name, span, value)?;
            }
        }
        options.check(is_from)
    }

    fn copy_option(&mut self) -> Parsed<(Name, Written)> {
        let name = self.label()?;
        let value = if is_one_of(self.peek(0), ", )") {
            Written::Nothing
        } else if self.eat("*") {
            Written::Columns(CopyColumns::All)
        } else if self.sees("(") {
            Written::Columns(CopyColumns::Named(self.columns()?))
        } else {
            Written::Text(self.setting_value()?)
        };
        Ok((name, value))
    }

    fn older_copy_option(&mut self) -> Parsed<Option<(&'static str, Written)>> {
        if let Some(format) = ["csv", "binary"].into_iter().find(|it| self.eat(it)) {
            return Ok(Some(("format", Written::Text(format.to_owned()))));
        }
        let Some((_, name)) = OLDER_OPTIONS.into_iter().find(|it| self.eat(it.0)) else {
            return Ok(None);
        };
        let value = if matches!(name, "header" | "freeze") {
            Written::Nothing
        } else if !name.starts_with("force_") {
            self.eat("AS");
            Written::Text(self.setting_value()?)
        } else if self.eat("*") {
            Written::Columns(CopyColumns::All)
        } else {
            Written::Columns(CopyColumns::Named(self.list(Self::name)?))
        };
        Ok(Some((name, value)))
    }
}

impl Options {
    fn add(&mut self, name: &str, span: Span, value: Written) -> Parsed<()> {
        if name != "format" && OLDER_OPTIONS.iter().all(|it| it.1 != name) {
            let names = OLDER_OPTIONS.map(|it| it.1).join(", ");
            let help = format!("the options are format, {names}");
            return Err(SqlError::new(span, format!("COPY has no option {name}"), help));
        }
        match self.0.insert(name.to_owned(), (span, value)) {
            Some(_) => Err(self.error(name, SyntaxError, "is given twice")),
            None => Ok(()),
        }
    }

    /// Applies PostgreSQL's rules, with its SQLSTATEs.
    fn check(&self, is_from: bool) -> Parsed<CopyOptions> {
        let format = match self.text("format")? {
            None | Some("text") => CopyFormat::Text,
            Some("csv") => CopyFormat::Csv,
            Some("binary") if !is_from => CopyFormat::Binary,
            Some("binary") => {
                let problem = "of COPY FROM must be text or csv";
                let help = "send the data as CSV, or write the rows with INSERT".to_owned();
                return Err(SqlError {
                    help,
                    ..self.error("format", FeatureNotSupported, problem)
                });
            }
            Some(_) => {
                return Err(self.error(
                    "format",
                    InvalidParameterValue,
                    "must be text, csv or binary",
                ));
            }
        };
        let (is_csv, is_binary) = (format == CopyFormat::Csv, format == CopyFormat::Binary);
        for (name, is_allowed, state, problem) in [
            ("delimiter", !is_binary, SyntaxError, "needs the format text or csv"),
            ("null", !is_binary, SyntaxError, "needs the format text or csv"),
            ("quote", is_csv, FeatureNotSupported, "needs the format csv"),
            ("escape", is_csv, FeatureNotSupported, "needs the format csv"),
            ("force_quote", is_csv && !is_from, FeatureNotSupported, "needs COPY TO with csv"),
            ("force_not_null", is_csv && is_from, FeatureNotSupported, "needs COPY FROM with csv"),
            ("force_null", is_csv && is_from, FeatureNotSupported, "needs COPY FROM with csv"),
        ] {
            if !is_allowed && self.0.contains_key(name) {
                return Err(self.error(name, state, problem));
            }
        }
        let delimiter = self.byte("delimiter")?.unwrap_or(if is_csv { b',' } else { b'\t' });
        let null = self.text("null")?.unwrap_or(if is_csv { "" } else { "\\N" });
        let quote = self.byte("quote")?.unwrap_or(b'"');
        let header = self.header()?;
        let encoding = self.text("encoding")?.map(|it| it.to_ascii_lowercase().replace('-', ""));
        let is_utf8 = matches!(encoding.as_deref(), None | Some("utf8" | "unicode"));
        // These bytes have another meaning in the data.
        let is_taken = match delimiter {
            b'\n' | b'\r' => true,
            _ if is_csv => delimiter == quote,
            _ => matches!(delimiter, b'\\' | b'.' | b'a'..=b'z' | b'0'..=b'9'),
        };
        let is_null_ambiguous = null.bytes().any(|it| it == delimiter || is_csv && it == quote);
        let matches_output = header == CopyHeader::Matching && !is_from;
        for (name, is_wrong, state, problem) in [
            ("delimiter", is_taken, InvalidParameterValue, "has another meaning in this format"),
            ("null", null.contains(['\n', '\r']), InvalidParameterValue, "has a line break"),
            ("null", is_null_ambiguous, FeatureNotSupported, "has the delimiter or the quote"),
            (
                "header",
                is_binary && header != CopyHeader::Absent,
                FeatureNotSupported,
                "needs text or csv",
            ),
            ("header", matches_output, FeatureNotSupported, "can be match only in COPY FROM"),
            ("encoding", !is_utf8, FeatureNotSupported, "must be UTF8"),
        ] {
            if is_wrong {
                return Err(self.error(name, state, problem));
            }
        }
        Ok(CopyOptions {
            format,
            delimiter,
            null: null.to_owned(),
            header,
            quote,
            escape: self.byte("escape")?.unwrap_or(quote),
            force_quote: self.columns("force_quote")?,
            force_not_null: self.columns("force_not_null")?,
            force_null: self.columns("force_null")?,
        })
    }

    fn header(&self) -> Parsed<CopyHeader> {
        if matches!(self.0.get("header"), Some((_, Written::Nothing))) {
            return Ok(CopyHeader::Present);
        }
        match self.text("header")?.map(str::to_ascii_lowercase).as_deref() {
            None | Some("false" | "off" | "0") => Ok(CopyHeader::Absent),
            Some("true" | "on" | "1") => Ok(CopyHeader::Present),
            Some("match") => Ok(CopyHeader::Matching),
            Some(_) => Err(self.error("header", SyntaxError, "must be true, false or match")),
        }
    }

    fn text(&self, name: &str) -> Parsed<Option<&str>> {
        match self.0.get(name) {
            None => Ok(None),
            Some((_, Written::Text(text))) => Ok(Some(text)),
            Some(_) => Err(self.error(name, SyntaxError, "needs a text")),
        }
    }

    fn byte(&self, name: &str) -> Parsed<Option<u8>> {
        match self.text(name)?.map(str::as_bytes) {
            None => Ok(None),
            Some([byte]) => Ok(Some(*byte)),
            Some(_) => Err(self.error(name, FeatureNotSupported, "must be one ASCII character")),
        }
    }

    fn columns(&self, name: &str) -> Parsed<CopyColumns> {
        match self.0.get(name) {
            None => Ok(CopyColumns::Named(Vec::new())),
            Some((_, Written::Columns(columns))) => Ok(columns.clone()),
            Some(_) => Err(self.error(name, InvalidParameterValue, "needs a list of columns")),
        }
    }

    fn error(&self, name: &str, state: SqlState, problem: &str) -> SqlError {
        let span = self.0.get(name).map_or_default(|it| it.0);
        let message = format!("the option {name} {problem}");
        SqlError::new(span, message, "correct the option, or leave it out").with_state(state)
    }
}
