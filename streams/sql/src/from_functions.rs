//! The names of the functions of `FROM`, and how they are called.

use crate::ast::{self, Name};
use crate::error::{SqlError, SqlState, closest};

/// Each function, with its use.
pub(crate) const FUNCTIONS: [(&str, &str); 14] = [
    (
        "table",
        "TABLE(topic [, read_first => true] [, keep => INTERVAL '7 days'] [, message => 'name'])",
    ),
    ("changes", "CHANGES(topic [, message => 'name'])"),
    ("message", "MESSAGE(topic, 'name')"),
    ("timed", "TIMED(topic, time)"),
    (
        "tumble",
        "TUMBLE(topic, time, size [, zone => 'Europe/Prague'] [, offset => INTERVAL '6 hours'])",
    ),
    (
        "hop",
        "HOP(topic, time, slide, size [, zone => 'Europe/Prague'] [, offset => INTERVAL '6 hours'])",
    ),
    ("session", "SESSION(topic, time, gap)"),
    ("seal", "SEAL(topic, 'secret', field, …)"),
    ("unseal", "UNSEAL(topic, 'secret', field, …)"),
    ("silence", "SILENCE(topic, key, INTERVAL '5 minutes')"),
    (
        "rate_limit",
        "RATE_LIMIT(topic, rows per second [, burst => 10] [, excess => 'topic' | wait => 1000])",
    ),
    ("clusters", "CLUSTERS(topic, feature, …, k => 5)"),
    ("association_rules", "ASSOCIATION_RULES(topic, time, size, items [, item => 'sku'])"),
    ("worker", "WORKER(name, topic, key)"),
];

/// Whether a function in `FROM` is one of these that read relations, or a misspelling of one. The arguments
/// of all others are values.
pub(crate) fn takes_relations(name: &str) -> bool {
    // This function of the catalog would be taken for a misspelling of `SESSION`.
    name != "version" && closest(name, FUNCTIONS.map(|(name, _)| name)).is_some()
}

/// Rejects a call in an expression if its function exists only in `FROM`.
pub(crate) fn check_scalar(call: &ast::Call) -> Result<(), SqlError> {
    let Name { text, span } = &call.name;
    let (function, bound) = text.rsplit_once('_').unwrap_or((text, ""));
    let is_window = |name| ["tumble", "hop", "session"].contains(&name);
    let (message, help) = match FUNCTIONS.iter().find(|it| it.0 == text) {
        Some((name, usage)) => {
            let group = if is_window(name) { ", and GROUP BY window_start" } else { "" };
            let message = format!("{} is a function of FROM", name.to_uppercase());
            (message, format!("write FROM {usage}{group}"))
        }
        None if is_window(function) && ["start", "end"].contains(&bound) => {
            let help = format!("write window_{bound}, with {} in FROM", function.to_uppercase());
            (format!("there is no function {text}"), help)
        }
        None => return Ok(()),
    };
    Err(SqlError::new(*span, message, help).with_state(SqlState::FeatureNotSupported))
}
