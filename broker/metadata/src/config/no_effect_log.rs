//! Logs keys that were set but have no effect.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::broker::broker_key;
use super::key::ConfigKey;
use super::no_effect::UNKNOWN;
use super::settings::Settings;

/// The most keys that are remembered. The tables have fewer, but clients may send any others.
const KEYS_MAX: usize = 1000;
/// The most characters of such a name that are logged.
const NAME_CHARS_MAX: usize = 100;

/// Logs each key once per process.
#[derive(Debug, Default)]
pub struct NoEffectLog {
    logged: Mutex<BTreeSet<String>>,
}

impl NoEffectLog {
    /// Logs the keys that were set when the broker started.
    pub fn of_start(settings: &Settings) -> Self {
        let log = Self::default();
        for (name, value) in settings.iter() {
            log.on_set(name, broker_key(name), value);
        }
        log
    }

    /// Logs a key that was set to this value, if that has no effect. The value is not logged, because that
    /// of an unknown key may be a secret.
    pub fn on_set(&self, name: &str, key: Option<&ConfigKey>, value: &str) {
        let reason = match key.map(|key| (key.default, key.no_effect)) {
            None => UNKNOWN,
            Some((default, Some(reason))) if default != Some(value) => reason,
            Some(_) => return,
        };
        let label: String = name.chars().take(NAME_CHARS_MAX).collect();
        let mut logged = self.logged.lock();
        if logged.len() < KEYS_MAX && logged.insert(label.clone()) {
            tracing::warn!(key = label, reason, "this configuration has no effect");
        }
    }

    /// The keys that were logged.
    pub fn logged(&self) -> Vec<String> {
        self.logged.lock().iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_without_effect_is_logged_once() {
        let log = NoEffectLog::default();
        let set = |name: &str, value: &str| log.on_set(name, broker_key(name), value);
        set("log.preallocate", "false");
        set("num.partitions", "7");
        assert!(log.logged().is_empty(), "{:?}", log.logged());
        for value in ["true", "TRUE"] {
            set("log.preallocate", value);
        }
        set("a.plug.in.key", "secret");
        assert_eq!(log.logged(), ["a.plug.in.key", "log.preallocate"]);
        for number in 0..2 * KEYS_MAX {
            set(&number.to_string(), "");
        }
        assert_eq!(log.logged().len(), KEYS_MAX);
    }
}
