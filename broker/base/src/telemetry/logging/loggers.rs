//! Log levels by logger, changeable at run time (KIP-412).
//!
//! The loggers are [`NAMES`], and `root` for everything without its own level. Levels apply only to this
//! process and are not persisted, as in Kafka (`RuntimeLoggerManager`, `LoggingController`). They cannot be
//! changed if a program that embeds the broker has set up its own logging.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use parking_lot::Mutex;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Registry, reload};

/// The logger from which all others inherit their level.
pub const ROOT: &str = "root";

/// The other loggers, sorted. Each covers the targets that begin with its name.
pub const NAMES: &[&str] = &[
    "vltava",
    "vltava::start",
    "vltava_coordinator",
    "vltava_kafka::connection",
    "vltava_kafka::handlers",
    "vltava_kafka::server",
    "vltava_node::controller",
    "vltava_node::coordinator",
    "vltava_node::partition",
    "vltava_node::partitions",
    "vltava_replication",
    "vltava_storage",
    "vltava_web::admin",
];

/// Kafka's level names and their filters. Nothing is logged as `FATAL`, so that level disables logging.
const LEVELS: [(&str, &str); 6] = [
    ("DEBUG", "debug"),
    ("ERROR", "error"),
    ("FATAL", "off"),
    ("INFO", "info"),
    ("TRACE", "trace"),
    ("WARN", "warn"),
];

/// Why a level was not changed, with Kafka's messages.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoggerError {
    /// There is no such logger.
    #[error("Logger {0} does not exist!")]
    Unknown(String),
    /// There is no such level.
    #[error(
        "Cannot set the log level of {logger} to {level} as it is not a supported log level. \
         Valid log levels are DEBUG, ERROR, FATAL, INFO, TRACE, WARN"
    )]
    Level {
        /// Whose level.
        logger: String,
        /// The invalid level.
        level: String,
    },
    /// The root logger has no level to inherit.
    #[error("Removing the log level of the root logger is not allowed")]
    Root,
    /// The embedding program controls logging.
    #[error("logging is controlled by the program that embeds this broker")]
    NotOurs,
}

/// The effective levels.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Levels {
    /// The explicit levels by logger, with Kafka's level names.
    set: BTreeMap<String, &'static str>,
    /// The directives of the initial filter that are not a plain level of a logger.
    rest: Vec<String>,
}

struct Loggers {
    levels: Mutex<Levels>,
    filter: reload::Handle<Targets, Registry>,
}

static LOGGERS: OnceLock<Loggers> = OnceLock::new();

/// Makes the log levels of this process changeable. Called once, when logging is set up.
pub(super) fn install(given: &str, filter: reload::Handle<Targets, Registry>) {
    let levels = Mutex::new(Levels::of(given));
    // A second caller has not installed a subscriber.
    let _ = LOGGERS.set(Loggers { levels, filter });
}

/// All loggers with the effective level, the root first.
pub fn describe() -> Vec<(&'static str, &'static str)> {
    let Some(loggers) = LOGGERS.get() else { return Vec::new() };
    let levels = loggers.levels.lock();
    let names = std::iter::once(ROOT).chain(NAMES.iter().copied());
    names.map(|name| (name, levels.of_logger(name))).collect()
}

/// Sets levels, or resets them for `None`. If one change is invalid, none is applied.
pub fn alter(changes: &[(String, Option<String>)], validate_only: bool) -> Result<(), LoggerError> {
    let mut wanted = Levels::default();
    let current = LOGGERS.get().map(|loggers| (loggers, loggers.levels.lock()));
    if let Some((_, levels)) = &current {
        wanted.clone_from(levels);
    }
    for (logger, level) in changes {
        wanted.change(logger, level.as_deref())?;
    }
    let Some((loggers, mut levels)) = current else { return Err(LoggerError::NotOurs) };
    if validate_only || *levels == wanted {
        return Ok(());
    }
    let filter = super::parse(&wanted.filter()).expect("its parts have been parsed before");
    // The handle outlives its layer only while the process exits.
    if loggers.filter.reload(filter).is_err() {
        return Err(LoggerError::NotOurs);
    }
    *levels = wanted;
    tracing::info!(filter = levels.filter(), "log levels changed");
    Ok(())
}

impl Levels {
    /// Reads the filter that the process was started with.
    fn of(given: &str) -> Self {
        let mut levels = Self::default();
        for part in given.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (logger, level) = part.split_once('=').unwrap_or((ROOT, part));
            match by_our_name(level) {
                Some(level) if !logger.contains(['[', '{']) => {
                    levels.set.insert(logger.to_owned(), level);
                }
                _ => levels.rest.push(part.to_owned()),
            }
        }
        levels
    }

    fn change(&mut self, logger: &str, level: Option<&str>) -> Result<(), LoggerError> {
        let is_known = logger == ROOT || NAMES.contains(&logger) || self.set.contains_key(logger);
        if !is_known {
            return Err(LoggerError::Unknown(logger.to_owned()));
        }
        let Some(level) = level else {
            if logger == ROOT {
                return Err(LoggerError::Root);
            }
            self.set.remove(logger);
            return Ok(());
        };
        let known = LEVELS.iter().find(|(name, _)| *name == level);
        let &(level, _) = known.ok_or_else(|| LoggerError::Level {
            logger: logger.to_owned(),
            level: level.to_owned(),
        })?;
        self.set.insert(logger.to_owned(), level);
        Ok(())
    }

    /// The effective level of a logger: its own, or that of its longest prefix.
    fn of_logger(&self, logger: &str) -> &'static str {
        let covers = |name: &str| name != ROOT && logger.starts_with(name);
        let own = self.set.iter().filter(|(name, _)| covers(name));
        let nearest = own.max_by_key(|(name, _)| name.len()).map(|(_, level)| *level);
        nearest.or_else(|| self.set.get(ROOT).copied()).unwrap_or("ERROR")
    }

    /// The `tracing` filter for these levels.
    fn filter(&self) -> String {
        let part = |(logger, level): (&String, &&'static str)| {
            let level =
                LEVELS.iter().find(|(name, _)| name == level).map_or("off", |(_, ours)| ours);
            if logger == ROOT { level.to_owned() } else { format!("{logger}={level}") }
        };
        let set = self.set.iter().map(part);
        set.chain(self.rest.iter().cloned()).collect::<Vec<_>>().join(",")
    }
}

fn by_our_name(level: &str) -> Option<&'static str> {
    let known = LEVELS.iter().find(|(_, ours)| ours.eq_ignore_ascii_case(level));
    known.map(|(name, _)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_inherited_and_changed() {
        let mut levels = Levels::of("info, vltava_replication::replica=debug");
        assert_eq!(levels.of_logger(ROOT), "INFO");
        assert_eq!(levels.of_logger("vltava_replication::replica"), "DEBUG");
        assert_eq!(levels.of_logger("vltava::start"), "INFO");
        levels.change("vltava", Some("TRACE")).unwrap();
        assert_eq!(levels.of_logger("vltava::start"), "TRACE");
        assert_eq!(levels.of_logger("vltava_replication::replica"), "DEBUG");
        levels.change("vltava_replication::replica", None).unwrap();
        assert_eq!(levels.of_logger("vltava_replication::replica"), "TRACE");
        levels.change(ROOT, Some("FATAL")).unwrap();
        assert_eq!(levels.filter(), "off,vltava=trace");
        assert!(levels.filter().parse::<Targets>().is_ok());
    }

    #[test]
    fn filter_directives_survive_a_level_change() {
        let levels = Levels::of("warn,vltava[{topic}]=trace");
        assert_eq!(levels.rest, ["vltava[{topic}]=trace"]);
        assert_eq!(levels.filter(), "warn,vltava[{topic}]=trace");
    }

    #[test]
    fn invalid_changes_get_kafka_messages() {
        let mut levels = Levels::of("info");
        let same = levels.clone();
        for (logger, level, expected) in [
            ("no.such", Some("DEBUG"), "Logger no.such does not exist!"),
            ("root", Some("warn"), "Cannot set the log level of root to warn as"),
            ("root", None, "Removing the log level of the root logger is not allowed"),
        ] {
            let error = levels.change(logger, level).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
        assert_eq!(levels, same);
    }

    #[test]
    fn levels_cannot_change_when_the_host_program_logs() {
        if LOGGERS.get().is_none() {
            let change = [(ROOT.to_owned(), Some("INFO".to_owned()))];
            assert_eq!(alter(&change, false), Err(LoggerError::NotOurs));
            assert_eq!(describe(), []);
        }
    }
}
