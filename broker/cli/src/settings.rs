//! `vltava settings`: lists the configuration keys, from the tables that the broker parses them with.

use clap::{Args, ValueEnum};
use serde::Serialize;
use vltava_metadata::config::ConfigKey;
use vltava_metadata::config::broker::BROKER_KEYS;
use vltava_metadata::config::key::Update;
use vltava_metadata::config::resource::{CLIENT_METRICS_KEYS, GROUP_KEYS};
use vltava_metadata::config::topic::TOPIC_KEYS;

use super::{CommandError, output};

/// `vltava settings`.
#[derive(Debug, Args)]
#[command(after_help = "`vltava config describe` shows the values that a running cluster uses.

Examples:
  vltava settings retention
  vltava settings --scope group --json")]
pub struct SettingsArgs {
    /// Show only the keys whose name contains this text.
    pattern: Option<String>,
    /// Show only the keys of this kind of resource.
    #[arg(long, value_enum)]
    scope: Option<Scope>,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

/// The kind of resource that a key configures.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Scope {
    Broker,
    Topic,
    Group,
    ClientMetrics,
}

impl Scope {
    fn name(self) -> &'static str {
        match self {
            Self::Broker => "broker",
            Self::Topic => "topic",
            Self::Group => "group",
            Self::ClientMetrics => "client-metrics",
        }
    }

    /// The keys that users can see, in the order of the table.
    pub(crate) fn settings(self) -> impl Iterator<Item = Setting> {
        let keys = match self {
            Self::Broker => BROKER_KEYS,
            Self::Topic => TOPIC_KEYS,
            Self::Group => GROUP_KEYS,
            Self::ClientMetrics => CLIENT_METRICS_KEYS,
        };
        keys.iter().filter(|key| !key.internal).map(move |key| Setting::of(self, key))
    }
}

/// The description of a key. A list of them is the JSON of the command.
#[derive(Serialize)]
pub(crate) struct Setting {
    pub key: &'static str,
    pub scope: &'static str,
    /// `None` if the key has no value until it is set.
    pub default: Option<&'static str>,
    /// The valid values, such as `int >= 1`.
    pub values: String,
    /// The option of `vltava serve` that must be used instead of the key.
    pub option: Option<&'static str>,
    /// Whether a change takes effect only after a restart.
    pub read_only: bool,
    /// The broker keys that apply if this one is not set, the most specific one first.
    pub inherits: Vec<&'static str>,
    /// Why the key has no effect, if it is only accepted.
    pub no_effect: Option<&'static str>,
    pub documentation: String,
}

impl Setting {
    fn of(scope: Scope, key: &ConfigKey) -> Self {
        Self {
            key: key.name,
            scope: scope.name(),
            default: key.default,
            values: key.allowed(),
            option: key.flag,
            read_only: scope == Scope::Broker && key.update == Update::ReadOnly,
            inherits: key.synonyms.iter().map(|synonym| synonym.name).collect(),
            no_effect: key.no_effect,
            documentation: key.text(),
        }
    }

    fn print(&self) -> Result<(), CommandError> {
        let default =
            self.default.map_or("not set", |text| if text.is_empty() { "''" } else { text });
        output::line(&format!("{}  [{default}]  {}", self.key, self.values))?;
        let mut facts = vec![format!("{} key", self.scope)];
        match self.option {
            Some(option) => facts.push(format!("set with {option}")),
            None if self.read_only => facts.push("restart required".to_owned()),
            None => {}
        }
        if !self.inherits.is_empty() {
            facts.push(format!("inherits {}", self.inherits.join(", ")));
        }
        output::description(&facts.join("; "))?;
        output::description(&self.documentation)
    }
}

/// Prints the keys that match. It is an error if there are none.
pub fn run(args: &SettingsArgs) -> Result<(), CommandError> {
    let settings = matching(args)?;
    if args.json {
        return output::json(&settings);
    }
    settings.iter().try_for_each(Setting::print)
}

fn matching(args: &SettingsArgs) -> Result<Vec<Setting>, CommandError> {
    let pattern = args.pattern.as_deref().unwrap_or_default().to_lowercase();
    let scopes = Scope::value_variants().iter().copied();
    let scopes = scopes.filter(|scope| args.scope.is_none_or(|wanted| wanted == *scope));
    let settings = scopes.flat_map(Scope::settings);
    let settings: Vec<_> = settings.filter(|setting| setting.key.contains(&pattern)).collect();
    if settings.is_empty() {
        return Err(CommandError::Failed(format!("no configuration key contains {pattern:?}")));
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(pattern: &str, scope: Option<Scope>) -> Result<Vec<Setting>, CommandError> {
        matching(&SettingsArgs { pattern: Some(pattern.to_owned()), scope, json: false })
    }

    #[test]
    fn keys_are_selected_by_pattern_and_scope() {
        let names = |scope| -> Vec<_> {
            find("Durability", scope).unwrap().iter().map(|it| (it.scope, it.key)).collect()
        };
        assert_eq!(names(None), [("broker", "log.durability"), ("topic", "durability")]);
        assert_eq!(names(Some(Scope::Topic)), [("topic", "durability")]);
        let error = find("durability", Some(Scope::Group)).err().unwrap();
        assert_eq!(error.to_string(), r#"no configuration key contains "durability""#);
    }

    #[test]
    fn setting_has_its_default_its_values_and_how_it_is_set() {
        let one = |key| find(key, None).unwrap().into_iter().find(|it| it.key == key).unwrap();
        let partitions = one("num.partitions");
        assert_eq!((partitions.default, &*partitions.values), (Some("1"), "int >= 1"));
        assert!(partitions.read_only);
        let durability = one("durability");
        assert_eq!((durability.default, &*durability.values), (Some("fsync"), "fsync|page-cache"));
        assert_eq!((durability.read_only, durability.inherits), (false, vec!["log.durability"]));
        assert_eq!(one("node.id").option, Some("--node-id"));
        assert!(one("preallocate").documentation.contains("It has no effect: "));
    }
}
