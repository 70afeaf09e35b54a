//! The waits of queries for the statements before their topics, `FLUSH`, and the settings of both.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use vltava_access::freshness::Tolerance;
use vltava_findings::text::excerpt;
use vltava_protocol::ids::TopicId;
use vltava_sql::ast::{Assignment, Name, SessionStatement, Statement, TableName};
use vltava_sql::response::Line;
use vltava_sql::{Plan, Span, SqlError, SqlState, without_schema};

use super::Runner;
use crate::session::Stop;

const MAX_STALENESS: &str = "vltava.max_staleness";
const ON_ERROR: &str = "vltava.on_error";
const DIALECT: &str = "vltava.dialect";
/// The most topics for which a `FLUSH` waits at the same time. It leaves permits for its user's other reads.
const FLUSHED_AT_ONCE_MAX: usize = 16;
/// How long a statement without a time limit waits before it says so.
pub(super) const SILENT_WAIT_MAX: Duration = Duration::from_secs(10);

impl<'a> Runner<'a> {
    /// Waits until the topics of a plan are fresh enough. The caller must not have a query permit yet.
    pub(super) fn await_fresh(&mut self, plan: &Plan) -> Result<(), Stop> {
        let topics = plan.reads.iter().map(|input| input.topic.as_str());
        let topics: Vec<_> = topics.filter(|topic| !self.topics.is_computed(topic)).collect();
        let wait = self.session.access().await_fresh(&topics, self.tolerance, self.uncommitted());
        let warnings = self.session.wait(wait)??;
        warnings.into_iter().try_for_each(|it| self.session.send_owned(Line::Warning(it)))
    }

    /// The topics that the client's open transaction has written.
    pub(super) fn uncommitted(&self) -> &'a [TopicId] {
        self.execution.map_or_default(|it| it.options.uncommitted.as_slice())
    }

    /// Runs `FLUSH`.
    pub(super) fn flush(&mut self, names: &[TableName]) -> Result<(), Stop> {
        // A producer may have written to a partition that this node does not know yet.
        self.session.wait(self.session.sql().await_declarations())??;
        let mut topics = BTreeSet::new();
        if names.is_empty() {
            topics.extend(self.session.access().outputs_of_statements());
        }
        // Each name is bound like a query, so a repeated one must not be bound again.
        let mut bound = BTreeSet::new();
        for name in names {
            let name = without_schema(name, &self.topics)?;
            if bound.insert(name.text.clone()) {
                topics.extend(self.topics_behind(&name)?);
            }
        }
        let topics: Vec<_> = topics.iter().map(String::as_str).collect();
        for part in topics.chunks(FLUSHED_AT_ONCE_MAX) {
            self.flush_topics(part, self.uncommitted())?;
        }
        self.confirm("flushed".to_owned())
    }

    /// Runs `REFRESH MATERIALIZED VIEW`. A view is always being refreshed, so this only waits for it.
    pub(super) fn refresh(&mut self, name: &TableName) -> Result<(), Stop> {
        let name = self.table_name(name)?;
        let view = name.text.as_str();
        if self.topics_behind(&name)? != [view]
            || self.session.access().metadata().view_owning(view) != Some(view)
        {
            let message = format!("{} is not a materialized view", excerpt(view));
            let error = SqlError::new(name.span, message, "FLUSH waits for any table or view");
            return Err(error.with_state(SqlState::FeatureNotSupported).into());
        }
        // Uncommitted writes are no error, because the view gets them at the commit, as in PostgreSQL.
        self.flush_topics(&[view], &[])?;
        self.confirm(format!("materialized view {view} is up to date"))
    }

    /// Waits until a new materialized view has its rows. If that fails, the view is dropped, so the advice
    /// for its readers would lead nowhere.
    pub(super) fn await_filled(&mut self, view: &str) -> Result<(), Stop> {
        let Err(stop) = self.flush_topics(&[view], &[]) else { return Ok(()) };
        let Stop::Failed(error) = stop else { return Err(stop) };
        let help = match error.state {
            SqlState::ObjectNotInPrerequisiteState => "remove the cause, and try again",
            SqlState::UndefinedTable | SqlState::InsufficientPrivilege => &error.help,
            _ => {
                "correct the rows or the query, or leave such rows out: add WITH (on_error = 'skip')"
            }
        };
        Err(SqlError { help: help.to_owned(), ..error }.into())
    }

    /// Waits for topics, as `FLUSH` does. It ends with the client's connection.
    fn flush_topics(&mut self, topics: &[&str], uncommitted: &[TopicId]) -> Result<(), Stop> {
        let warnings = {
            let skips_errors = self.tolerance.skips_errors;
            let mut wait = pin!(self.session.access().flush(topics, skips_errors, uncommitted));
            if let Ok(done) = self.session.wait(timeout(SILENT_WAIT_MAX, &mut wait))? {
                done?
            } else {
                self.warn_of_long_wait()?;
                self.session.wait(wait)??
            }
        };
        warnings.into_iter().try_for_each(|it| self.session.send_owned(Line::Warning(it)))
    }

    /// Tells the client that its statement has waited for [`SILENT_WAIT_MAX`], and where to find the cause.
    pub(super) fn warn_of_long_wait(&self) -> Result<(), Stop> {
        let warning = "the statement is still waiting for results: SHOW PIPELINES has the progress, and \
            `vltava txn list --open` has the transactions that can hold back an input";
        self.session.send_at_once(Line::Warning(warning.to_owned()))
    }

    /// A client of the PostgreSQL port gets a command tag instead of this message.
    fn confirm(&mut self, message: String) -> Result<(), Stop> {
        if self.execution.is_some() { Ok(()) } else { self.say(message) }
    }

    /// The topics that a query of a table or a view would read. Fails unless the caller may read them.
    fn topics_behind(&mut self, name: &Name) -> Result<Vec<String>, Stop> {
        let at_name = |error: SqlError| SqlError { span: name.span, ..error };
        let quoted = name.text.replace('"', "\"\"");
        let parsed = vltava_sql::parse(&format!("SELECT 1 FROM \"{quoted}\"")).map_err(at_name)?;
        let [Statement::Select { query, .. }] = &parsed[..] else {
            unreachable!("the quotes of the name are doubled")
        };
        let now = self.session.access().clock().now();
        let plan = self.bind(&|it| Plan::of_query(query, false, now, it).map_err(at_name))?;
        let mut topics: Vec<_> = plan.reads.into_iter().map(|input| input.topic).collect();
        topics.retain(|topic| !self.topics.is_computed(topic));
        topics.iter().try_for_each(|topic| self.session.begin_reading(topic, name.span))?;
        Ok(topics)
    }

    /// Runs a `SET` of a request without a connection. It lasts until the end of the request.
    pub(super) fn set(&mut self, values: &[Assignment]) -> Result<(), Stop> {
        let default = Tolerance::default();
        for Assignment { name, value } in values {
            let value = value.as_deref().map(str::to_ascii_lowercase);
            match (name.as_str(), value.as_deref()) {
                (MAX_STALENESS, None) => self.tolerance.max_staleness = default.max_staleness,
                (MAX_STALENESS, Some(value)) => {
                    self.tolerance.max_staleness = parse_staleness(value)?;
                }
                (DIALECT, None | Some("cluster")) => self.session.dialect = None,
                (DIALECT, Some(value @ ("2" | "3"))) => self.session.dialect = value.parse().ok(),
                (DIALECT, Some(value)) => {
                    return Err(invalid(name, value, "write 2, 3 or 'cluster'").into());
                }
                (_, None | Some("fail")) => self.tolerance.skips_errors = false,
                (_, Some("skip")) => self.tolerance.skips_errors = true,
                (_, Some(value)) => {
                    return Err(invalid(name, value, "write 'fail' or 'skip'").into());
                }
            }
        }
        Ok(())
    }
}

/// The assignments of a `SET` that a request without a connection may have.
pub(super) fn settings_of_request(statement: &Statement) -> Option<&[Assignment]> {
    let Statement::Session(SessionStatement::Set { values, .. }) = statement else { return None };
    values
        .iter()
        .all(|it| [MAX_STALENESS, ON_ERROR, DIALECT].contains(&it.name.as_str()))
        .then_some(values)
}

/// Parses a value of `vltava.max_staleness` in lower case. `None` stands for `any`.
pub fn parse_staleness(text: &str) -> Result<Option<Duration>, SqlError> {
    if text == "any" {
        return Ok(None);
    }
    let help = "write milliseconds, a time such as '30s', or 'any'";
    parse_time(text).map(Some).ok_or_else(|| invalid(MAX_STALENESS, text, help))
}

/// Parses a time in lower case, as PostgreSQL's settings have it: milliseconds, or a number and its unit.
pub fn parse_time(text: &str) -> Option<Duration> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit_ms = match &text[number.len()..] {
        "" | "ms" => 1,
        "s" => 1_000,
        "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    let ms = number.trim().parse::<u32>().ok()?.checked_mul(unit_ms)?;
    Some(Duration::from_millis(ms.into()))
}

fn invalid(name: &str, value: &str, help: &str) -> SqlError {
    SqlError::new(Span::default(), format!("{name} cannot be '{}'", excerpt(value)), help)
        .with_state(SqlState::InvalidParameterValue)
}
