//! The values of all series in one interval.
//!
//! An idle topic has no row, so it costs nothing. If there are more rows of a kind than are kept, the point
//! records that, because a missing row then no longer means that a topic was idle.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use vltava_protocol::ids::TopicId;

/// The number of [`Metric`]s, and of those that are rates.
const METRICS: usize = 8;
const RATES: usize = 4;
/// The bits of a key below its kind.
const HASH_BITS: u32 = 61;
const VALUES_BYTES: usize = METRICS * size_of::<f32>();
const ROW_BYTES: usize = size_of::<u64>() + VALUES_BYTES;

/// What a series is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Cluster,
    Node,
    Topic,
    Group,
    Pipeline,
}

/// Identifies a series: its kind, and a hash of its id. The hash is cryptographic, so that nobody can choose
/// a name that has the key of another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Key(u64);

/// What is measured. Over a longer interval, a rate is the mean, and all others are the maximum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Metric {
    /// Written to a topic, or to the partitions of a group; read by a pipeline.
    RecordsInPerS,
    /// How fast the offsets of a group advance.
    RecordsCommittedPerS,
    BytesInPerS,
    BytesOutPerS,
    /// For a topic or the cluster, the lag of the group that is furthest behind.
    LagRecords,
    LagMs,
    /// The time until a client's batch is committed, or the turnaround of a pipeline.
    P50Us,
    P99Us,
}

/// A value for each [`Metric`]; NaN if it is unknown, which is `null` in JSON.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(from = "[Option<f32>; METRICS]")]
pub struct Values([f32; METRICS]);

/// One series in one interval.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Sample {
    Kept(Values),
    /// There were too many series of its kind.
    NotKept,
}

/// All series in one interval.
#[derive(Debug)]
pub(super) struct Point {
    /// Sorted by key.
    rows: Box<[(Key, Values)]>,
    /// The values of a topic without a row.
    idle: Values,
    /// One bit for each kind of which rows are missing.
    cut: u8,
}

impl Kind {
    const ALL: [Self; 5] = [Self::Cluster, Self::Node, Self::Topic, Self::Group, Self::Pipeline];

    /// The most rows of this kind in a point.
    pub const fn rows_max(self) -> usize {
        match self {
            Self::Cluster => 1,
            Self::Node | Self::Pipeline => 200,
            Self::Topic | Self::Group => 1_000,
        }
    }

    /// What is measured for this kind.
    pub fn metrics(self) -> &'static [Metric] {
        use Metric::{
            BytesInPerS, BytesOutPerS, LagMs, LagRecords, P50Us, P99Us, RecordsCommittedPerS,
            RecordsInPerS,
        };
        match self {
            Self::Cluster | Self::Topic => {
                &[RecordsInPerS, BytesInPerS, BytesOutPerS, LagRecords, P50Us, P99Us]
            }
            Self::Node => &[RecordsInPerS, BytesInPerS, BytesOutPerS, P50Us, P99Us],
            Self::Group => &[RecordsInPerS, RecordsCommittedPerS, LagRecords, LagMs],
            Self::Pipeline => &[RecordsInPerS, LagRecords, LagMs, P50Us, P99Us],
        }
    }
}

impl Key {
    pub fn cluster() -> Self {
        Self::new(Kind::Cluster, &[])
    }

    pub fn node(id: i32) -> Self {
        Self::new(Kind::Node, &id.to_be_bytes())
    }

    /// By its id, so that a new topic does not continue the series of a deleted one with the same name.
    pub fn topic(id: TopicId) -> Self {
        Self::new(Kind::Topic, id.0.as_bytes())
    }

    pub fn group(name: &str) -> Self {
        Self::new(Kind::Group, name.as_bytes())
    }

    pub fn pipeline(name: &str) -> Self {
        Self::new(Kind::Pipeline, name.as_bytes())
    }

    fn new(kind: Kind, id: &[u8]) -> Self {
        let hash = Sha256::digest(id).iter().take(8).fold(0, |all, it| all << 8 | u64::from(*it));
        Self((kind as u64) << HASH_BITS | hash >> (u64::BITS - HASH_BITS))
    }

    pub(super) fn is(self, kind: Kind) -> bool {
        self.0 >> HASH_BITS == kind as u64
    }
}

impl Values {
    pub(super) const UNKNOWN: Self = Self([f32::NAN; METRICS]);

    pub(super) fn get(self, metric: Metric) -> Option<f32> {
        Some(self.0[metric as usize]).filter(|value| !value.is_nan())
    }

    pub(super) fn set(&mut self, metric: Metric, value: Option<f64>) {
        self.0[metric as usize] = value.map_or(f32::NAN, |value| value as f32);
    }

    /// The values of a longer interval, from those of its parts that are known.
    fn combine(parts: &[Self]) -> Self {
        Self(std::array::from_fn(|at| {
            let known = parts.iter().map(|part| part.0[at]).filter(|value| !value.is_nan());
            if at < RATES {
                // Without any, this is NaN.
                known.clone().sum::<f32>() / known.count() as f32
            } else {
                known.fold(f32::NAN, f32::max)
            }
        }))
    }

    /// Of too many series, those with the greatest weight are kept.
    pub(super) fn weight(self) -> f32 {
        let metrics = [Metric::RecordsInPerS, Metric::BytesOutPerS, Metric::LagRecords];
        metrics.into_iter().filter_map(|metric| self.get(metric)).sum()
    }

    fn encode(self, bytes: &mut Vec<u8>) {
        bytes.extend(self.0.iter().flat_map(|value| value.to_le_bytes()));
    }

    fn decode(bytes: &[u8; VALUES_BYTES]) -> Self {
        let (values, _) = bytes.as_chunks();
        Self(std::array::from_fn(|at| f32::from_le_bytes(values[at])))
    }
}

impl From<[Option<f32>; METRICS]> for Values {
    fn from(values: [Option<f32>; METRICS]) -> Self {
        Self(values.map(|value| value.unwrap_or(f32::NAN)))
    }
}

impl Sample {
    pub(super) const UNKNOWN: Self = Self::Kept(Values::UNKNOWN);

    pub fn get(self, metric: Metric) -> Option<f32> {
        self.values()?.get(metric)
    }

    fn values(self) -> Option<Values> {
        match self {
            Self::Kept(values) => Some(values),
            Self::NotKept => None,
        }
    }

    /// Orders the samples that nodes have of one interval. Knowing why values are missing is better than
    /// knowing nothing.
    pub(super) fn knowledge(&self) -> usize {
        self.values().map_or(1, |it| 2 * it.0.iter().filter(|value| !value.is_nan()).count())
    }

    /// The sample of a longer interval. If a part is not kept, neither is the whole: the remaining parts
    /// are the busy ones, so their mean would be too high.
    pub(super) fn combine(parts: impl Iterator<Item = Self>) -> Self {
        let parts: Option<Vec<_>> = parts.map(Self::values).collect();
        parts.map_or(Self::NotKept, |parts| Self::Kept(Values::combine(&parts)))
    }
}

impl Point {
    /// Keeps the heaviest rows of each kind. Each key may have only one row.
    pub(super) fn new(mut rows: Vec<(Key, Values)>, idle: Values) -> Self {
        rows.sort_unstable_by(|a, b| b.1.weight().total_cmp(&a.1.weight()).then(a.0.cmp(&b.0)));
        let mut kept = Vec::new();
        let mut cut = 0;
        for kind in Kind::ALL {
            let mut of_kind = rows.iter().filter(|(key, _)| key.is(kind)).copied();
            kept.extend(of_kind.by_ref().take(kind.rows_max()));
            cut |= u8::from(of_kind.next().is_some()) << kind as u8;
        }
        kept.sort_unstable_by_key(|(key, _)| *key);
        Self { rows: kept.into(), idle, cut }
    }

    /// The point of a longer interval.
    pub(super) fn combine(parts: &[&Self]) -> Self {
        let mut keys: Vec<_> = parts.iter().flat_map(|it| &it.rows).map(|(key, _)| *key).collect();
        keys.sort_unstable();
        keys.dedup();
        let row = |key| Some((key, Sample::combine(parts.iter().map(|it| it.get(key))).values()?));
        let idle = Values::combine(&parts.iter().map(|it| it.idle).collect::<Vec<_>>());
        let mut point = Self::new(keys.into_iter().filter_map(row).collect(), idle);
        point.cut = parts.iter().fold(point.cut, |cut, part| cut | part.cut);
        point
    }

    pub(super) fn get(&self, key: Key) -> Sample {
        match self.rows.binary_search_by_key(&key, |(key, _)| *key) {
            Ok(at) => Sample::Kept(self.rows[at].1),
            Err(_) if self.cut >> (key.0 >> HASH_BITS) & 1 == 1 => Sample::NotKept,
            Err(_) if key.is(Kind::Topic) => Sample::Kept(self.idle),
            Err(_) => Sample::UNKNOWN,
        }
    }

    /// Appends `cut u8 | idle 8 × f32 | (key u64 | 8 × f32)…`, in little endian.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.push(self.cut);
        self.idle.encode(bytes);
        for (key, values) in &self.rows {
            bytes.extend(key.0.to_le_bytes());
            values.encode(bytes);
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (cut, rest) = bytes.split_first()?;
        let (idle, rest) = rest.split_first_chunk()?;
        let row = |row: &[u8; ROW_BYTES]| {
            Some((Key(u64::from_le_bytes(*row.first_chunk()?)), Values::decode(row.last_chunk()?)))
        };
        let rows = rest.as_chunks().0.iter().map(row).collect::<Option<_>>()?;
        Some(Self { rows, idle: Values::decode(idle), cut: *cut })
    }
}
