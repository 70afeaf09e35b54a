//! Generates `settings.md` from the tables of configuration keys.

use std::collections::BTreeMap;

use clap::ValueEnum;
use vltava_metadata::config::unsupported::READ_ONLY_KEYS;

use super::{check_page, code_list, escaped, table};
use crate::settings::{Scope, Setting};

#[test]
fn page_is_up_to_date() {
    let [broker, topic, group, client_metrics] =
        [Scope::Broker, Scope::Topic, Scope::Group, Scope::ClientMetrics].map(keys);
    let without_effect = without_effect();
    let unsupported = unsupported();
    let page = format!(
        "# Settings

The keys are Kafka's, unless their description says otherwise. [Configure a broker](../operate/configure.md)
explains how to set them. `vltava settings` prints the same descriptions in a terminal.

[Broker](#broker) · [Topic](#topic) · [Group](#group) · [Client metrics](#client-metrics) ·
[Keys without effect](#keys-without-effect) · [Unsupported keys](#unsupported-keys)

## Broker

Set these keys in a file, in the environment or with `--set`. Unless a key requires a restart,
`vltava config alter cluster` and `vltava config alter broker` change it at run time.

{broker}
## Topic

`vltava config alter topic` changes these keys at run time.

{topic}
## Group

`vltava config alter group` changes these keys at run time. They do not apply to classic groups.

{group}
## Client metrics

These keys belong to a subscription to [the metrics of clients](../operate/monitoring.md#health-and-metrics).

{client_metrics}
## Keys without effect

Files and tools made for Kafka set keys that have no effect here. They are accepted.
`vltava config describe` and `vltava settings` mark them, and the log mentions each once when it is set.

{without_effect}
## Unsupported keys

A broker does not start with a key in its file or after `--set` that is not in the tables above. At run time
it stores any unknown key, as Kafka does, except for the following ones. They require a restart in Kafka, so
they are rejected.

{unsupported}"
    );
    check_page("settings.md", &page);
}

/// The table of the keys that have an effect.
fn keys(scope: Scope) -> String {
    let mut settings: Vec<_> = scope.settings().filter(|it| it.no_effect.is_none()).collect();
    settings.sort_unstable_by_key(|setting| setting.key);
    table(["key", "default", "values", "meaning"], settings.iter().map(row))
}

fn row(setting: &Setting) -> [String; 4] {
    let default = match setting.default {
        None => "not set".to_owned(),
        Some("") => "empty".to_owned(),
        Some(text) => code_list(text.split(',')),
    };
    let mut meaning = vec![escaped(&setting.documentation)];
    if !setting.inherits.is_empty() {
        meaning.push(format!("Inherits {}.", code_list(setting.inherits.iter().copied())));
    }
    // The description of such a key names its option.
    if setting.read_only && setting.option.is_none() {
        meaning.push("*Requires a restart.*".to_owned());
    }
    let values = escaped(&setting.values.replace('|', ", "));
    [
        format!("`{}`", setting.key),
        default,
        values.trim_start_matches(", ").to_owned(),
        meaning.join(" "),
    ]
}

fn without_effect() -> String {
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for setting in Scope::value_variants().iter().flat_map(|scope| scope.settings()) {
        if let Some(reason) = setting.no_effect {
            by_reason.entry(reason).or_default().push(setting.key);
        }
    }
    let row = |(reason, mut keys): (&str, Vec<&str>)| {
        keys.sort_unstable();
        keys.dedup();
        [code_list(keys), reason.to_owned()]
    };
    table(["keys", "reason"], by_reason.into_iter().map(row))
}

/// One list item for each first word.
fn unsupported() -> String {
    let families = READ_ONLY_KEYS.chunk_by(|a, b| a.split('.').next() == b.split('.').next());
    families
        .map(|keys| format!("- {}", code_list(keys.iter().copied())))
        .collect::<Vec<_>>()
        .join("\n")
}
