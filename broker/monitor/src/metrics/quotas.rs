//! Metrics of the delays that quotas cause, gathered at each scrape. They have no label for the client, whose
//! id is its own choice: the finding `ClientThrottled` names it.

use std::fmt;

use vltava_access::Node;
use vltava_base::telemetry::metrics::Page;
use vltava_metadata::quotas::QuotaKey;

pub(super) fn write(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let totals = QuotaKey::ALL.map(|key| ([("quota", key.name())], node.quotas.totals(key)));
    let help = "Times that a quota has delayed or rejected a request or a connection";
    page.counters("quota_throttles", help, totals.map(|(labels, (count, _))| (labels, count)))?;
    let seconds = totals.map(|(labels, (_, time))| (labels, time.as_secs_f64()));
    let help = "Throttle time that quotas have imposed on clients";
    page.counters("quota_throttle_seconds", help, seconds)?;
    let throttled = node.quotas.throttled();
    let count = |key: QuotaKey| throttled.iter().filter(|(of, ..)| *of == key).count();
    let clients = QuotaKey::ALL.map(|key| ([("quota", key.name())], count(key)));
    let help = "Users, client ids and addresses that a quota has throttled within the last minute";
    page.gauges("quota_throttled_clients", help, clients)
}
