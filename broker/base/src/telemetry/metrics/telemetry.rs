//! Metrics that clients measure themselves and push (KIP-714). They are the latest values, with the names
//! that the client gives them.
//!
//! A client decides what it sends, so the number of clients and of values is limited, and names become labels
//! and metrics only after they have been cleaned.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use parking_lot::Mutex;
use prost::Message;
use uuid::Uuid;
use vltava_protocol::ids::Timestamp;

use super::Page;

/// The maximum number of clients whose metrics are kept. Beyond that, the user with the most clients loses
/// the one that expires first, so a user cannot displace those of a user who has fewer.
const CLIENTS_MAX: usize = 100;
/// The most values of a client, and labels of a value.
const VALUES_MAX: usize = 300;
const LABELS_MAX: usize = 8;
const NAME_CHARS_MAX: usize = 100;
/// The prefix of all metric names of Apache Kafka's client.
const KAFKA: &str = "org.apache.kafka.";
/// `AggregationTemporality`: each value counts since the one before.
const DELTA: i32 = 1;

/// Labels with their values.
type Labels = Vec<(String, String)>;
/// A name, and labels.
type Series = (String, Labels);

/// The latest metrics that each client has pushed (KIP-714).
#[derive(Debug, Default)]
pub struct ClientTelemetry(Mutex<BTreeMap<Uuid, Pushed>>);

#[derive(Debug, Default)]
struct Pushed {
    user: String,
    last: Timestamp,
    /// When the client must have pushed again.
    until: Timestamp,
    values: BTreeMap<Series, f64>,
}

/// `MetricsData` of OpenTelemetry's protocol, as far as it is used: plain numbers.
#[derive(Clone, PartialEq, Message)]
struct MetricsData {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceMetrics>,
}

#[derive(Clone, PartialEq, Message)]
struct ResourceMetrics {
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeMetrics>,
}

#[derive(Clone, PartialEq, Message)]
struct ScopeMetrics {
    #[prost(message, repeated, tag = "2")]
    metrics: Vec<Metric>,
}

#[derive(Clone, PartialEq, Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "5")]
    gauge: Option<Numbers>,
    #[prost(message, optional, tag = "7")]
    sum: Option<Numbers>,
}

#[derive(Clone, PartialEq, Message)]
struct Numbers {
    #[prost(message, repeated, tag = "1")]
    points: Vec<Point>,
    #[prost(int32, tag = "2")]
    temporality: i32,
}

#[derive(Clone, PartialEq, Message)]
struct Point {
    #[prost(double, optional, tag = "4")]
    double: Option<f64>,
    #[prost(sfixed64, optional, tag = "6")]
    integer: Option<i64>,
    #[prost(message, repeated, tag = "7")]
    attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Message)]
struct Attribute {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AttributeValue>,
}

#[derive(Clone, PartialEq, Message)]
struct AttributeValue {
    #[prost(string, optional, tag = "1")]
    text: Option<String>,
    #[prost(int64, optional, tag = "3")]
    integer: Option<i64>,
}

/// The client that pushes.
#[derive(Clone, Copy, Debug)]
pub struct Sender<'a> {
    pub instance: Uuid,
    pub user: &'a str,
    pub client_id: &'a str,
    /// Its metrics are forgotten at this time, by the steady clock.
    pub until: Timestamp,
}

impl ClientTelemetry {
    /// Stores the metrics that a client has pushed. Fails if they are not valid `MetricsData`.
    pub fn push(
        &self,
        sender: Sender<'_>,
        data: &[u8],
        now: Timestamp,
    ) -> Result<(), prost::DecodeError> {
        let data = MetricsData::decode(data)?;
        let mut clients = self.0.lock();
        clients.retain(|_, pushed| pushed.until > now);
        if !clients.contains_key(&sender.instance) && clients.len() >= CLIENTS_MAX {
            let mut counts = BTreeMap::from([(sender.user, 1)]);
            for pushed in clients.values() {
                *counts.entry(&pushed.user).or_default() += 1;
            }
            let rank = |pushed: &Pushed| (Reverse(counts[&*pushed.user]), pushed.until);
            let oldest = clients.iter().min_by_key(|(_, pushed)| rank(pushed));
            if let Some(oldest) = oldest.map(|(instance, _)| *instance) {
                clients.remove(&oldest);
            }
        }
        let pushed = clients.entry(sender.instance).or_default();
        pushed.last = now;
        pushed.until = sender.until;
        sender.user.clone_into(&mut pushed.user);
        let scopes = data.resources.iter().flat_map(|resource| &resource.scopes);
        for metric in scopes.flat_map(|scope| &scope.metrics) {
            let name = clean(metric.name.strip_prefix(KAFKA).unwrap_or(&metric.name));
            for numbers in metric.gauge.iter().chain(&metric.sum) {
                let is_delta = metric.sum.is_some() && numbers.temporality == DELTA;
                for point in &numbers.points {
                    let Some(value) = point.double.or(point.integer.map(|it| it as f64)) else {
                        continue;
                    };
                    let series = (name.clone(), labels(sender, &point.attributes));
                    let is_known = pushed.values.contains_key(&series);
                    if is_known || pushed.values.len() < VALUES_MAX {
                        let kept = pushed.values.entry(series).or_default();
                        *kept = if is_delta { *kept + value } else { value };
                    }
                }
            }
        }
        Ok(())
    }

    /// When a client has pushed last.
    pub fn last(&self, instance: Uuid) -> Option<Timestamp> {
        self.0.lock().get(&instance).map(|pushed| pushed.last)
    }

    /// Removes a client that terminates.
    pub fn forget(&self, instance: Uuid) {
        self.0.lock().remove(&instance);
    }
}

/// The labels of a value, each once.
fn labels(sender: Sender<'_>, attributes: &[Attribute]) -> Labels {
    let mut labels = BTreeMap::new();
    for Attribute { key, value } in attributes.iter().take(LABELS_MAX) {
        let (key, Some(value)) = (clean(key), value) else { continue };
        // Empty names are invalid, and Prometheus has its own that begin like this.
        if key.is_empty() || key.starts_with("__") {
            continue;
        }
        let text = value.text.clone().or(value.integer.map(|it| it.to_string()));
        labels.insert(key, shortened(&text.unwrap_or_default()));
    }
    labels.insert("client_id".to_owned(), shortened(sender.client_id));
    labels.insert("client_instance_id".to_owned(), sender.instance.to_string());
    labels.into_iter().collect()
}

/// Turns a name into one that Prometheus allows.
fn clean(name: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '_' };
    let cleaned: String = name.chars().take(NAME_CHARS_MAX).map(allowed).collect();
    if cleaned.starts_with(|c: char| c.is_ascii_digit()) { format!("_{cleaned}") } else { cleaned }
}

fn shortened(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(NAME_CHARS_MAX).collect()
}

pub(super) fn write(telemetry: &ClientTelemetry, page: &mut Page<'_>) -> fmt::Result {
    let clients = telemetry.0.lock();
    let mut families: BTreeMap<&str, Vec<(&Labels, f64)>> = BTreeMap::new();
    for ((name, labels), value) in clients.values().flat_map(|pushed| &pushed.values) {
        families.entry(name).or_default().push((labels, *value));
    }
    for (name, values) in families {
        let samples = values.into_iter().map(|(labels, value)| {
            let labels: Vec<(&str, &str)> =
                labels.iter().map(|(name, value)| (&**name, &**value)).collect();
            (labels, value)
        });
        page.gauges(&format!("telemetry_{name}"), "Measured by clients", samples)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use prometheus_client::encoding::text;
    use prometheus_client::registry::Registry;

    use super::*;

    fn data(name: &str, value: f64, temporality: i32) -> Vec<u8> {
        let topic = AttributeValue { text: Some("or\"ders".into()), integer: None };
        let attribute = |key: &str| Attribute { key: key.into(), value: Some(topic.clone()) };
        let attributes = ["", "__name__", "topic.name"].map(attribute).to_vec();
        let points = vec![Point { double: Some(value), integer: None, attributes }];
        let numbers = Some(Numbers { points, temporality });
        let (gauge, sum) = if temporality == 0 { (numbers, None) } else { (None, numbers) };
        let metrics = vec![Metric { name: name.to_owned(), gauge, sum }];
        let resources = vec![ResourceMetrics { scopes: vec![ScopeMetrics { metrics }] }];
        MetricsData { resources }.encode_to_vec()
    }

    #[test]
    fn pushed_metrics_are_exposed_until_they_expire() {
        let telemetry = Arc::new(ClientTelemetry::default());
        let push = |instance: u128, data: &[u8], now: i64| {
            let user = if instance == 2 { "b" } else { "a" };
            let instance = Uuid::from_u128(instance);
            let sender = Sender { instance, user, client_id: "shop", until: Timestamp(now + 10) };
            telemetry.push(sender, data, Timestamp(now))
        };
        let page = || {
            let mut registry = Registry::default();
            registry.register_collector(super::super::page::collector(&telemetry, write));
            let mut page = String::new();
            text::encode(&mut page, &registry).unwrap();
            page
        };
        let sent = "org.apache.kafka.producer.record.send.total";
        for now in [0, 1] {
            push(1, &data(sent, 2.5, DELTA), now).unwrap();
            push(1, &data("org.apache.kafka.producer.latency", 7.0, 0), now).unwrap();
        }
        let labels = "client_id=\"shop\",client_instance_id=\"00000000-0000-0000-0000-000000000001\",\
                      topic_name=\"or\\\"ders\"";
        assert!(
            page().contains(&format!("telemetry_producer_record_send_total{{{labels}}} 5")),
            "{}",
            page()
        );
        assert!(
            page().contains(&format!("telemetry_producer_latency{{{labels}}} 7")),
            "{}",
            page()
        );
        assert!(push(1, b"\xff\xff", 2).is_err());
        push(2, &data("1 {other}", 1.0, 0), 20).unwrap();
        assert!(
            !page().contains("latency") && page().contains("telemetry__1__other_{"),
            "{}",
            page()
        );
        for instance in 3..300 {
            push(instance, &data("x", 1.0, 0), 21).unwrap();
        }
        assert_eq!(page().matches("telemetry_x{").count(), CLIENTS_MAX - 1);
        assert!(page().contains("telemetry__1__other_{"), "another user keeps its client");
    }
}
