//! Exports the open findings and the state of the webhook.

use std::fmt;

use parking_lot::Mutex;
use vltava_base::telemetry::metrics::Page;
use vltava_findings::alerts::Key;
use vltava_findings::rules::Level;

/// The state after the last check. It is empty on the nodes that do not check.
#[derive(Debug, Default)]
pub(super) struct Exported {
    /// Without the muted ones.
    pub(super) open: Vec<(Level, Key)>,
    pub(super) muted: u64,
    /// Findings for which the ledger has no room.
    pub(super) untracked: u64,
    pub(super) waiting: u64,
    pub(super) is_webhook_failing: bool,
}

pub(super) fn write(exported: &Mutex<Exported>, page: &mut Page<'_>) -> fmt::Result {
    let exported = exported.lock();
    page.gauge("findings_muted", "Open findings that are muted", exported.muted)?;
    let help = "Findings that raise no alert, because too many alerts are open";
    page.gauge("findings_untracked", help, exported.untracked)?;
    let help = "1 if the last attempt to send alerts has failed";
    page.gauge("webhook_failing", help, u64::from(exported.is_webhook_failing))?;
    let help = "Messages that have not been delivered to the webhook yet";
    page.gauge("webhook_messages_waiting", help, exported.waiting)?;
    let open = exported.open.iter().map(|(level, (rule, about))| {
        let (kind, name) = about.labels();
        let labels =
            [("level", level.name()), ("rule", rule.name()), ("kind", kind), ("name", &name)];
        (labels.map(|(label, value)| (label, value.to_owned())), 1_u64)
    });
    let help = "Open findings that are not muted, from the node that leads the metadata";
    page.gauges("finding", help, open)
}
