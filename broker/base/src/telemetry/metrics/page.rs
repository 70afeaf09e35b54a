//! Writes the metrics whose values are read at each scrape.

use std::fmt;
use std::sync::{Arc, Weak};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, EncodeLabelSet, EncodeMetric,
    NoLabelSet,
};
use prometheus_client::metrics::MetricType;

use super::Histogram;

/// The response to a scrape. Each method writes one metric. A sample consists of its labels and its value.
#[derive(Debug)]
pub struct Page<'a>(DescriptorEncoder<'a>);

/// A row of a table of metrics: the name, the help text, and the function that reads the value.
pub type Metric<T, V = u64> = (&'static str, &'static str, fn(&T) -> V);

/// A function that writes the metrics of a `T`.
type WriteMetrics<T> = dyn Fn(&T, &mut Page<'_>) -> fmt::Result + Send + Sync;

impl Page<'_> {
    /// Writes a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        metric.encode_counter::<NoLabelSet, _, u64>(&value, None)
    }

    /// Writes a gauge without labels.
    pub fn gauge(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeGaugeValue + Copy,
    ) -> fmt::Result {
        self.0.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)
    }

    /// Writes a histogram without labels.
    pub fn histogram(&mut self, name: &str, help: &str, value: &Histogram) -> fmt::Result {
        value.encode(self.0.encode_descriptor(name, help, None, MetricType::Histogram)?)
    }

    /// Writes a gauge without labels, which has no sample while its value is unknown.
    pub fn optional_gauge(&mut self, name: &str, help: &str, value: Option<f64>) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        value.map_or(Ok(()), |value| metric.encode_gauge(&value))
    }

    /// Writes a counter without labels, which has no sample while its value is unknown.
    pub fn optional_counter(&mut self, name: &str, help: &str, value: Option<u64>) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        value.map_or(Ok(()), |value| metric.encode_counter::<NoLabelSet, _, u64>(&value, None))
    }

    /// Writes a counter with labels.
    pub fn counters<L: EncodeLabelSet, V: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, value) in samples {
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
        }
        Ok(())
    }

    /// Writes a gauge with labels.
    pub fn gauges<L: EncodeLabelSet, V: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, value) in samples {
            family.encode_family(&labels)?.encode_gauge(&value)?;
        }
        Ok(())
    }

    /// Writes a histogram with labels.
    pub fn histograms<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (L, Histogram)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (labels, value) in samples {
            value.encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

/// The reference is weak, because the source may own the metrics, as the node does.
struct Source<T>(Weak<T>, Box<WriteMetrics<T>>);

/// A collector that calls `write` for as long as `source` exists.
pub(super) fn collector<T: Send + Sync + 'static>(
    source: &Arc<T>,
    write: impl Fn(&T, &mut Page<'_>) -> fmt::Result + Send + Sync + 'static,
) -> Box<dyn Collector> {
    Box::new(Source::<T>(Arc::downgrade(source), Box::new(write)))
}

impl<T: Send + Sync + 'static> Collector for Source<T> {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(source) = self.0.upgrade() else { return Ok(()) };
        (self.1)(source.as_ref(), &mut Page(encoder))
    }
}

impl<T> fmt::Debug for Source<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").finish_non_exhaustive()
    }
}
