//! Collects the broker's settings from their sources.
//!
//! Later sources override earlier ones: a file (TOML or Java properties), then the environment
//! (`VLTAVA_NUM_PARTITIONS`), then `--set key=value`. The caller reads files and the environment.

use vltava_protocol::properties;

use super::broker::{BROKER_KEYS, broker_key};
use super::key::{ConfigError, ConfigKey};
use super::settings::{LISTENER_KEYS, Settings};
use super::unsupported::missing_feature;

/// The prefix of an environment variable that sets a key.
pub const ENVIRONMENT_PREFIX: &str = "VLTAVA_";

/// Why the settings of a source were rejected. One line that names the source.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// One of its keys or values is wrong.
    #[error("{origin}: {error}")]
    Key {
        /// Where it was given.
        origin: String,
        /// What is wrong.
        error: ConfigError,
    },
    /// The source cannot be parsed.
    #[error("{origin}: {reason}")]
    Syntax {
        /// Where it was given.
        origin: String,
        /// The parser's message, on one line.
        reason: String,
    },
}

/// The text of a configuration file.
#[derive(Clone, Copy, Debug)]
pub struct SettingsFile<'a> {
    /// Its path, as messages name it. A name that ends in `.toml` is TOML, any other is a
    /// properties file.
    pub path: &'a str,
    /// Its content.
    pub text: &'a str,
}

/// What [`Settings::collect`] found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Collected {
    pub settings: Settings,
    /// Environment variables with our prefix that match no key. This is not an error, because container
    /// platforms inject variables that start with the name of a service. The caller logs a warning.
    pub ignored: Vec<String>,
}

impl Settings {
    /// Gathers and checks the settings of all sources.
    pub fn collect(
        file: Option<SettingsFile<'_>>,
        environment: impl IntoIterator<Item = (String, String)>,
        sets: &[String],
    ) -> Result<Collected, SettingsError> {
        let mut collected = Collected::default();
        let settings = &mut collected.settings;
        if let Some(file) = file {
            for (name, value) in entries(file)? {
                settings.set(&name, &value, file.path)?;
            }
        }
        for (variable, value) in environment {
            if !variable.starts_with(ENVIRONMENT_PREFIX) {
                continue;
            }
            match key_of_variable(&variable) {
                Some(name) => settings.set(&name, &value, &variable)?,
                None => collected.ignored.push(variable),
            }
        }
        for set in sets {
            let origin = format!("--set {}", set.escape_debug());
            let Some((name, value)) = set.split_once('=') else {
                let reason = "expected key=value".to_owned();
                return Err(SettingsError::Syntax { origin, reason });
            };
            settings.set(name.trim(), value, "--set")?;
        }
        Ok(collected)
    }

    /// Sets the keys that no source has set. `origin` names the defaults in an error. Returns the keys that
    /// keep another value.
    pub fn set_defaults(
        &mut self,
        defaults: &[(&'static str, String)],
        origin: &str,
    ) -> Result<Vec<&'static str>, SettingsError> {
        let mut overridden = Vec::new();
        for (name, default) in defaults {
            match self.get(name) {
                None => self.set(name, default, origin)?,
                Some(value) if value != default => overridden.push(*name),
                Some(_) => {}
            }
        }
        Ok(overridden)
    }

    fn set(&mut self, name: &str, value: &str, origin: &str) -> Result<(), SettingsError> {
        let reject = |error| SettingsError::Key { origin: origin.to_owned(), error };
        if let Some(text) = missing_feature(name) {
            let reason = format!("{}: {text}", name.escape_debug());
            return Err(SettingsError::Syntax { origin: origin.to_owned(), reason });
        }
        let (listener, name) = split_listener(name);
        let key: &'static ConfigKey = broker_key(name).ok_or_else(|| {
            reject(ConfigError::Unknown { scope: "broker", name: name.escape_debug().to_string() })
        })?;
        if let Some(reason) = key.flag {
            return Err(reject(ConfigError::NotSettable { name: key.name, reason }));
        }
        let value = key.normalize(value).map_err(reject)?;
        match listener {
            Some(listener) => self.insert_for(listener, key.name, value),
            None => self.insert(key.name, value),
        }
        Ok(())
    }
}

/// Splits `listener.name.NAME.KEY` into the listener and the key, if that key can be set for one listener.
fn split_listener(name: &str) -> (Option<&str>, &str) {
    match name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.')) {
        Some((listener, key)) if LISTENER_KEYS.contains(&key) => (Some(listener), key),
        _ => (None, name),
    }
}

/// The key that an environment variable sets.
fn key_of_variable(variable: &str) -> Option<String> {
    if let Some(key) = BROKER_KEYS.iter().find(|key| key.environment() == variable) {
        return Some(key.name.to_owned());
    }
    let rest = variable.strip_prefix(ENVIRONMENT_PREFIX)?.strip_prefix("LISTENER_NAME_")?;
    LISTENER_KEYS.iter().find_map(|key| {
        let listener = rest.strip_suffix(&key.to_uppercase().replace('.', "_"))?;
        Some(format!("listener.name.{}.{key}", listener.strip_suffix('_')?))
    })
}

/// The keys and values of a file.
fn entries(file: SettingsFile<'_>) -> Result<Vec<(String, String)>, SettingsError> {
    let reject = |reason: &str| SettingsError::Syntax {
        origin: file.path.to_owned(),
        reason: reason.trim().replace('\n', " "),
    };
    let is_toml = std::path::Path::new(file.path)
        .extension()
        .is_some_and(|extension| extension.eq_ignore_ascii_case("toml"));
    if !is_toml {
        return properties::parse(file.text).map_err(|reason| reject(&reason));
    }
    let table: toml::Table =
        file.text.parse().map_err(|error: toml::de::Error| reject(&error.to_string()))?;
    let mut entries = Vec::new();
    flatten(&mut entries, "", table).map_err(|reason| reject(&reason))?;
    Ok(entries)
}

/// Turns nested tables into dotted keys, so that `num.partitions = 4` and `[num]` mean the same.
fn flatten(
    entries: &mut Vec<(String, String)>,
    prefix: &str,
    table: toml::Table,
) -> Result<(), String> {
    for (name, value) in table {
        let name = if prefix.is_empty() { name } else { format!("{prefix}.{name}") };
        match value {
            toml::Value::Table(table) => flatten(entries, &name, table)?,
            toml::Value::Array(items) => {
                let words = items.iter().map(|item| scalar(&name, item));
                let words = words.collect::<Result<Vec<_>, _>>()?.join(",");
                entries.push((name, words));
            }
            value => {
                let text = scalar(&name, &value)?;
                entries.push((name, text));
            }
        }
    }
    Ok(())
}

fn scalar(name: &str, value: &toml::Value) -> Result<String, String> {
    match value {
        toml::Value::String(text) => Ok(text.clone()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Float(number) => Ok(number.to_string()),
        toml::Value::Boolean(flag) => Ok(flag.to_string()),
        other => Err(format!("{name}: a {} is not a valid value", other.type_str())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collect(
        file: Option<(&str, &str)>,
        environment: &[(&str, &str)],
        sets: &[&str],
    ) -> Result<Collected, String> {
        let file = file.map(|(path, text)| SettingsFile { path, text });
        let environment =
            environment.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        let sets: Vec<String> = sets.iter().map(|&set| set.to_owned()).collect();
        Settings::collect(file, environment, &sets).map_err(|error| error.to_string())
    }

    #[test]
    fn later_sources_win() {
        let file = Some(("v.properties", "num.partitions=2\nlog.retention.hours: 1\n"));
        let environment = [("VLTAVA_NUM_PARTITIONS", "3"), ("HOME", "/")];
        let both = collect(file, &environment, &[]).unwrap().settings;
        assert_eq!(both.get("num.partitions"), Some("3"));
        assert_eq!(both.get("log.retention.hours"), Some("1"));
        let all = collect(file, &environment, &["num.partitions= 4"]).unwrap().settings;
        assert_eq!(all.get("num.partitions"), Some("4"));
        assert_eq!(all.get("message.max.bytes"), None);
    }

    #[test]
    fn toml_accepts_nested_and_dotted_keys() {
        let text = "num.partitions = 2\n[log]\ncleanup.policy = [\"compact\", \"delete\"]\n";
        let settings = collect(Some(("v.toml", text)), &[], &[]).unwrap().settings;
        assert_eq!(settings.get("num.partitions"), Some("2"));
        assert_eq!(settings.get("log.cleanup.policy"), Some("compact,delete"));
    }

    #[test]
    fn each_error_names_its_source_and_key() {
        let cases: [(Result<Collected, String>, &[&str]); 9] = [
            (collect(None, &[], &["sasl.kerberos.x=1"]), &["--set", "Kerberos is not supported"]),
            (collect(None, &[], &["num.partition=1"]), &["--set", "num.partition"]),
            (collect(None, &[], &["num.partitions"]), &["--set num.partitions", "key=value"]),
            (collect(None, &[], &["num.partitions=x"]), &["--set", "num.partitions", "INT"]),
            (
                collect(Some(("v.toml", "a.b = 1")), &[], &[]),
                &["v.toml", "Unknown broker config name: a.b"],
            ),
            (collect(Some(("v.toml", "a = ")), &[], &[]), &["v.toml"]),
            (collect(Some(("v.toml", "num.partitions = 1979-05-27")), &[], &[]), &["datetime"]),
            (collect(Some(("v.conf", "num.partitions=0")), &[], &[]), &["v.conf", "at least 1"]),
            (collect(None, &[("VLTAVA_NUM_PARTITIONS", "")], &[]), &["VLTAVA_NUM_PARTITIONS"]),
        ];
        for (result, expected) in cases {
            let error = result.unwrap_err();
            assert!(!error.contains('\n'), "{error}");
            for part in expected {
                assert!(error.contains(part), "{error} lacks {part}");
            }
        }
    }

    #[test]
    fn foreign_variables_with_our_prefix_are_reported() {
        let collected = collect(None, &[("VLTAVA_PORT_9092_TCP", "tcp://10.0.0.1")], &[]).unwrap();
        assert_eq!(collected.ignored, ["VLTAVA_PORT_9092_TCP"]);
    }
}
