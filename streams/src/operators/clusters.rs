//! Finds groups of similar records.
//!
//! Each task summarizes its records as a few centers (see [`crate::mining::centres`]) and regularly sends
//! them to one task, which clusters the centers of all tasks.
//!
//! ```text
//! row   key: prefix | c | number u32                   a center of this task
//!       key: prefix | c | partition i32 | number u32   a center of another task, where all are collected
//!       value: weight f64 | time of that weight i64 | mean f64 of each feature
//!       key: prefix | s     value: reach f64 | scale f64 of each feature
//!       key: prefix | n | number u32     value: mean f64 of each feature of the cluster with this number
//!       key: prefix | w     exists while a timer is set
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Serialize, Serializer};
use vltava_protocol::ids::Timestamp;

use super::mining::{Results, rounded};
use super::{Function, Next, Operator};
use crate::format::{Blob, Format, JsonFormat, Utf8, bytes, json, utf8};
use crate::mining::centres::{Centre, Learned, Scale, Summary, heavy};
use crate::mining::cluster_ids::keep_numbers;
use crate::mining::k_means;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::changelog::store_prefix;
use crate::state::store::{Key, StateStore, StoreId};
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::stream::Stream;
use crate::windows::millis;

/// The most clusters.
const CLUSTERS_MAX: usize = 25;
/// Centers that a task keeps per requested cluster, and the minimum in total. It may have twice as many.
const CENTRES_PER_CLUSTER: usize = 4;
const CENTRES_MIN: usize = 25;
/// Centers that a task keeps if clusters can have any shape.
const CENTRES_OF_SHAPES: usize = 50;
/// The largest absolute value of a feature, so that its square is finite.
const FEATURE_MAX: f64 = 1e100;
/// A record is unusual if less than this share of all records is within one spread of it.
const FEW: f64 = 0.001;
/// The weight of all records below which none counts as unusual.
const KNOWN_MIN: f64 = 100.0;

/// How to cluster. See [`k_means`] and [`linked`].
#[derive(Clone, PartialEq, Debug)]
pub struct Clusters {
    shape: Shape,
    every_ms: i64,
    half_life_ms: i64,
    unusual: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Shape {
    Around(usize),
    Linked(f64),
}

/// This many clusters, each around its center; at most 25.
pub fn k_means(clusters: usize) -> Clusters {
    Clusters::new(Shape::Around(clusters.clamp(1, CLUSTERS_MAX)))
}

/// Clusters of any number and shape: two records are in the same one if a chain of others connects them, each
/// closer than `distance` to the next. The distance is in spreads (standard deviations) of the features;
/// start with 0.3.
pub fn linked(distance: f64) -> Clusters {
    Clusters::new(Shape::Linked(distance))
}

impl Clusters {
    fn new(shape: Shape) -> Self {
        let every_ms = 1000;
        let half_life_ms = millis(Duration::from_hours(24));
        Self { shape, every_ms, half_life_ms, unusual: None }
    }

    /// How often the clusters are emitted while records arrive: every second by default.
    #[must_use]
    pub fn every(self, time: Duration) -> Self {
        Self { every_ms: millis(time).max(1), ..self }
    }

    /// The time after which a record has half the weight of a new one: a day by default.
    #[must_use]
    pub fn half_life(self, time: Duration) -> Self {
        Self { half_life_ms: millis(time).max(1), ..self }
    }

    /// Also writes unusual records to `topic`, with headers that say so. A record is unusual if less than one
    /// in a thousand others is within one spread of it.
    #[must_use]
    pub fn unusual_to(self, topic: &str) -> Self {
        Self { unusual: Some(topic.to_owned()), ..self }
    }

    fn centres(&self) -> usize {
        match self.shape {
            Shape::Around(clusters) => (clusters * CENTRES_PER_CLUSTER).max(CENTRES_MIN),
            Shape::Linked(_) => CENTRES_OF_SHAPES,
        }
    }

    /// The weight that is left after some time.
    fn decayed(&self, weight: f64, passed_ms: i64) -> f64 {
        weight * (-(passed_ms.max(0) as f64) / self.half_life_ms as f64).exp2()
    }

    /// The start of the next round after `time`.
    fn round_after(&self, time: i64) -> i64 {
        time.div_euclid(self.every_ms).saturating_add(1).saturating_mul(self.every_ms)
    }
}

impl<C: Chain> Stream<C> {
    /// Emits groups of records with similar features, across all partitions. `features` returns the numbers,
    /// in the order of `names`.
    ///
    /// Regularly emits one record per cluster. The key is the cluster's number, which stays the same while
    /// the cluster moves; the value is JSON:
    ///
    /// ```json
    /// {"cluster":2,"of":5,"records":812,"share":0.271,"mean":{"orders":2.4,"cents":1820.0}}
    /// ```
    ///
    /// All features have the same weight, however large their numbers are. If a few numbers are a thousand
    /// times larger than most, as with amounts of money, take the logarithm. A record with an infinite number
    /// or a NaN is skipped and counted as a reject.
    ///
    /// To find groups of customers, the records must be customers, not orders: the output of `aggregate`, for
    /// instance. `store` names the store, as in [`Stream::aggregate`]; if you change the features, change the
    /// name.
    ///
    /// ```
    /// use vltava_streams::{Json, Topology, json, k_means, utf8};
    ///
    /// let shop = Topology::new("shop");
    /// shop.stream("customers", (utf8(), json()))
    ///     .clusters("alike", k_means(5), ["orders", "cents"], |customer| {
    ///         let number = |name| customer.value.get(name).and_then(Json::as_f64);
    ///         ["orders", "cents"].map(|name| number(name).unwrap_or(0.0))
    ///     })
    ///     .to("clusters");
    /// # shop.build()?;
    /// # Ok::<(), vltava_streams::BuildError>(())
    /// ```
    #[track_caller]
    pub fn clusters<F, const N: usize>(
        self,
        store: &str,
        clusters: Clusters,
        names: [&'static str; N],
        features: F,
    ) -> Stream<impl Chain<Key = Utf8, Value = JsonFormat> + use<C, F, N>>
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>) -> [f64; N] + Function,
    {
        const { assert!(N > 0, "clustering needs at least one feature") };
        let counted = format!("{store}.counted");
        let unusual = clusters.unusual.clone();
        let learn = Learn {
            features,
            one: store.as_bytes().to_vec(),
            unusual: None,
            centres: Centres::new(&counted, clusters.clone(), self.chain.delay_ms()),
        };
        let parts = self.then(OperatorKind::Summarize, learn).keeping(&counted);
        if let Some(topic) = unusual {
            parts.node.leaf(OperatorKind::Unusual, Some(&topic));
        }
        let parts = parts.repartition(&format!("{store}.parts"));
        let centres = Centres::new(store, clusters, parts.chain.delay_ms());
        parts
            .then(OperatorKind::Clusters, Cluster { names, centres, found: Results::default() })
            .keeping(store)
    }
}

/// Runs in each task.
#[derive(Clone, Debug)]
struct Learn<F, const N: usize> {
    features: F,
    /// The key of all records that it sends.
    one: Vec<u8>,
    unusual: Option<OutputId>,
    centres: Centres<N>,
}

/// Runs in the one task that receives the centers of all.
#[derive(Clone, Debug)]
struct Cluster<const N: usize> {
    names: [&'static str; N],
    centres: Centres<N>,
    found: Results,
}

/// What both operators keep.
#[derive(Clone, Debug)]
struct Centres<const N: usize> {
    options: Clusters,
    delay_ms: i64,
    store: String,
    store_id: StoreId,
}

impl<const N: usize> Centres<N> {
    /// Bytes of a center's row.
    const ROW_BYTES: usize = size_of::<f64>() + size_of::<i64>() + N * size_of::<f64>();

    fn new(store: &str, options: Clusters, delay_ms: i64) -> Self {
        Self { options, delay_ms, store: store.to_owned(), store_id: StoreId::UNOPENED }
    }

    /// The time of the operator's records, which can lag behind the task's time.
    fn now(&self, task: &Resources) -> i64 {
        task.time.now.0.saturating_sub(self.delay_ms)
    }

    /// The centers, with their weights decayed to `now`.
    fn load(&self, rows: &StateStore, now: i64) -> Vec<Centre<N>> {
        let centres = rows.at(self.store_id, &row_key(b'c', b"")).filter_map(|(_, row)| {
            let (weight, rest) = row.split_first_chunk()?;
            let (at, mean) = rest.split_first_chunk()?;
            let passed = now.saturating_sub(i64::from_be_bytes(*at));
            let weight = self.options.decayed(f64::from_be_bytes(*weight), passed);
            Some(Centre { weight, mean: floats(mean)? })
        });
        centres.collect()
    }

    /// Sets a timer unless one is set.
    fn plan(&self, rows: &mut StateStore, time: i64) {
        let planned = row_key(b'w', b"");
        if rows.get(self.store_id, &planned).is_none() {
            rows.put(self.store_id, &planned, Some(b""));
            rows.set_timer(Timestamp(time.saturating_add(self.delay_ms)), self.store_id, b"");
        }
    }
}

fn row_key(kind: u8, which: &[u8]) -> Key {
    Key::concat(&[&[kind], which])
}

fn floats<const N: usize>(row: &[u8]) -> Option<[f64; N]> {
    let (all, rest) = row.as_chunks();
    let all: &[[u8; 8]; N] = all.try_into().ok()?;
    rest.is_empty().then(|| all.map(f64::from_be_bytes))
}

impl<F, const N: usize> Learn<F, N> {
    /// Adds a record to the centers. Returns whether it is unusual.
    fn learn(&self, rows: &mut StateStore, now: i64, record: [f64; N]) -> bool {
        let centres = &self.centres;
        let store = self.centres.store_id;
        let mut summary = Summary::new(centres.options.centres());
        summary.centres = centres.load(rows, now);
        let measures = rows.get(store, &row_key(b's', b"")).and_then(<[u8]>::split_first_chunk);
        if let Some((reach, scale)) = measures.and_then(|it| Some((it.0, floats(it.1)?))) {
            summary.reach = f64::from_be_bytes(*reach);
            summary.scale = Scale(scale);
        }
        let is_unusual = self.unusual.is_some() && is_unusual(&summary, &record);
        let before = summary.centres.len();
        let changed = match summary.learn(Centre { weight: 1.0, mean: record }) {
            Learned::One(at) => at..at + 1,
            Learned::All => {
                let measures = [&[summary.reach], &summary.scale.0[..]].concat();
                let row: Vec<u8> = measures.into_iter().flat_map(f64::to_be_bytes).collect();
                rows.put(store, &row_key(b's', b""), Some(&row));
                0..before
            }
        };
        for at in changed {
            let row = summary.centres.get(at).map(|centre| {
                let head = [centre.weight.to_be_bytes(), now.to_be_bytes()];
                let mean = centre.mean.map(f64::to_be_bytes);
                [&head[..], &mean].concat().concat()
            });
            rows.put(store, &row_key(b'c', &(at as u32).to_be_bytes()), row.as_deref());
        }
        is_unusual
    }
}

fn is_unusual<const N: usize>(summary: &Summary<N>, record: &[f64; N]) -> bool {
    let (mut all, mut near) = (0.0, 0.0);
    for centre in &summary.centres {
        all += centre.weight;
        if summary.scale.distance(&centre.mean, record) < 1.0 {
            near += centre.weight;
        }
    }
    all >= KNOWN_MIN && near < all * FEW
}

impl<K: Format, V: Format, F, const N: usize> Operator<K, V> for Learn<F, N>
where
    F: for<'a> FnMut(Record<'a, K, V>) -> [f64; N] + Function,
{
    type Key = Blob;
    type Value = Blob;

    fn formats(&self, _: (K, V)) -> (Blob, Blob) {
        (bytes(), bytes())
    }

    fn init(&mut self, task: &mut Resources) {
        self.centres.store_id = task.state.open(&store_prefix(&self.centres.store));
        self.unusual =
            self.centres.options.unusual.as_deref().map(|topic| task.outputs.open(topic));
    }

    fn process<N2: Processor<Blob, Blob>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N2>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let features = (self.features)(record);
        if !features.iter().all(|feature| feature.abs() <= FEATURE_MAX) {
            next.meter.rejects += 1;
            cx.task.trace.note_rejected("a feature is too large or not a number");
            return Ok(());
        }
        // In event time, the task has no time yet at its first records.
        let now = cx.task.time.now_or(record.timestamp()).0.saturating_sub(self.centres.delay_ms);
        let is_unusual = self.learn(&mut cx.task.state, now, features);
        self.centres.plan(&mut cx.task.state, self.centres.options.round_after(now));
        if let Some(output) = self.unusual.filter(|_| is_unusual) {
            let outlet = (next.node, OperatorKind::Unusual);
            cx.task.write_dead_letter(output, &cx.origin, outlet, "unlike nearly all others");
        }
        Ok(())
    }

    fn on_timer<N2: Processor<Blob, Blob>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N2>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        if timer.of(self.centres.store_id).is_none() {
            return Ok(false);
        }
        cx.task.state.put(self.centres.store_id, &row_key(b'w', b""), None);
        let rows = cx.task.state.at(self.centres.store_id, &row_key(b'c', b"")).map(|(_, row)| row);
        let partition = cx.origin.source.partition.0.to_be_bytes();
        let part = [&partition[..]].into_iter().chain(rows).collect::<Vec<_>>().concat();
        cx.task.savepoint();
        let timestamp = Timestamp(self.centres.now(cx.task));
        let raw = RawRecord { timestamp, ..cx.origin }.with(Some(&self.one), Some(&part));
        next.process_due(next.record((bytes(), bytes()), raw)?, cx)?;
        Ok(true)
    }
}

/// A cluster as it is passed on.
#[derive(Serialize)]
struct FoundCluster<'a, const N: usize> {
    cluster: u32,
    of: usize,
    records: u64,
    share: f64,
    mean: Named<'a, N>,
}

struct Named<'a, const N: usize>(&'a [&'static str; N], [f64; N]);

impl<const N: usize> Serialize for Named<'_, N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().zip(self.1))
    }
}

impl<const N: usize> Cluster<N> {
    /// Finds the clusters. Each keeps the number that it had before.
    fn find(&mut self, rows: &mut StateStore, now: i64) {
        let options = &self.centres.options;
        let store = self.centres.store_id;
        let mut summary = Summary::new(options.centres().max(CENTRES_OF_SHAPES));
        for centre in self.centres.load(rows, now) {
            summary.learn(centre);
        }
        // Outliers form no cluster.
        let centres = heavy(&summary.centres);
        let all: f64 = centres.iter().map(|centre| centre.weight).sum();
        let scale = Scale::of(&centres);
        let cluster_of = match options.shape {
            Shape::Around(clusters) => k_means::k_means(&centres, scale, clusters),
            Shape::Linked(distance) => k_means::link(&centres, scale, distance),
        };
        let mut clusters = BTreeMap::new();
        for (cluster, centre) in cluster_of.into_iter().zip(&centres) {
            let none = Centre { weight: 0.0, mean: [0.0; N] };
            clusters.entry(cluster).or_insert(none).absorb(centre);
        }
        let clusters: Vec<Centre<N>> = clusters.into_values().collect();
        let former = rows.at(store, &row_key(b'n', b"")).filter_map(|(number, mean)| {
            Some((u32::from_be_bytes(number.try_into().ok()?), floats(mean)?))
        });
        let former: BTreeMap<u32, [f64; N]> = former.collect();
        let means: Vec<_> = clusters.iter().map(|cluster| cluster.mean).collect();
        let numbers = keep_numbers(&former, &means, scale);
        let row = |number: u32| row_key(b'n', &number.to_be_bytes());
        for number in former.keys() {
            rows.put(store, &row(*number), None);
        }
        let mut numbered: Vec<_> = numbers.into_iter().zip(&clusters).collect();
        numbered.sort_by_key(|(number, _)| *number);
        for (cluster, Centre { weight, mean }) in numbered {
            rows.put(store, &row(cluster), Some(&mean.map(f64::to_be_bytes).concat()));
            let found = FoundCluster {
                cluster,
                of: clusters.len(),
                records: weight.round() as u64,
                share: rounded(weight / all),
                mean: Named(&self.names, *mean),
            };
            self.found.add(&cluster.to_string(), &found);
        }
    }
}

impl<const N: usize> Operator<Blob, Blob> for Cluster<N> {
    type Key = Utf8;
    type Value = JsonFormat;

    fn formats(&self, _: (Blob, Blob)) -> (Utf8, JsonFormat) {
        (utf8(), json())
    }

    fn init(&mut self, task: &mut Resources) {
        self.centres.store_id = task.state.open(&store_prefix(&self.centres.store));
    }

    /// Replaces the centers of the sending task. Unchanged rows are not written.
    fn process<N2: Processor<Utf8, JsonFormat>>(
        &mut self,
        record: Record<'_, Blob, Blob>,
        _: &mut Next<'_, N2>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let Some((partition, sent)) = record.value.split_first_chunk::<4>() else { return Ok(()) };
        let rows = &mut cx.task.state;
        let mut sent = sent.chunks_exact(Centres::<N>::ROW_BYTES);
        for number in 0_u32.. {
            let which = [*partition, number.to_be_bytes()].concat();
            let (key, row) = (row_key(b'c', &which), sent.next());
            if rows.get(self.centres.store_id, &key) != row {
                rows.put(self.centres.store_id, &key, row);
            } else if row.is_none() {
                break;
            }
        }
        // Wait: the other tasks send theirs at about the same time.
        let wait_ms = self.centres.options.every_ms / 2;
        let time = record.timestamp().0.saturating_add(wait_ms);
        self.centres.plan(&mut cx.task.state, time);
        Ok(())
    }

    fn on_timer<N2: Processor<Utf8, JsonFormat>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N2>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        if timer.of(self.centres.store_id).is_none() {
            return Ok(false);
        }
        cx.task.state.put(self.centres.store_id, &row_key(b'w', b""), None);
        let now = self.centres.now(cx.task);
        self.found.clear();
        self.find(&mut cx.task.state, now);
        let raw = RawRecord { timestamp: Timestamp(now), ..cx.origin };
        let found = std::mem::take(&mut self.found);
        found.pass_on(raw, next, cx)?;
        self.found = found;
        Ok(true)
    }
}
