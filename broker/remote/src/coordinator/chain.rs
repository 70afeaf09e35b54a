//! Computes the next point of a generation. It needs only the newest point, however long the chain is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::TopicConfig;
use vltava_metadata::config::layers::Layers;
use vltava_metadata::config::settings::Settings as NodeSettings;
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::format::Since;
use vltava_protocol::ids::{NodeId, PartitionIndex, StoreKeyId, Timestamp};

use super::needed::Needed;
use crate::agent::Uploaded;
use crate::cluster::Settings;
use crate::encryption::Cipher;
use crate::manifest::{Highest, Manifest, State};
use crate::names::{PointId, Serial};
use crate::pack::{PartitionKey, Position};

/// These limit the time and the memory that a restore needs to read a chain.
const POINTS_MAX: u64 = 2_000;
const INCREMENT_PIECES_MAX: u64 = 2_000_000;

/// The end of a chain. The default begins a new generation.
#[derive(Debug, Default)]
pub(super) struct Chain {
    pub(super) newest: Option<PointId>,
    /// The key of all its objects.
    pub(super) key: Option<StoreKeyId>,
    pub(super) state: State,
    /// Empty after a change of the coordinator, so that the next manifest has the metadata.
    pub(super) metadata: Vec<MetadataRecord>,
}

/// The cluster at one instant.
#[derive(Debug, Default)]
pub(super) struct Cut {
    /// The points of this cut have this serial and the following ones.
    pub(super) serial: Serial,
    pub(super) time: Timestamp,
    pub(super) retention_ms: i64,
    pub(super) image: Arc<MetadataImage>,
    pub(super) cipher: Cipher,
    /// The proven positions, each with its leader.
    pub(super) positions: BTreeMap<PartitionKey, (NodeId, Position)>,
    /// No remote segment of the cut is deleted while a reference to this exists.
    pub(super) needed: Arc<Needed>,
}

impl Cut {
    /// The partitions that a complete point has.
    pub(super) fn wanted(&self) -> Vec<PartitionKey> {
        let mut keys = Vec::new();
        for topic in self.image.topics().filter(|topic| is_saved(topic)) {
            let indexes = (0..topic.partitions.len() as i32).map(PartitionIndex);
            keys.extend(indexes.map(|partition| PartitionKey { topic: topic.id, partition }));
        }
        keys.sort_unstable();
        keys
    }

    /// The wanted partitions without a proven position.
    pub(super) fn unproven(&self) -> Vec<PartitionKey> {
        self.wanted().into_iter().filter(|key| !self.positions.contains_key(key)).collect()
    }

    /// Includes the numbers of the partitions that have no proven position, or are not added yet.
    fn raise_to_metadata(&self, highest: &mut Highest) {
        for topic in self.image.topics() {
            for (partition, image) in (0..).map(PartitionIndex).zip(&topic.partitions) {
                let key = PartitionKey { topic: topic.id, partition };
                let (offset, epoch) = image.reached();
                if offset.0 > 0 && !self.positions.contains_key(&key) {
                    highest.raise(key, offset, epoch);
                }
            }
        }
        for (topic, partition, (offset, epoch)) in self.image.next_partitions() {
            highest.raise(PartitionKey { topic, partition }, offset, epoch);
        }
    }

    /// The name of a partition, for messages.
    pub(super) fn name(&self, key: PartitionKey) -> String {
        let topic = self.image.topic_by_id(key.topic);
        topic.map_or_else(|| key.to_string(), |it| format!("{}-{}", it.name, key.partition))
    }
}

/// Whether backups include the records of a topic.
pub fn is_saved(topic: &TopicImage) -> bool {
    // The key inherits nothing from the settings of a node.
    let effective =
        || TopicConfig::effective(&topic.config, &Layers::of_start(&NodeSettings::default()));
    topic.kind() != TopicKind::Data
        || !topic.config.contains_key("backup.enable")
        || effective().backup_enable
}

/// Whether the cluster has topics to save, and a point has none of them. That is true for the points from
/// before a restore, which replaces all topics.
pub(super) fn lacks_all_topics(state: &State, image: &MetadataImage) -> bool {
    image.topics().any(|topic| is_saved(topic))
        && state.positions.keys().all(|key| image.topic_by_id(key.topic).is_none())
}

impl Chain {
    pub(super) fn generation(&self, cut: &Cut) -> Serial {
        self.newest.map_or(cut.serial, |id| id.generation)
    }

    /// Whether the newest point has a partition, or lists it as stale.
    pub(super) fn knows(&self, key: PartitionKey) -> bool {
        self.state.positions.contains_key(&key) || self.state.stale.binary_search(&key).is_ok()
    }

    /// Whether it must get no more points, because it is not encrypted and the cluster has a key.
    pub(super) fn is_outdated(&self, image: &MetadataImage) -> bool {
        self.newest.is_some() && self.key.is_none() && image.store_keys.active.is_some()
    }

    /// Whether the next generation should begin.
    pub(super) fn is_exhausted(&self, settings: Settings, now: Timestamp) -> bool {
        let totals = self.state.totals;
        let is_large = totals.increment_bytes > totals.base_bytes.max(settings.increment_bytes_min);
        // Generations that end long before they may expire would multiply the size of the store.
        let retention_ms = settings.retention_ms_of(self.state.retention_ms.get().copied());
        let is_old = now.0.saturating_sub(totals.since.0) >= retention_ms;
        // A new generation would have nothing of a partition that is offline.
        ((is_large || is_old) && self.state.stale.is_empty())
            || totals.points >= POINTS_MAX
            || totals.increment_pieces >= INCREMENT_PIECES_MAX
    }

    /// The chain with one more point, and its manifest. `number` counts the earlier points of the cut.
    pub(super) fn extended(
        &self,
        cut: &Cut,
        uploads: &BTreeMap<NodeId, Uploaded>,
        number: u64,
    ) -> Unwritten {
        let saved = uploads.values().flat_map(|it| &it.saved).copied().collect();
        let packs: Vec<_> = uploads.values().flat_map(Uploaded::saved_packs).collect();
        let mut state = self.state_at(cut, &saved);
        let totals = &mut state.totals;
        totals.points = totals.points.saturating_add(1);
        // A generation that began while the clock was ahead must still end by age.
        if self.newest.is_none() || cut.time < totals.since {
            totals.since = cut.time;
        }
        for piece in packs.iter().flat_map(|pack| &pack.pieces) {
            if self.state.positions.contains_key(&piece.key) {
                totals.increment_bytes = totals.increment_bytes.saturating_add(piece.bytes);
                totals.increment_pieces = totals.increment_pieces.saturating_add(1);
            } else {
                totals.base_bytes = totals.base_bytes.saturating_add(piece.bytes);
            }
        }
        let id = PointId {
            serial: Serial { counter: cut.serial.counter + number, ..cut.serial },
            generation: self.generation(cut),
            time: cut.time,
            is_complete: state.stale.is_empty(),
        };
        let metadata = cut.image.snapshot_for_backup();
        let changed = (metadata != self.metadata).then_some(&metadata[..]);
        let manifest = Manifest::encode(id, self.newest, &packs, &state, changed, &cut.cipher);
        let chain = Self { newest: Some(id), key: cut.cipher.key(), state, metadata };
        Unwritten { id, manifest, chain, _needed: cut.needed.clone() }
    }

    /// A topic that is no longer saved loses its positions, so it needs new bases if it is saved again.
    fn state_at(&self, cut: &Cut, saved: &BTreeSet<PartitionKey>) -> State {
        let mut positions = BTreeMap::new();
        let mut stale = Vec::new();
        for key in cut.wanted() {
            if let Some((_, position)) = cut.positions.get(&key).filter(|_| saved.contains(&key)) {
                positions.insert(key, *position);
            } else {
                stale.push(key);
                positions.extend(self.state.positions.get(&key).map(|earlier| (key, *earlier)));
            }
        }
        let mut highest = Highest {
            partitions: BTreeMap::new(),
            next_producer_id: cut.image.next_producer_id,
            schema_id: cut.image.highest_schema_id,
        };
        highest.include(&self.state);
        for (key, (_, position)) in &cut.positions {
            highest.raise(*key, position.end_offset, position.epoch);
        }
        cut.raise_to_metadata(&mut highest);
        highest.partitions.retain(|key, numbers| {
            positions.get(key).is_none_or(|it| (it.end_offset, it.epoch) != *numbers)
        });
        let cluster_id = cut.image.cluster_id.clone();
        let version = cut.image.version;
        let totals = self.state.totals;
        let retention_ms = Since::new(version, cut.retention_ms);
        State { cluster_id, version, positions, stale, highest, totals, retention_ms }
    }
}

/// A point whose packs are in the store, but whose manifest may not be.
#[derive(Debug)]
pub(super) struct Unwritten {
    pub(super) id: PointId,
    pub(super) manifest: Bytes,
    pub(super) chain: Chain,
    _needed: Arc<Needed>,
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::{Offset, TopicId};

    use super::*;

    #[test]
    fn position_follows_uploads_and_highest_offset_follows_cuts() {
        let key = PartitionKey { topic: TopicId::from_bits(1), partition: PartitionIndex(0) };
        let mut chain = Chain::default();
        // The expected values are the saved end, the completeness, and the highest end.
        for (case, enable, end, is_uploaded, expected) in [
            ("saved", Some("true"), Some(10), true, (Some(10), true, 10)),
            ("no leader", Some("true"), None, false, (Some(10), false, 10)),
            ("failed upload", Some("true"), Some(20), false, (Some(10), false, 20)),
            ("disabled", Some("false"), Some(30), false, (None, true, 30)),
            ("enabled again", Some("true"), None, false, (None, false, 30)),
            ("saved again", Some("true"), Some(40), true, (Some(40), true, 40)),
            ("deleted", None, None, false, (None, true, 40)),
        ] {
            let mut cut = Cut::default();
            if let Some(enable) = enable {
                let topic = MetadataRecord::Topic {
                    name: "rivers".into(),
                    id: key.topic,
                    partitions: vec![vec![(1000, 1)]],
                    config: [("backup.enable".to_owned(), enable.to_owned())].into(),
                };
                Arc::make_mut(&mut cut.image).apply(Offset::ZERO, topic).unwrap();
            }
            let position =
                end.map(|end| Position { end_offset: Offset(end), ..Position::default() });
            cut.positions.extend(position.map(|position| (key, (NodeId(1), position))));
            let mut uploaded = Uploaded::default();
            uploaded.saved.extend(is_uploaded.then_some(key));
            let point = chain.extended(&cut, &BTreeMap::from([(NodeId(1), uploaded)]), 0);
            chain = point.chain;
            assert_eq!(
                lacks_all_topics(&chain.state, &cut.image),
                case == "enabled again",
                "{case}"
            );
            let mut highest = Highest::default();
            highest.include(&chain.state);
            let saved = chain.state.positions.get(&key).map(|it| it.end_offset.0);
            let (Offset(highest), _) = highest.partitions[&key];
            assert_eq!((saved, point.id.is_complete, highest), expected, "{case}");
        }
    }

    #[test]
    fn highest_offsets_include_partitions_without_a_leader_and_the_next_one_to_add() {
        let id = TopicId::from_bits(1);
        let mut cut = Cut::default();
        let (partitions, config) = (vec![vec![(1000, 1)]], BTreeMap::new());
        for record in [
            MetadataRecord::Topic { name: "rivers".into(), id, partitions, config },
            MetadataRecord::Floor { id, floor: 3 },
            MetadataRecord::Partitions { id, added: vec![vec![(1001, 1)]] },
        ] {
            let image = Arc::make_mut(&mut cut.image);
            image.apply(image.applied, record).unwrap();
        }
        let highest = Chain::default().state_at(&cut, &BTreeSet::new()).highest.partitions;
        let highest: Vec<_> =
            highest.iter().map(|(key, (end, epoch))| (key.partition.0, end.0, epoch.0)).collect();
        assert_eq!(highest, [(1, 3_000_000_000, 300_001), (2, 3_000_000_000, 300_001)]);
    }

    #[test]
    fn age_of_a_generation_counts_from_its_earliest_time() {
        let mut chain = Chain::default();
        for (time, since) in [(9_000, 9_000), (10, 10), (20, 10)] {
            let cut = Cut { time: Timestamp(time), ..Cut::default() };
            chain = chain.extended(&cut, &BTreeMap::new(), 0).chain;
            assert_eq!(chain.state.totals.since, Timestamp(since));
        }
    }
}
