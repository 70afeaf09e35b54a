//! Settings in metadata records: which cluster version they need, and whether this build understands them.
//!
//! A node must never ignore a stored setting. Without `cleanup.policy=compact`, for example, retention would
//! delete the topic's records.

use super::broker::BROKER_KEYS;
use super::key::{ConfigError, ConfigKey, shown};
use super::layers::Overrides;
use super::maxima::{OVERRIDES, USER_PREFIX};
use super::resource::ResourceKind;
use super::topic::TOPIC_KEYS;
use crate::ClusterVersion;

/// The settings of one resource, with the table of their keys.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a> {
    keys: &'a [ConfigKey],
    /// Kafka stores unknown keys of brokers, for plug-ins. They have no effect here.
    allows_unknown: bool,
    values: &'a Overrides,
}

impl<'a> Stored<'a> {
    pub fn of_topic(values: &'a Overrides) -> Self {
        Self { keys: TOPIC_KEYS, allows_unknown: false, values }
    }

    pub fn of_broker(values: &'a Overrides) -> Self {
        Self { keys: BROKER_KEYS, allows_unknown: true, values }
    }

    pub fn of_resource(kind: ResourceKind, values: &'a Overrides) -> Self {
        Self { keys: kind.keys(), allows_unknown: false, values }
    }

    /// The lowest cluster version that has all these keys and values.
    pub fn since(self) -> ClusterVersion {
        let versions = self.entries().filter_map(|(_, value, key)| Some(value_since(key?, value)));
        versions.max().unwrap_or_default()
    }

    /// Rejects keys and values that are newer than the `current` version of the cluster.
    pub fn check_finalized(self, current: ClusterVersion) -> Result<(), ConfigError> {
        for (name, value, key) in self.entries() {
            let since = key.map_or(ClusterVersion::FIRST, |key| value_since(key, value));
            if since > current {
                let setting = format!("{name}={}", shown(value));
                return Err(ConfigError::NotFinalized { setting, since, current });
            }
        }
        Ok(())
    }

    /// The first setting whose key or value this build does not know, as `name=value`.
    pub fn first_unknown(self) -> Option<String> {
        let is_known = |value: &str, key: Option<&ConfigKey>| match key {
            Some(key) => key.normalize(value).is_ok_and(|normal| normal == value),
            None => self.allows_unknown,
        };
        let (name, value, _) = self.entries().find(|(_, value, key)| !is_known(value, *key))?;
        Some(format!("{}={}", shown(name), shown(value)))
    }

    /// The settings without keys that were introduced after `version`. An earlier build has stored those as
    /// unknown keys, with any value, and they must stay without effect.
    pub fn known_at(self, version: ClusterVersion) -> Overrides {
        let kept = self.entries().filter(|(_, _, key)| key.is_none_or(|key| key.since <= version));
        kept.map(|(name, value, _)| (name.to_owned(), value.to_owned())).collect()
    }

    fn entries(self) -> impl Iterator<Item = (&'a str, &'a str, Option<&'a ConfigKey>)> {
        self.values.iter().map(move |(name, value)| {
            (name.as_str(), value.as_str(), self.keys.iter().find(|key| key.name == name))
        })
    }
}

/// The cluster version that a value needs. An override of a limit needs the version of that limit's key,
/// because an older node rejects the whole configuration if it does not know the limit.
fn value_since(key: &ConfigKey, value: &str) -> ClusterVersion {
    if key.name != OVERRIDES {
        return key.value_since(value);
    }
    let versions = value.split(';').filter_map(|entry| {
        let (_, limit) = entry.rsplit_once('=')?.0.rsplit_once(':')?;
        let key = BROKER_KEYS.iter().find(|it| it.name.strip_prefix(USER_PREFIX) == Some(limit))?;
        Some(key.since)
    });
    versions.fold(key.since, Ord::max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::key::{Bound, key};
    use crate::config::value::ConfigType;

    const FIRST: ClusterVersion = ClusterVersion::FIRST;
    const NEXT: ClusterVersion = ClusterVersion::NEXT;
    const KEYS: &[ConfigKey] = &[
        key("flag", "false").typed(ConfigType::Boolean, ""),
        key("later", "").since(NEXT),
        key("policy", "a")
            .bound(Bound::Each(&["a", "b"]))
            .later_words(&[("c", NEXT)])
            .typed(ConfigType::List, ""),
    ];

    fn one(name: &str, value: &str) -> Overrides {
        [(name.to_owned(), value.to_owned())].into()
    }

    #[test]
    fn newer_key_or_word_needs_its_version() {
        for (name, value, since) in [
            ("flag", "true", FIRST),
            ("policy", "a,b", FIRST),
            ("policy", "a,c", NEXT),
            ("later", "x", NEXT),
            ("plug.in", "c", FIRST),
        ] {
            let stored = Stored { keys: KEYS, allows_unknown: true, values: &one(name, value) };
            assert_eq!(stored.since(), since, "{name}={value}");
            assert_eq!(stored.check_finalized(FIRST).is_ok(), since == FIRST, "{name}={value}");
            assert_eq!(stored.check_finalized(NEXT), Ok(()));
        }
    }

    #[test]
    fn override_needs_the_version_of_its_limit() {
        let since = |value: &str| Stored::of_broker(&one(OVERRIDES, value)).since();
        assert_eq!(since("pipelines:groups=1"), FIRST);
        assert_eq!(since("a:groups=1;b:pipelines=1"), ClusterVersion::V6);
    }

    #[test]
    fn unknown_key_or_value_is_found() {
        for (name, value, allows_unknown, is_known) in [
            ("flag", "true", false, true),
            ("flag", "TRUE", false, false),
            ("policy", "a,z", true, false),
            ("policy", "a,c", true, false),
            ("plug.in", "x", true, true),
            ("plug.in", "x", false, false),
        ] {
            let stored = Stored { keys: KEYS, allows_unknown, values: &one(name, value) };
            assert_eq!(stored.first_unknown(), (!is_known).then(|| format!("{name}={value}")));
        }
    }

    #[test]
    fn key_that_was_stored_before_it_was_introduced_is_dropped() {
        let values: Overrides = one("later", "x").into_iter().chain(one("plug.in", "y")).collect();
        let stored = Stored { keys: KEYS, allows_unknown: true, values: &values };
        assert_eq!(stored.known_at(FIRST), one("plug.in", "y"));
        assert_eq!(stored.known_at(NEXT), values);
    }
}
