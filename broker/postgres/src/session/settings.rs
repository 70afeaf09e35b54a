//! The settings of a session.
//!
//! **Invariant:** a setting only has a value by which the session behaves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use vltava_access::freshness::Tolerance;
use vltava_query::{Options, parse_staleness, parse_time};
use vltava_sql::ast::Assignment;
use vltava_sql::response::Confirmation;
use vltava_sql::{Column, ColumnType, SqlError, SqlState};

use super::error;
use crate::values::IntervalStyle;

/// A longer text is cut, and any other longer value is rejected.
const VALUE_BYTES_MAX: usize = 256;
/// An estimate of the memory of a [`Snapshot`].
const SNAPSHOT_BYTES: usize = 16 << 10;

/// The values that a setting accepts. Their case does not matter.
#[derive(Clone, Copy)]
enum Accepts {
    /// Its default, also in these other spellings.
    Only(&'static [&'static str]),
    OneOf(&'static [&'static str]),
    Boolean,
    Time,
    /// A time, or `any`.
    Staleness,
    Text,
    /// A list of schemas that has `public`, or none in which a client could expect its tables.
    Schemas,
}

const FIXED: Accepts = Accepts::Only(&[]);
const ISOLATION: Accepts = Accepts::OneOf(&["read committed", "read uncommitted"]);
#[rustfmt::skip]
const LEVELS: Accepts = Accepts::OneOf(&[
    "debug5", "debug4", "debug3", "debug2", "debug1", "debug", "log", "info", "notice", "warning", "error",
]);
const UTC: Accepts =
    Accepts::Only(&["etc/utc", "gmt", "etc/gmt", "+00:00", "-00:00", "00:00", "0"]);

/// Each setting with its default.
const SETTINGS: &[(&str, &str, Accepts)] = &[
    ("application_name", "", Accepts::Text),
    ("bytea_output", "hex", FIXED),
    // This, `row_security` and `xmloption` apply to functions, policies and XML, of which there are none.
    ("check_function_bodies", "on", Accepts::Boolean),
    // `SQL_ASCII` asks for no conversion.
    ("client_encoding", "UTF8", Accepts::Only(&["utf-8", "'utf-8'", "unicode", "sql_ascii"])),
    ("client_min_messages", "notice", LEVELS),
    // The order applies only to dates that are not in ISO 8601, and those are rejected.
    ("DateStyle", "ISO, MDY", Accepts::Only(&["iso", "iso,mdy", "iso, dmy", "iso, ymd"])),
    ("default_table_access_method", "heap", FIXED),
    ("default_transaction_deferrable", "off", Accepts::Boolean),
    ("default_transaction_isolation", "read committed", ISOLATION),
    ("default_transaction_read_only", "off", Accepts::Boolean),
    // Each of these asks for the shortest exact text.
    ("extra_float_digits", "1", Accepts::OneOf(&["1", "2", "3"])),
    ("idle_in_transaction_session_timeout", "0", Accepts::Time),
    ("in_hot_standby", "off", FIXED),
    ("integer_datetimes", "on", FIXED),
    ("IntervalStyle", "postgres", Accepts::OneOf(&["postgres", "iso_8601"])),
    ("is_superuser", "off", FIXED),
    // It only permits a compilation.
    ("jit", "off", Accepts::Boolean),
    // No statement waits for a lock.
    ("lock_timeout", "0", Accepts::Time),
    ("max_identifier_length", "249", FIXED),
    ("max_index_keys", "32", FIXED),
    ("role", "none", FIXED),
    ("row_security", "on", Accepts::Boolean),
    ("search_path", "\"$user\", public", Accepts::Schemas),
    ("server_encoding", "UTF8", FIXED),
    ("server_version", "15.0", FIXED),
    ("server_version_num", "150000", FIXED),
    ("session_authorization", "", FIXED),
    ("standard_conforming_strings", "on", Accepts::Only(&["true"])),
    ("statement_timeout", "0", Accepts::Time),
    ("TimeZone", "UTC", UTC),
    ("transaction_deferrable", "off", Accepts::Boolean),
    ("transaction_isolation", "read committed", ISOLATION),
    ("transaction_read_only", "off", Accepts::Boolean),
    ("vltava.confirm", "", Accepts::Text),
    ("vltava.dialect", "cluster", Accepts::OneOf(&["cluster", "2", "3"])),
    ("vltava.max_staleness", "1s", Accepts::Staleness),
    ("vltava.on_error", "fail", Accepts::OneOf(&["fail", "skip"])),
    ("xmloption", "content", Accepts::OneOf(&["content", "document"])),
];

/// The settings whose values the client gets at the start, and after each change.
const REPORTED: &str = "application_name client_encoding DateStyle default_transaction_read_only \
    in_hot_standby integer_datetimes IntervalStyle is_superuser server_encoding server_version \
    session_authorization standard_conforming_strings TimeZone";

/// The values of all settings, by their names in lower case.
type Values = Arc<BTreeMap<String, String>>;

pub(super) struct Settings {
    values: Snapshot,
    /// What `RESET` returns to.
    initial: Values,
    reported: Values,
}

/// The part of the settings that a rollback restores.
#[derive(Clone)]
pub(super) struct Snapshot {
    current: Values,
    after_commit: Values,
}

impl Snapshot {
    /// The memory that it does not have in common with an earlier one.
    pub(super) fn bytes_beyond(&self, earlier: &Self) -> usize {
        if Arc::ptr_eq(&self.current, &earlier.current) { 0 } else { SNAPSHOT_BYTES }
    }
}

impl Settings {
    /// The settings for the parameters of a startup message, and a warning for the client.
    pub(super) fn at_startup(
        parameters: &BTreeMap<String, String>,
    ) -> Result<(Self, Option<String>), SqlError> {
        let mut defaults = BTreeMap::new();
        for (name, default, _) in SETTINGS {
            defaults.insert(name.to_ascii_lowercase(), (*default).to_owned());
        }
        let user = parameters.get("user").map_or("", |user| cut(user));
        defaults.insert("session_authorization".to_owned(), user.to_owned());
        let initial = Arc::new(defaults);
        let values = Snapshot { current: Arc::clone(&initial), after_commit: Arc::clone(&initial) };
        let mut settings = Self { values, initial, reported: Values::default() };
        let mut assignments = Vec::new();
        for (name, value) in parameters {
            match name.to_ascii_lowercase().as_str() {
                "user" | "database" => {}
                "replication" if matches!(value.as_str(), "false" | "off" | "no" | "0") => {}
                name if name.starts_with("_pq_.") => {}
                "options" => assignments.extend(parse_options(value)),
                name => {
                    assignments
                        .push(Assignment { name: name.to_owned(), value: Some(value.clone()) });
                }
            }
        }
        let warning = settings.assign(&assignments, false)?;
        settings.commit();
        settings.initial = Arc::clone(&settings.values.current);
        Ok((settings, warning))
    }

    pub(super) fn get(&self, name: &str) -> &str {
        self.values.current.get(name).map_or("", String::as_str)
    }

    /// Like [`Self::get`], for a name from the client.
    pub(super) fn find_value(&self, name: &str) -> Result<&str, SqlError> {
        find(name).map(|_| self.get(name))
    }

    pub(super) fn interval_style(&self) -> IntervalStyle {
        match self.get("intervalstyle") {
            "iso_8601" => IntervalStyle::Iso8601,
            _ => IntervalStyle::Postgres,
        }
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.get("transaction_read_only") == "on"
    }

    /// `None` if the session follows the cluster's setting.
    pub(super) fn dialect(&self) -> Option<u16> {
        self.get("vltava.dialect").parse().ok()
    }

    pub(super) fn statement_timeout(&self) -> Option<Duration> {
        parse_time(self.get("statement_timeout")).filter(|it| !it.is_zero())
    }

    pub(super) fn idle_in_transaction_timeout(&self) -> Option<Duration> {
        parse_time(self.get("idle_in_transaction_session_timeout")).filter(|it| !it.is_zero())
    }

    pub(super) fn options(&self) -> Options {
        let token = self.get("vltava.confirm");
        let max_staleness = parse_staleness(self.get("vltava.max_staleness"));
        Options {
            tolerance: Tolerance {
                max_staleness: max_staleness.expect("it was checked when it was set"),
                skips_errors: self.get("vltava.on_error") == "skip",
            },
            uncommitted: Vec::new(),
            settings: Arc::clone(&self.values.current),
            confirmed: (!token.is_empty())
                .then(|| Confirmation { statement: 0, token: token.to_owned() }),
            is_cursor: false,
        }
    }

    /// Changes settings, and returns a warning for the client if it has asked for another time zone.
    pub(super) fn assign(
        &mut self,
        values: &[Assignment],
        is_local: bool,
    ) -> Result<Option<String>, SqlError> {
        let mut warning = None;
        for Assignment { name, value } in values {
            match self.set(name, value.as_deref(), is_local) {
                // JDBC always sends the zone of its machine, which a pooler passes on with `SET`. Both follow
                // the zone that is reported, so it is reported again.
                Err(SqlError { message, help, .. }) if name == "timezone" => {
                    warning = Some(format!("{message}: {help}"));
                    Arc::make_mut(&mut self.reported).remove(name);
                }
                outcome => outcome?,
            }
        }
        Ok(warning)
    }

    /// Resets a setting, or all except the modes of the current transaction.
    pub(super) fn reset(&mut self, name: Option<&str>) -> Result<(), SqlError> {
        if let Some(name) = name {
            return self.set(name, None, false);
        }
        let initial = Arc::clone(&self.initial);
        initial.keys().filter(|it| !is_mode(it)).try_for_each(|it| self.set(it, None, false))
    }

    /// Changes a setting, whose name is in lower case. A local value lasts until the end of the transaction.
    pub(super) fn set(
        &mut self,
        name: &str,
        value: Option<&str>,
        is_local: bool,
    ) -> Result<(), SqlError> {
        let (spelled, accepts) = find(name)?;
        let initial = &self.initial[name];
        let value = match value {
            Some(user) if name == "role" && user == self.get("session_authorization") => {
                user.to_owned()
            }
            Some(value) => accepts.check(spelled, value, initial)?,
            None => initial.clone(),
        };
        if !is_local && !is_mode(name) {
            let after_commit = Arc::make_mut(&mut self.values.after_commit);
            after_commit.insert(name.to_owned(), value.clone());
            if let Some(mode) = name.strip_prefix("default_") {
                after_commit.insert(mode.to_owned(), value.clone());
            }
        }
        Arc::make_mut(&mut self.values.current).insert(name.to_owned(), value);
        Ok(())
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        self.values.clone()
    }

    pub(super) fn restore(&mut self, snapshot: Snapshot) {
        self.values = snapshot;
    }

    pub(super) fn commit(&mut self) {
        self.values.current = Arc::clone(&self.values.after_commit);
    }

    /// The values that the client has to be sent.
    pub(super) fn take_unreported(&mut self) -> Vec<(&'static str, String)> {
        if Arc::ptr_eq(&self.reported, &self.values.current) {
            return Vec::new();
        }
        let known = std::mem::replace(&mut self.reported, Arc::clone(&self.values.current));
        let changed = REPORTED.split(' ').filter_map(|spelled| {
            let name = spelled.to_ascii_lowercase();
            let value = self.reported.get(&name)?;
            (known.get(&name) != Some(value)).then(|| (spelled, value.clone()))
        });
        changed.collect()
    }

    /// The rows of `SHOW name` or `SHOW ALL`, as JSON objects.
    pub(super) fn rows(&self, name: Option<&str>) -> Result<Vec<String>, SqlError> {
        let row = |name: &str| {
            json!({ "name": name, "setting": self.get(&name.to_ascii_lowercase()) }).to_string()
        };
        Ok(match name {
            Some(name) => vec![row(find(name)?.0)],
            None => SETTINGS.iter().map(|(name, ..)| row(name)).collect(),
        })
    }
}

impl Accepts {
    /// Returns a value in its usual spelling.
    fn check(self, name: &str, value: &str, initial: &str) -> Result<String, SqlError> {
        let lower = value.to_ascii_lowercase();
        let lower = lower.as_str();
        let invalid = SqlState::InvalidParameterValue;
        let unsupported = SqlState::FeatureNotSupported;
        let (state, help) = match self {
            Self::Text => return Ok(cut(value).replace(char::is_control, "?")),
            _ if value.len() > VALUE_BYTES_MAX => (invalid, "write a shorter value".to_owned()),
            Self::Only(others)
                if value.eq_ignore_ascii_case(initial) || others.contains(&lower) =>
            {
                return Ok(initial.to_owned());
            }
            Self::Only(_) => (unsupported, format!("it is always '{initial}'")),
            Self::OneOf(values) if values.contains(&lower) => return Ok(lower.to_owned()),
            Self::OneOf(values) => (unsupported, format!("write '{}'", values.join("' or '"))),
            Self::Boolean => match parse_boolean(lower) {
                Some(is_on) => return Ok(if is_on { "on" } else { "off" }.to_owned()),
                None => (invalid, "write on or off".to_owned()),
            },
            Self::Time if parse_time(lower).is_some() => return Ok(lower.to_owned()),
            Self::Time => (invalid, "write milliseconds, or a time such as '30s'".to_owned()),
            Self::Staleness => return parse_staleness(lower).map(|_| lower.to_owned()),
            Self::Schemas if is_search_path(lower) => return Ok(value.to_owned()),
            Self::Schemas => (unsupported, "all topics are in the schema public".to_owned()),
        };
        Err(error(state, format!("{name} cannot be '{}'", cut(value)), help))
    }
}

pub(super) fn parse_boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "t" | "yes" | "1" => Some(true),
        "off" | "false" | "f" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Whether each name that PostgreSQL would resolve with these schemas has the same meaning here.
fn is_search_path(schemas: &str) -> bool {
    let mut names = schemas.split([',', ' ', '"']);
    names.clone().any(|it| it == "public")
        || names.all(|it| ["", "pg_catalog", "pg_temp"].contains(&it))
}

/// Parses words such as `-c name=value` and `--name=value`, in which `\ ` is a space.
fn parse_options(options: &str) -> Vec<Assignment> {
    let assignment = |word: &str| {
        let word = word.strip_prefix("--").or(word.strip_prefix("-c")).unwrap_or(word);
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        let name = name.to_ascii_lowercase().replace('-', "_");
        Assignment { name, value: Some(value.replace('\0', " ")) }
    };
    let options = options.replace("\\ ", "\0");
    options.split_whitespace().filter(|word| *word != "-c").map(assignment).collect()
}

/// The columns of `SHOW name` or `SHOW ALL`.
pub(super) fn columns(name: Option<&str>) -> Vec<Column> {
    let column = |name: &str, field: &str| Column {
        field: field.to_owned(),
        ..Column::new(name, ColumnType::Text)
    };
    match name {
        Some(name) => vec![column(find(name).map_or(cut(name), |it| it.0), "setting")],
        None => vec![column("name", "name"), column("setting", "setting")],
    }
}

/// The usual spelling of a setting's name, and the values that it accepts.
fn find(name: &str) -> Result<(&'static str, Accepts), SqlError> {
    let found = SETTINGS.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name));
    found.map(|&(spelled, _, accepts)| (spelled, accepts)).ok_or_else(|| {
        let message = format!("there is no setting {}", cut(name));
        error(SqlState::UndefinedObject, message, "SHOW ALL lists the settings")
    })
}

/// Whether a setting belongs to one transaction. Each starts with the value of `default_` and that name.
fn is_mode(name: &str) -> bool {
    name.starts_with("transaction_")
}

fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(VALUE_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(name: &str, value: &str) -> Result<(Settings, Option<String>), SqlError> {
        Settings::at_startup(&BTreeMap::from([(name.to_owned(), value.to_owned())]))
    }

    #[test]
    fn other_time_zone_is_a_warning_after_which_utc_is_reported() {
        let utc = ("TimeZone", "UTC".to_owned());
        let (mut settings, warning) = start("TimeZone", "Europe/Prague").unwrap();
        assert!(warning.is_some() && settings.take_unreported().contains(&utc));
        let warning = settings.assign(&parse_options("--timezone=Asia/Tokyo"), false).unwrap();
        assert!(warning.is_some() && settings.take_unreported() == [utc]);
    }

    #[test]
    fn commit_ends_local_values_and_applies_default_modes() {
        let (mut settings, _) = start("options", "--statement-timeout=2\\ s -cjit=off").unwrap();
        settings.set("statement_timeout", Some("0"), true).unwrap();
        settings.set("default_transaction_read_only", Some("true"), false).unwrap();
        assert_eq!((settings.statement_timeout(), settings.is_read_only()), (None, false));
        settings.commit();
        let timeout = Some(Duration::from_secs(2));
        assert_eq!((settings.statement_timeout(), settings.is_read_only()), (timeout, true));
        settings.reset(None).unwrap();
        settings.commit();
        assert_eq!((settings.statement_timeout(), settings.is_read_only()), (timeout, false));
    }
}
