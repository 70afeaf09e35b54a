//! Exports the open findings and the state of the webhook.

use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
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

#[derive(Debug)]
pub(super) struct AlertMetrics(Weak<Mutex<Exported>>);

impl AlertMetrics {
    pub(super) fn new(exported: &Arc<Mutex<Exported>>) -> Self {
        Self(Arc::downgrade(exported))
    }
}

impl Collector for AlertMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(exported) = self.0.upgrade() else { return Ok(()) };
        let exported = exported.lock();
        for (name, help, value) in [
            ("findings_muted", "Open findings that are muted", exported.muted),
            (
                "findings_untracked",
                "Findings that raise no alert, because too many alerts are open",
                exported.untracked,
            ),
            (
                "webhook_failing",
                "1 if the last attempt to send alerts has failed",
                exported.is_webhook_failing.into(),
            ),
            (
                "webhook_messages_waiting",
                "Messages that have not been delivered to the webhook yet",
                exported.waiting,
            ),
        ] {
            let gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(value).encode(gauge)?;
        }
        let help = "Open findings that are not muted, from the node that leads the metadata";
        let mut family = encoder.encode_descriptor("finding", help, None, MetricType::Gauge)?;
        for (level, (rule, about)) in &exported.open {
            let (kind, name) = about.labels();
            let labels =
                [("level", level.name()), ("rule", rule.name()), ("kind", kind), ("name", &name)];
            ConstGauge::new(1_u64).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
