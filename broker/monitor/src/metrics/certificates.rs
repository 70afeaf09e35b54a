//! Metrics of the certificates that this node uses, gathered at each scrape.

use std::fmt;

use vltava_access::Node;
use vltava_base::telemetry::metrics::Page;

pub(super) fn write(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let name = "certificate_expiry_timestamp_seconds";
    let help =
        "When a certificate in use expires, by role: node, issuer, chain or client-authority";
    let summaries: Vec<_> = node.tls.iter().flat_map(|files| files.summaries()).collect();
    let expiries = summaries.iter().map(|it| {
        let labels = [
            ("role", it.role.name()),
            ("subject", &it.subject),
            ("serial", &it.serial),
            ("file", &it.file),
        ];
        (labels, it.expiry().0 / 1000)
    });
    page.gauges(name, help, expiries)?;
    let help = "Keystores and truststores that have changed and cannot be used";
    let rejected = node.tls.as_ref().map_or(0, |files| files.rejections().len());
    page.gauge("certificate_files_refused", help, rejected)
}
