//! Metrics of the certificates that this node uses, gathered at each scrape.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use vltava_node::Node;
use vltava_node::security::tls::TlsFiles;

pub(super) fn register(node: &Node) {
    node.metrics.gather(CertificateMetrics(node.tls.clone()));
}

#[derive(Debug)]
struct CertificateMetrics(Option<Arc<TlsFiles>>);

impl Collector for CertificateMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let name = "certificate_expiry_timestamp_seconds";
        let help =
            "When a certificate in use expires, by role: node, issuer, chain or client-authority";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for it in self.0.iter().flat_map(|files| files.summaries()) {
            let labels = [
                ("role", it.role.name()),
                ("subject", &it.subject),
                ("serial", &it.serial),
                ("file", &it.file),
            ];
            ConstGauge::new(it.expiry().0 / 1000).encode(family.encode_family(&labels)?)?;
        }
        let name = "certificate_files_refused";
        let help = "Keystores and truststores that have changed and cannot be used";
        let refused = self.0.as_ref().map_or(0, |files| files.refusals().len());
        ConstGauge::new(refused as u64).encode(encoder.encode_descriptor(
            name,
            help,
            None,
            MetricType::Gauge,
        )?)
    }
}
