//! Generates `findings.md` from the table of rules.

use vltava_findings::rules::Rule;

use super::{check_page, code_list, table};

#[test]
fn page_is_up_to_date() {
    let rows = Rule::ALL.iter().map(|rule| {
        let levels = code_list(rule.levels().iter().map(|level| level.name()));
        [format!("`{}`", rule.name()), levels, rule.description().to_owned()]
    });
    let rules = table(["rule", "level", "meaning"], rows);
    let page = format!(
        "# Findings

A finding is a problem that the cluster has detected. It has the name of its rule in alerts, in the label
`rule` of the metric `vltava_finding`, and in `vltava doctor --json`. [Alerts](../operate/alerts.md)
shows how to receive and mute them.

| level | meaning |
| --- | --- |
| `critical` | Data is lost, or something does not work. |
| `warning` | Data will be lost, or something will stop working, unless somebody acts. |
| `info` | It works, but could be better. |

If a rule has several levels, the circumstances decide. Findings of the same level are shown in the order of
this table.

{rules}"
);
    check_page("findings.md", &page);
}
