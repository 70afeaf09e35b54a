//! Converts the page of `/metrics` to the metrics of OpenTelemetry. All counters count since the start.
//!
//! The registry can only be read through an encoder, and its encoder for Protobuf needs a Protobuf compiler
//! in the build. So this module reads the text, exactly as `prometheus-client` writes it.

use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint,
    ResourceMetrics, ScopeMetrics, Sum,
};
use opentelemetry_proto::tonic::resource::v1::Resource;

use super::{scope, text};
use crate::telemetry::metrics::Metrics;

/// All metrics, which count from the first time to the second, both in nanoseconds.
pub(super) fn resource_metrics(
    metrics: &Metrics,
    resource: &Resource,
    time: (u64, u64),
) -> ResourceMetrics {
    let page = format!("\n{}", metrics.encode());
    let metrics = page.split("\n# HELP ").filter_map(|family| metric(family, time)).collect();
    let scope_metrics =
        vec![ScopeMetrics { scope: Some(scope()), metrics, ..ScopeMetrics::default() }];
    ResourceMetrics {
        resource: Some(resource.clone()),
        scope_metrics,
        ..ResourceMetrics::default()
    }
}

/// Converts the lines of one family, which begin with its name and its help text. `None` if it has no values.
fn metric(family: &str, (start, now): (u64, u64)) -> Option<Metric> {
    let (name, description) = family.lines().next()?.split_once(' ')?;
    let kind = family.lines().find_map(|line| line.strip_prefix("# TYPE ")?.split(' ').nth(1))?;
    let lines = family.lines().skip(1).filter(|line| !line.starts_with('#'));
    let Some(samples) = lines.map(Sample::parse).collect::<Option<Vec<_>>>() else {
        tracing::warn!(metric = name, "cannot parse a sample; the metric is not exported");
        return None;
    };
    let sample_name = samples.first()?.name;
    let number = |sample: Sample<'_>| NumberDataPoint {
        attributes: sample.attributes(),
        start_time_unix_nano: start,
        time_unix_nano: now,
        value: Some(Value::AsDouble(sample.value)),
        ..NumberDataPoint::default()
    };
    let aggregation_temporality = AggregationTemporality::Cumulative.into();
    let (name, data) = match kind {
        "histogram" => {
            // The samples of one label set are its sum, its count, and its buckets.
            let series = samples.chunk_by(|_, next| !next.name.ends_with("_sum"));
            let data_points = series.filter_map(|it| histogram(it, (start, now))).collect();
            (name, Data::Histogram(Histogram { data_points, aggregation_temporality }))
        }
        "counter" => {
            let data_points = samples.into_iter().map(number).collect();
            let sum = Sum { data_points, aggregation_temporality, is_monotonic: true };
            (sample_name, Data::Sum(sum))
        }
        _ => {
            let data_points = samples.into_iter().map(number).collect();
            (sample_name, Data::Gauge(Gauge { data_points }))
        }
    };
    let name = name.to_owned();
    let description = description.to_owned();
    Some(Metric { name, description, data: Some(data), ..Metric::default() })
}

fn histogram(samples: &[Sample<'_>], (start, now): (u64, u64)) -> Option<HistogramDataPoint> {
    let [sum, count, buckets @ ..] = samples else { return None };
    let mut before = 0.0;
    // The buckets of the page are cumulative.
    let counts =
        buckets.iter().map(|it| (it.value - std::mem::replace(&mut before, it.value)) as u64);
    let bounds = buckets.iter().filter_map(|bucket| bucket.label("le")?.parse::<f64>().ok());
    Some(HistogramDataPoint {
        attributes: sum.attributes(),
        start_time_unix_nano: start,
        time_unix_nano: now,
        count: count.value as u64,
        sum: Some(sum.value),
        bucket_counts: counts.collect(),
        // The last bucket has no bound.
        explicit_bounds: bounds.filter(|bound| bound.is_finite()).collect(),
        ..HistogramDataPoint::default()
    })
}

/// A line such as `name{label="value"} 3`.
struct Sample<'a> {
    name: &'a str,
    labels: Vec<(&'a str, String)>,
    value: f64,
}

impl<'a> Sample<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, mut rest) = series.split_once('{').unwrap_or((series, ""));
        let mut labels = Vec::new();
        while let Some((label, quoted)) = rest.split_once("=\"") {
            let (value, after) = unquote(quoted)?;
            labels.push((label.trim_start_matches(','), value));
            rest = after;
        }
        Some(Self { name, labels, value: value.parse().ok()? })
    }

    fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(label, _)| *label == name).map(|(_, value)| value.as_str())
    }

    fn attributes(&self) -> Vec<KeyValue> {
        self.labels.iter().map(|(label, value)| text(label, value)).collect()
    }
}

/// Reads a label's value up to its closing quote, and returns it with the text after the quote.
fn unquote(quoted: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = quoted.chars();
    loop {
        value.push(match characters.next()? {
            '"' => return Some((value, characters.as_str())),
            '\\' => match characters.next()? {
                'n' => '\n',
                escaped => escaped,
            },
            plain => plain,
        });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use prometheus_client::metrics::family::Family;
    use prometheus_client::metrics::gauge;
    use prometheus_client::registry::Registry;
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn metrics_keep_their_values() {
        let metrics = Metrics::new(|key| ["Produce", "Fetch"].get(key as usize).copied());
        metrics.connections.open.set(3);
        metrics.api(0).on_response(Duration::from_hours(1));
        metrics.api(1).on_response(Duration::from_micros(100));
        let all = resource_metrics(&metrics, &Resource::default(), (5, 7));
        let metric = |name: &str| {
            let found = all.scope_metrics[0].metrics.iter().find(|metric| metric.name == name);
            found.unwrap_or_else(|| panic!("no {name}"))
        };
        let data = |name| metric(name).data.clone().unwrap();
        assert_eq!(metric("vltava_connections_open").description, "Client connections now open.");
        let Data::Gauge(open) = data("vltava_connections_open") else { panic!("no gauge") };
        assert_eq!(open.data_points[0].value, Some(Value::AsDouble(3.0)));
        let Data::Sum(requests) = data("vltava_requests_total") else { panic!("no sum") };
        assert_eq!(requests.data_points[1].attributes, [text("api", "Fetch")]);
        let Data::Histogram(times) = data("vltava_request_duration_seconds") else {
            panic!("no histogram")
        };
        let [slow, fast] = &times.data_points[..] else { panic!("{times:?}") };
        assert_eq!((slow.sum, slow.bucket_counts.last()), (Some(3600.0), Some(&1)));
        assert_eq!(fast.attributes, [text("api", "Fetch")]);
        assert_eq!((fast.count, fast.bucket_counts.iter().sum::<u64>()), (1, 1));
        assert_eq!(fast.bucket_counts[1], 1);
        assert_eq!(fast.explicit_bounds.len() + 1, fast.bucket_counts.len());
    }

    /// Clients choose label values, such as the names of groups.
    #[test]
    fn any_label_value_survives_the_encoder() {
        const PARTS: [&str; 12] =
            ["\\", "\"", "\n", "\r", "n", " ", ",", "=", "{", "}", "# HELP ", "č"];
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let mut draw = || -> String {
            let count = random.random_range(0..8);
            (0..count).map(|_| PARTS[random.random_range(0..PARTS.len())]).collect()
        };
        for _ in 0..1000 {
            let labels = [("group", draw()), ("topic", draw())];
            let family = Family::<_, gauge::Gauge>::default();
            family.get_or_create(&labels).set(-2);
            let mut registry = Registry::default();
            let mut page = String::new();
            registry.register("lag", "The lag", family);
            prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
            let read = metric(page.strip_prefix("# HELP ").unwrap(), (5, 7)).unwrap();
            let Some(Data::Gauge(lag)) = read.data else { panic!("{page}") };
            let [point] = &lag.data_points[..] else { panic!("{page}") };
            assert_eq!(point.attributes, labels.map(|(name, value)| text(name, &value)));
            assert_eq!(point.value, Some(Value::AsDouble(-2.0)));
        }
    }
}
