//! Metrics of the identity provider's keys, gathered at each scrape. They are 0 without a provider.

use std::fmt;
use std::sync::{Arc, Weak};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use vltava_node::Node;

pub(super) fn register(node: &Arc<Node>) {
    node.metrics.gather(TokenMetrics(Arc::downgrade(node)));
}

#[derive(Debug)]
struct TokenMetrics(Weak<Node>);

impl Collector for TokenMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let status = self.0.upgrade().and_then(|it| Some(it.identity_provider.as_ref()?.status()));
        let status = status.unwrap_or_default();
        let help = "Attempts to fetch the identity provider's keys, by result: success or failure";
        let mut family =
            encoder.encode_descriptor("oauth_key_fetches", help, None, MetricType::Counter)?;
        for (result, count) in [("success", status.fetches), ("failure", status.failed_fetches)] {
            ConstCounter::new(count).encode(family.encode_family(&[("result", result)])?)?;
        }
        let outage = status.outage.map_or(0.0, |(since, _)| since.elapsed().as_secs_f64());
        for (name, help, value) in [
            ("oauth_keys", "Keys of the identity provider that verify tokens", status.keys as f64),
            (
                "oauth_provider_outage_seconds",
                "Time for which fetching the identity provider's keys has been failing",
                outage,
            ),
        ] {
            let gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(value).encode(gauge)?;
        }
        Ok(())
    }
}
