//! Which findings a [`Mute`] selects, and how a change of the setting `findings.mutes` is made.

use vltava_metadata::config::mute::Mute;
use vltava_metadata::shell::option;
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;

use crate::rules::{Commands, Finding, Rule};
use crate::text::name;

/// The longest mute that has an end.
const DURATION_MS_MAX: i64 = 366 * 86_400_000;

/// The rule with this name, in any case.
pub fn rule_named(text: &str) -> Option<Rule> {
    Rule::ALL.iter().copied().find(|rule| rule.name().eq_ignore_ascii_case(text))
}

/// When a mute of this duration ends; `None` unless that is more than 0, and at most a year.
pub fn end_after(now_ms: i64, for_ms: i64) -> Option<i64> {
    (1..=DURATION_MS_MAX).contains(&for_ms).then(|| now_ms + for_ms)
}

/// `until 2026-11-24T18:30:00.000Z`, or `for good`.
pub fn end(mute: &Mute) -> String {
    let until = |ms| format!("until {}", time::show(Timestamp(ms)));
    mute.until_ms.map_or_else(|| "for good".to_owned(), until)
}

/// Whether a mute has not ended yet.
pub fn is_active(mute: &Mute, now_ms: i64) -> bool {
    mute.until_ms.is_none_or(|until_ms| now_ms < until_ms)
}

/// Whether a mute selects a finding, at any time.
pub fn selects(mute: &Mute, finding: &Finding) -> bool {
    let (kind, name) = finding.about.labels();
    selects_labels(mute, finding.rule, kind, &name)
}

fn selects_labels(mute: &Mute, rule: Rule, kind: &str, name: &str) -> bool {
    mute.rule.as_ref().is_none_or(|muted| muted == rule.name())
        && mute.subject.as_ref().is_none_or(|subject| {
            subject.kind == kind
                && if subject.is_prefix {
                    name.starts_with(&subject.name)
                } else {
                    name == subject.name
                }
        })
}

/// Of the active mutes that select a finding, the one that ends last.
pub fn mute_of<'a>(mutes: &'a [Mute], finding: &Finding, now_ms: i64) -> Option<&'a Mute> {
    let (kind, name) = finding.about.labels();
    let active = mutes
        .iter()
        .filter(|mute| is_active(mute, now_ms) && selects_labels(mute, finding.rule, kind, &name));
    active.max_by_key(|mute| mute.until_ms.unwrap_or(i64::MAX))
}

/// Whether two mutes name the same rule and subject. The newer one then replaces the older one.
pub fn has_same_target(a: &Mute, b: &Mute) -> bool {
    a.rule == b.rule && a.subject == b.subject
}

/// The entries of the setting that have ended, as a list to subtract. Removing them makes room for a new one.
pub fn ended(entries: &[String], now_ms: i64) -> Option<String> {
    list(entries, |old| !is_active(old, now_ms))
}

/// The entries with the target of `mute`, as a list to subtract. A new mute replaces them after it was added,
/// so that the finding is not reported in between. `kept` is the entry of that one.
pub fn with_target(entries: &[String], mute: &Mute, kept: Option<&str>) -> Option<String> {
    list(entries, |old| has_same_target(old, mute) && kept != Some(&old.to_string()))
}

fn list(entries: &[String], is_wanted: impl Fn(&Mute) -> bool) -> Option<String> {
    let is_listed = |entry: &&str| entry.parse().is_ok_and(|mute| is_wanted(&mute));
    let listed: Vec<_> = entries.iter().map(String::as_str).filter(is_listed).collect();
    (!listed.is_empty()).then(|| listed.join(","))
}

/// What a mute selects: ``GroupStuck of group `billing` ``.
pub fn describe(mute: &Mute) -> String {
    let rule = mute.rule.as_deref().map_or_else(|| "all findings".to_owned(), name);
    match &mute.subject {
        None => format!("{rule} everywhere"),
        Some(it) if it.is_prefix => {
            format!("{rule} of every {} that begins with {}", it.kind, name(&it.name))
        }
        Some(it) => format!("{rule} of {} {}", it.kind, name(&it.name)),
    }
}

/// `vltava alert VERB`, with the options for the target of a mute.
pub fn command(commands: &Commands, verb: &str, mute: &Mute) -> String {
    let mut words = vec![commands.plain(&format!("alert {verb}"))];
    words.extend(mute.rule.iter().map(|rule| option("rule", rule)));
    if let Some(subject) = &mute.subject {
        words.push(option(&subject.kind, &subject.name));
        words.extend(subject.is_prefix.then(|| "--prefix".to_owned()));
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{About, Level};

    #[test]
    fn mute_selects_by_rule_subject_and_time() {
        let finding = Finding {
            level: Level::Warning,
            rule: Rule::GroupStuck,
            title: String::new(),
            cause: String::new(),
            steps: Vec::new(),
            about: About::Group("billing".to_owned()),
        };
        for (entry, is_muted) in [
            ("rule=GroupStuck", true),
            ("rule=GroupBehind", false),
            ("group=billing", true),
            ("group=bill", false),
            ("group=bill;match=prefix", true),
            ("topic=billing", false),
            ("rule=GroupBehind;group=billing", false),
            ("group=billing;until=1970-01-01T00:00:06Z", true),
            ("group=billing;until=1970-01-01T00:00:05Z", false),
        ] {
            let mutes = [entry.parse().unwrap()];
            assert_eq!(mute_of(&mutes, &finding, 5_000).is_some(), is_muted, "{entry}");
        }
    }

    #[test]
    fn entries_are_selected_by_their_end_and_by_their_target() {
        let entries =
            ["group=a;reason=x", "group=a;match=prefix", "group=b;until=1970-01-01", "group=c"];
        let entries = entries.map(str::to_owned);
        assert_eq!(ended(&entries, 1).as_ref(), Some(&entries[2]));
        let mute = "group=a".parse().unwrap();
        assert_eq!(with_target(&entries, &mute, None).as_ref(), Some(&entries[0]));
        assert_eq!(with_target(&entries, &mute, Some(&entries[0])), None);
    }
}
