//! Metrics of the identity provider's keys, gathered at each scrape. They are 0 without a provider.

use std::fmt;

use vltava_access::Node;
use vltava_base::telemetry::metrics::Page;
use vltava_security::oauth::IdentityProvider;

pub(super) fn write(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let status = node.identity_provider.as_ref().map_or_default(IdentityProvider::status);
    let help = "Attempts to fetch the identity provider's keys, by result: success or failure";
    let fetches = [("success", status.fetches), ("failure", status.failed_fetches)];
    let fetches = fetches.map(|(result, count)| ([("result", result)], count));
    page.counters("oauth_key_fetches", help, fetches)?;
    let help = "Keys of the identity provider that verify tokens";
    page.gauge("oauth_keys", help, status.keys as f64)?;
    let outage = status.outage.map_or(0.0, |(since, _)| since.elapsed().as_secs_f64());
    let help = "Time for which fetching the identity provider's keys has been failing";
    page.gauge("oauth_provider_outage_seconds", help, outage)
}
