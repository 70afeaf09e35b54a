//! The data of the dashboard: the last ten minutes, kept on the server so that they survive a reload.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use vltava_client::{Client, ClientError, ConsumedRecord, StartOffset};
use vltava_streams::Pipeline;

use crate::pipeline::{ALARMS, GROUPS, INCOMING, REVENUE, TOGETHER};

const SECONDS: usize = 600;
const MINUTES: usize = 10;
const ALARMS_MAX: usize = 50;
const RULES_MAX: usize = 8;

/// The dashboard's data for the last ten minutes.
#[derive(Default)]
pub(crate) struct Now {
    shown: Mutex<Shown>,
}

/// The JSON document that the page receives.
#[derive(Clone, Default, Serialize)]
struct Shown {
    /// Since the start.
    orders: u64,
    #[serde(rename = "refused")]
    rejected: u64,
    /// Orders that have arrived and were not read yet.
    waiting: i64,
    /// The latency from an order's arrival to its results: median and 99th percentile.
    p50_ms: f64,
    p99_ms: f64,
    /// Orders in each of the last seconds, the newest last.
    a_second: VecDeque<u64>,
    /// Cents by minute and category.
    revenue: BTreeMap<i64, BTreeMap<String, i64>>,
    alarms: VecDeque<Alarm>,
    together: Vec<Value>,
    groups: BTreeMap<String, Value>,
    #[serde(skip)]
    minute_of_rules: i64,
}

#[derive(Clone, Serialize)]
struct Alarm {
    at: i64,
    text: String,
}

impl Now {
    /// Follows a pipeline and the topics with its results, for as long as it runs.
    pub(crate) fn follow(running: &Pipeline, bootstrap: String) -> Arc<Self> {
        let now = Arc::new(Self::default());
        let (watched, shown) = (running.watch(), Arc::downgrade(&now));
        tokio::spawn(async move {
            let mut second = tokio::time::interval(Duration::from_secs(1));
            while let (Some(running), Some(now)) = (watched.upgrade(), shown.upgrade()) {
                now.count(&running);
                drop((running, now));
                second.tick().await;
            }
        });
        let (watched, shown) = (running.watch(), Arc::downgrade(&now));
        tokio::spawn(async move {
            while watched.upgrade().is_some()
                && let Some(now) = shown.upgrade()
            {
                // The topic is not known yet, or the broker is busy.
                if now.read(&bootstrap).await.is_err() {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        });
        now
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(&*self.shown.lock()).expect("its keys are texts and numbers")
    }

    /// Samples the pipeline's own statistics once a second.
    fn count(&self, running: &Pipeline) {
        let status = running.status();
        let node = |name: &str| status.nodes.iter().find(|node| node.name == name);
        let orders = node("door").map_or(0, |door| door.records);
        let shown = &mut *self.shown.lock();
        shown.a_second.push_back(orders - shown.orders);
        if shown.a_second.len() > SECONDS {
            shown.a_second.pop_front();
        }
        shown.orders = orders;
        shown.rejected = node("receive").map_or(0, |receive| receive.rejects);
        let incoming = status.tasks.iter().filter(|task| task.topic == INCOMING);
        shown.waiting = incoming.map(|task| task.lag).sum();
        shown.p50_ms = status.latency_us.p50 as f64 / 1000.0;
        shown.p99_ms = status.latency_us.p99 as f64 / 1000.0;
    }

    /// Reads the results from the beginning, and then follows them.
    async fn read(&self, bootstrap: &str) -> Result<(), ClientError> {
        let mut client = Client::connect(bootstrap, Duration::from_secs(10)).await?;
        let mut topics = Vec::new();
        for name in [ALARMS, REVENUE, TOGETHER, GROUPS] {
            let topic = client.topic(name, false).await?;
            let partitions: Vec<_> = topic.partitions.iter().map(|it| it.index).collect();
            let start = client.start_offsets(&topic, &partitions, StartOffset::Earliest).await?;
            topics.push((name, topic, start));
        }
        self.shown.lock().forget_results();
        loop {
            for (name, topic, positions) in &mut topics {
                let consumed = client.fetch(topic, positions, Duration::from_millis(100)).await?;
                let shown = &mut *self.shown.lock();
                consumed.records.into_iter().for_each(|record| shown.take(name, record));
            }
        }
    }
}

impl Shown {
    /// They are about to be read again from their beginning.
    fn forget_results(&mut self) {
        self.alarms.clear();
        self.revenue.clear();
        self.together.clear();
        self.groups.clear();
    }

    fn take(&mut self, topic: &str, record: ConsumedRecord) {
        let text = |bytes: Option<Vec<u8>>| String::from_utf8(bytes.unwrap_or_default()).ok();
        let (Some(key), Some(value)) = (text(record.key), text(record.value)) else { return };
        if topic == ALARMS {
            self.alarms.push_front(Alarm { at: record.timestamp.0, text: value });
            self.alarms.truncate(ALARMS_MAX);
            return;
        }
        let Ok(value) = serde_json::from_str::<Value>(&value) else { return };
        match topic {
            REVENUE => {
                let minute = value["minute"].as_i64().unwrap_or(0);
                let category = value["category"].as_str().unwrap_or_default().to_owned();
                let cents = value["cents"].as_i64().unwrap_or(0);
                self.revenue.entry(minute).or_default().insert(category, cents);
                if self.revenue.len() > MINUTES {
                    self.revenue.pop_first();
                }
            }
            TOGETHER => {
                // The association rules of one minute arrive together, the strongest first.
                if self.minute_of_rules != record.timestamp.0 {
                    (self.minute_of_rules, self.together) = (record.timestamp.0, Vec::new());
                }
                if self.together.len() < RULES_MAX {
                    self.together.push(value);
                }
            }
            _ => _ = self.groups.insert(key, value),
        }
    }
}
