//! `vltava doctor`: prints the findings of the console, with their causes and remedies.

use std::time::Duration;

use clap::Args;
use vltava_findings::overview::{Overview, ShownFinding};
use vltava_findings::text::{duration, plural};

use super::{CommandError, output};
use crate::admin::{get, locate, read};

/// Longer than a broker waits for the other ones.
const TIMEOUT: Duration = Duration::from_secs(15);

/// `vltava doctor`.
#[derive(Debug, Args)]
#[command(
    after_help = "The exit status is 1 if there is a problem, or if a node does not respond. A problem is a
finding of level critical or warning that is not muted.

Examples:
  vltava doctor
  vltava doctor --all
  vltava doctor --admin broker.example:9644 --json"
)]
pub struct DoctorArgs {
    /// Admin listener of any broker. It diagnoses the whole cluster. `VLTAVA_BOOTSTRAP` changes the default.
    #[arg(long, value_name = "HOST:PORT", default_value = locate::default_address())]
    admin: String,
    /// Also print informational findings and muted findings.
    #[arg(long)]
    all: bool,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

pub async fn run(args: DoctorArgs) -> Result<(), CommandError> {
    let overview = fetch_overview(&args.admin, args.all).await?;
    if args.json {
        output::json(&overview)?;
    } else {
        print(&overview, args.all)?;
    }
    match overview.problems {
        0 if overview.unresponsive.is_empty() => Ok(()),
        0 => Err(CommandError::Failed(format!(
            "no response from {}",
            output::nodes(&overview.unresponsive)
        ))),
        1 => Err(CommandError::Failed("1 problem needs attention".to_owned())),
        more => Err(CommandError::Failed(format!("{more} problems need attention"))),
    }
}

pub(crate) async fn fetch_overview(admin: &str, all: bool) -> Result<Overview, CommandError> {
    let response = get(admin, &format!("/console/api/overview?all={all}"), TIMEOUT).await?;
    read(admin, &response)
}

fn print(overview: &Overview, lists_all: bool) -> Result<(), CommandError> {
    if overview.is_clear() {
        output::line("No problems found.")?;
    }
    for finding in &overview.findings {
        output::lines(&paragraph(finding, overview.now_ms))?;
    }
    if overview.more_findings > 0 {
        output::lines(&format!(
            "Not shown: {}.\n",
            plural(overview.more_findings, "less urgent finding")
        ))?;
    }
    let others = [(overview.remarks, "remark"), (overview.muted, "muted finding")];
    let others: Vec<_> = others.iter().filter(|it| it.0 > 0).map(|it| plural(it.0, it.1)).collect();
    if !lists_all && !others.is_empty() {
        output::line(&format!("With --all, it also shows {}.", others.join(" and ")))?;
    }
    overview.gaps().iter().try_for_each(|gap| output::line(gap))?;
    if overview.groups_omitted > 0 {
        let omitted = plural(overview.groups_omitted, "group");
        output::line(&format!(
            "Not checked: {omitted}. Each node checks only those with the greatest lag."
        ))?;
    }
    if let Some(newest) = overview.backup {
        output::line(&format!("{}.", newest.describe()))?;
    }
    let Overview { groups_total, groups_late, groups_unknown, topics, nodes, nodes_total, .. } =
        overview;
    let unknown =
        if *groups_unknown > 0 { format!(" ({groups_unknown} unknown)") } else { String::new() };
    output::line(&format!(
        "Groups that keep up: {} of {groups_total}{unknown}. Topics: {topics}. Nodes: {nodes} of {nodes_total}.",
        groups_total.saturating_sub(groups_late + groups_unknown)
    ))
}

fn paragraph(finding: &ShownFinding, now_ms: i64) -> String {
    let mark = if finding.is_problem() { "!" } else { "-" };
    let mut state = vec![finding.rule.name().to_owned()];
    state.extend(finding.since_ms.map(|since| format!("began {} ago", duration(now_ms - since))));
    if finding.is_muted {
        let left = |until_ms| format!("muted for another {}", duration(until_ms - now_ms));
        state.push(finding.muted_until_ms.map_or_else(|| "muted".to_owned(), left));
    }
    let steps = finding.steps.iter().map(|step| format!("  {}\n    {}\n", step.text, step.command));
    let state = state.join(", ");
    let steps = steps.collect::<String>();
    format!("{mark} {} ({state})\n  {}\n{steps}", finding.title, finding.cause)
}
