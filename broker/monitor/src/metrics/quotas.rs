//! Metrics of the delays that quotas cause, gathered at each scrape. They have no label for the client, whose
//! id is its own choice: the finding `ClientThrottled` names it.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use vltava_metadata::quotas::QuotaKey;
use vltava_node::Node;
use vltava_node::limits::quotas::ClientQuotas;

/// Registers the metrics.
pub(super) fn register(node: &Node) {
    node.metrics.gather(QuotaMetrics(node.quotas.clone()));
}

#[derive(Debug)]
struct QuotaMetrics(Arc<ClientQuotas>);

impl Collector for QuotaMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (name, help) = (
            "quota_throttles",
            "Times that a quota has delayed or rejected a request or a connection",
        );
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for key in QuotaKey::ALL {
            let labels = [("quota", key.name())];
            ConstCounter::new(self.0.totals(key).0).encode(family.encode_family(&labels)?)?;
        }
        let (name, help) =
            ("quota_throttle_seconds", "Throttle time that quotas have imposed on clients");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for key in QuotaKey::ALL {
            let (labels, seconds) = ([("quota", key.name())], self.0.totals(key).1.as_secs_f64());
            ConstCounter::new(seconds).encode(family.encode_family(&labels)?)?;
        }
        let (name, help) = (
            "quota_throttled_clients",
            "Users, client ids and addresses that a quota has throttled within the last minute",
        );
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        let throttled = self.0.throttled();
        for key in QuotaKey::ALL {
            let count = throttled.iter().filter(|(of, ..)| *of == key).count() as u64;
            ConstGauge::new(count).encode(family.encode_family(&[("quota", key.name())])?)?;
        }
        Ok(())
    }
}
