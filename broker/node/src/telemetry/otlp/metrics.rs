//! Turns the metrics of the registry into those of OpenTelemetry. All counters count since the start.

use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint,
    ResourceMetrics, ScopeMetrics, Sum,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use prometheus_client::encoding::prometheus_protobuf::prometheus_data_model as prometheus;

use super::{scope, text};
use crate::telemetry::metrics::Metrics;

/// All metrics, which count from the first time to the second, both in nanoseconds.
pub(super) fn resource_metrics(
    metrics: &Metrics,
    resource: &Resource,
    time: (u64, u64),
) -> ResourceMetrics {
    let metrics = metrics.families().into_iter().filter_map(|family| metric(family, time));
    let metrics = metrics.collect();
    let scope_metrics =
        vec![ScopeMetrics { scope: Some(scope()), metrics, ..ScopeMetrics::default() }];
    ResourceMetrics {
        resource: Some(resource.clone()),
        scope_metrics,
        ..ResourceMetrics::default()
    }
}

/// `None` for a family without values.
fn metric(family: prometheus::MetricFamily, (start, now): (u64, u64)) -> Option<Metric> {
    let (mut gauges, mut sums, mut histograms) = (Vec::new(), Vec::new(), Vec::new());
    for metric in family.metric {
        let labels = metric.label.iter().map(|label| text(&label.name, &label.value));
        let attributes: Vec<KeyValue> = labels.collect();
        let number = |value| NumberDataPoint {
            attributes: attributes.clone(),
            start_time_unix_nano: start,
            time_unix_nano: now,
            value: Some(Value::AsDouble(value)),
            ..NumberDataPoint::default()
        };
        gauges.extend(metric.gauge.map(|gauge| number(gauge.value)));
        sums.extend(metric.counter.map(|counter| number(counter.value)));
        histograms
            .extend(metric.histogram.map(|it| histogram(&it, attributes.clone(), (start, now))));
    }
    let aggregation_temporality = AggregationTemporality::Cumulative.into();
    let data = if !gauges.is_empty() {
        Data::Gauge(Gauge { data_points: gauges })
    } else if !sums.is_empty() {
        Data::Sum(Sum { data_points: sums, aggregation_temporality, is_monotonic: true })
    } else if !histograms.is_empty() {
        Data::Histogram(Histogram { data_points: histograms, aggregation_temporality })
    } else {
        return None;
    };
    let (name, description, unit) = (family.name, family.help, family.unit);
    Some(Metric { name, description, unit, data: Some(data), ..Metric::default() })
}

fn histogram(
    histogram: &prometheus::Histogram,
    attributes: Vec<KeyValue>,
    (start, now): (u64, u64),
) -> HistogramDataPoint {
    let mut before = 0;
    let counts = histogram.bucket.iter().map(|bucket| {
        let count = bucket.cumulative_count - before;
        before = bucket.cumulative_count;
        count
    });
    let bounds = histogram.bucket.iter().map(|bucket| bucket.upper_bound);
    HistogramDataPoint {
        attributes,
        start_time_unix_nano: start,
        time_unix_nano: now,
        count: histogram.sample_count,
        sum: Some(histogram.sample_sum),
        bucket_counts: counts.collect(),
        // The last bucket has none.
        explicit_bounds: bounds.filter(|bound| bound.is_finite()).collect(),
        ..HistogramDataPoint::default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn metrics_keep_their_values() {
        let metrics = Metrics::new(|key| (key == 1).then_some("Fetch"));
        metrics.connections.open.set(3);
        metrics.api(1).answered(Duration::from_micros(100));
        let all = resource_metrics(&metrics, &Resource::default(), (5, 7));
        let data = |name: &str| {
            let mut metrics = all.scope_metrics[0].metrics.iter();
            let metric = metrics.find(|metric| metric.name == name);
            metric.and_then(|it| it.data.clone()).unwrap_or_else(|| panic!("no {name}"))
        };
        let Data::Gauge(open) = data("vltava_connections_open") else { panic!("no gauge") };
        assert_eq!(open.data_points[0].value, Some(Value::AsDouble(3.0)));
        let Data::Sum(requests) = data("vltava_requests_total") else { panic!("no sum") };
        assert_eq!(requests.data_points[0].attributes, [text("api", "Fetch")]);
        let Data::Histogram(times) = data("vltava_request_duration_seconds") else {
            panic!("no histogram")
        };
        let times = &times.data_points[0];
        assert_eq!((times.count, times.bucket_counts.iter().sum::<u64>()), (1, 1));
        assert_eq!(times.bucket_counts[1], 1);
        assert_eq!(times.explicit_bounds.len() + 1, times.bucket_counts.len());
    }
}
