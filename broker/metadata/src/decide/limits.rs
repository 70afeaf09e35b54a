//! Applies the limits of a user to decisions that create partitions or add settings.
//!
//! A topic counts for the user who created it. One that has no owner, because a super user created it, counts
//! for the first user who adds partitions or large settings. The settings of a group count for the first user
//! who adds any.

use std::collections::BTreeMap;

use vltava_protocol::ids::TopicId;

use super::Decision;
use crate::ClusterVersion;
use crate::config::resource::ResourceKind;
use crate::image::MetadataImage;
use crate::limits::{Exceeded, Limit, UserLimits};
use crate::records::MetadataRecord;

/// The settings that a user may give a topic without becoming its owner. An ordinary change must not fail
/// because the topic has more partitions than the user may own.
const UNOWNED_CONFIG_BYTES_MAX: usize = 4 << 10;

/// A user to whom limits apply.
#[derive(Clone, Copy, Debug)]
pub struct Limited<'a> {
    pub user: &'a str,
    pub limits: &'a UserLimits,
}

/// Rejects the decisions that would exceed a limit. No two of them may change the same topic or group.
///
/// The result has the same decisions in the same order, followed by the records of new owners, whose result
/// is `None`.
pub fn apply<T>(
    image: &MetadataImage,
    by: Option<Limited<'_>>,
    decisions: Vec<Decision<T>>,
) -> Vec<Decision<Option<T>>> {
    let mut tally = by.map(|by| Tally::new(image, by));
    let limit = |decision: Decision<T>| {
        let (record, result) = decision?;
        if let (Some(tally), Some(record)) = (&mut tally, &record) {
            tally.add(record)?;
        }
        Ok((record, Some(result)))
    };
    let mut decisions: Vec<_> = decisions.into_iter().map(limit).collect();
    if let Some(Tally { by, topics, groups, .. }) = tally {
        let owned = MetadataRecord::owned(by.user, &topics, &groups);
        decisions.extend(owned.into_iter().map(|record| Ok((Some(record), None))));
    }
    decisions
}

/// The usage with the decisions so far.
struct Tally<'a> {
    image: &'a MetadataImage,
    by: Limited<'a>,
    /// The partitions and the bytes of settings, by owner.
    usage: BTreeMap<&'a str, (usize, usize)>,
    cluster_partitions: usize,
    /// What the user comes to own.
    topics: Vec<TopicId>,
    groups: Vec<String>,
}

impl<'a> Tally<'a> {
    fn new(image: &'a MetadataImage, by: Limited<'a>) -> Self {
        let usage = BTreeMap::new();
        let cluster_partitions = image.partition_count();
        Self { image, by, usage, cluster_partitions, topics: Vec::new(), groups: Vec::new() }
    }

    fn add(&mut self, record: &MetadataRecord) -> Result<(), Exceeded> {
        let image = self.image;
        let user = self.by.user;
        match record {
            MetadataRecord::Topic { id, partitions, config, .. } => {
                let bytes = MetadataImage::config_bytes(config);
                self.grow(user, partitions.len(), (partitions.len(), bytes))?;
                self.topics.push(*id);
            }
            MetadataRecord::Partitions { id, added } => {
                if let Some(owner) = image.topic_owner(*id) {
                    return self.grow(owner, added.len(), (added.len(), 0));
                }
                let topic = image.topic_by_id(*id).expect("it was decided on this image");
                let bytes = MetadataImage::config_bytes(&topic.config);
                self.grow(user, added.len(), (topic.partitions.len() + added.len(), bytes))?;
                self.topics.push(*id);
            }
            MetadataRecord::TopicConfig { id, config } => {
                let Some(topic) = image.topic_by_id(*id) else { return Ok(()) };
                let [had, bytes] = [&topic.config, config].map(MetadataImage::config_bytes);
                if let Some(owner) = image.topic_owner(*id) {
                    return self.grow(owner, 0, (0, bytes.saturating_sub(had)));
                }
                if bytes > had.max(UNOWNED_CONFIG_BYTES_MAX) && image.version >= ClusterVersion::V6
                {
                    self.grow(user, 0, (topic.partitions.len(), bytes))?;
                    self.topics.push(*id);
                }
            }
            MetadataRecord::ResourceConfig { kind: ResourceKind::Group, name, config } => {
                let had = image.bytes_of_group(name);
                let bytes = MetadataImage::group_entry_bytes(name, config);
                match image.group_owner(name) {
                    _ if bytes <= had => {}
                    Some(owner) => self.grow(owner, 0, (0, bytes - had))?,
                    None => {
                        self.by.limits.check(Limit::NameBytes, user, name.len())?;
                        self.grow(user, 0, (0, bytes))?;
                        self.groups.push(name.clone());
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds `created` partitions to the cluster, and partitions and bytes to the usage of `owner`.
    fn grow(
        &mut self,
        owner: &'a str,
        created: usize,
        (partitions, bytes): (usize, usize),
    ) -> Result<(), Exceeded> {
        let usage = self.usage.entry(owner).or_insert_with(|| self.image.usage_of(owner));
        for (limit, user, used, more) in [
            (Limit::Partitions, owner, usage.0, partitions),
            (Limit::ConfigBytes, owner, usage.1, bytes),
            (Limit::ClusterPartitions, self.by.user, self.cluster_partitions, created),
        ] {
            if more > 0 {
                self.by.limits.check(limit, user, used + more)?;
            }
        }
        *usage = (usage.0 + partitions, usage.1 + bytes);
        self.cluster_partitions += created;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::config::layers::Overrides;
    use crate::decide::ControlError;
    use crate::limits::Maxima;

    const USERS: [&str; 2] = ["a", "b"];
    const MAXIMA: [(Limit, usize); 3] =
        [(Limit::Partitions, 12), (Limit::ConfigBytes, 2_600), (Limit::ClusterPartitions, 25)];

    /// The owner, the partitions and the bytes of each topic and of each group with settings.
    type Model = BTreeMap<String, (Option<&'static str>, usize, usize)>;

    fn usage(model: &Model, user: &str) -> (usize, usize) {
        let own = model.values().filter(|(owner, ..)| *owner == Some(user));
        own.fold((0, 0), |sum, (_, partitions, bytes)| (sum.0 + partitions, sum.1 + bytes))
    }

    /// A random change of one topic or group, which it also makes in the model.
    fn change(
        rng: &mut ChaCha8Rng,
        model: &mut Model,
        user: Option<&'static str>,
        number: u128,
    ) -> MetadataRecord {
        let count = rng.random_range(1..5);
        let bytes = rng.random_range(0..3) * 150;
        let partitions = vec![vec![(1, 1)]; count];
        let entry = (bytes > 0).then(|| ("k".to_owned(), "v".repeat(bytes - 1)));
        let config: Overrides = entry.into_iter().collect();
        if rng.random_range(0..3) == 0 {
            let name = format!("g{number}");
            let (owner, _, had) = model.remove(&name).unwrap_or_default();
            if bytes > 0 {
                let bytes = 1_024 + name.len() + bytes;
                model.insert(name.clone(), (owner.or(user.filter(|_| bytes > had)), 0, bytes));
            }
            return MetadataRecord::ResourceConfig { kind: ResourceKind::Group, name, config };
        }
        let name = format!("t{number}");
        let id = TopicId::from_bits(number + 1);
        match (model.get_mut(&name), rng.random_range(0..3)) {
            (None, _) => {
                model.insert(name.clone(), (user, count, bytes));
                MetadataRecord::Topic { name, id, partitions, config }
            }
            (Some(topic), 0) => {
                *topic = (topic.0.or(user), topic.1 + count, topic.2);
                MetadataRecord::Partitions { id, added: partitions }
            }
            (Some(topic), 1) => {
                topic.2 = bytes;
                MetadataRecord::TopicConfig { id, config }
            }
            (Some(_), _) => {
                model.remove(&name);
                MetadataRecord::TopicDeleted { id }
            }
        }
    }

    fn grows_beyond_a_limit(before: &Model, after: &Model) -> bool {
        let total = |model: &Model| model.values().map(|it| it.1).sum::<usize>();
        let exceeds = |before, after, limit: usize| after > before && after > MAXIMA[limit].1;
        exceeds(total(before), total(after), 2)
            || USERS.iter().any(|user| {
                let (before, after) = (usage(before, user), usage(after, user));
                exceeds(before.0, after.0, 0) || exceeds(before.1, after.1, 1)
            })
    }

    #[test]
    fn rejections_and_usage_equal_a_model_also_after_snapshots() {
        let maxima = MAXIMA.iter().fold(Maxima::unlimited(), |all, it| all.with(it.0, it.1));
        let limits = UserLimits::new(maxima);
        for seed in 0..20 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut image = MetadataImage::default();
            let mut model = Model::new();
            for step in 0..150 {
                let user = USERS.get(rng.random_range(0..3)).copied();
                let mut next = model.clone();
                let number = rng.random_range(0..10);
                let record = change(&mut rng, &mut next, user, number);
                let by = user.map(|user| Limited { user, limits: &limits });
                let decisions = apply(&image, by, vec![Ok((Some(record), ()))]);
                let is_rejected = matches!(decisions[..], [Err(ControlError::Limit(_))]);
                let expected = user.is_some() && grows_beyond_a_limit(&model, &next);
                assert_eq!(is_rejected, expected, "seed {seed}, step {step}");
                for (record, _) in decisions.into_iter().flatten() {
                    image.apply(image.applied, record.unwrap()).unwrap();
                    model.clone_from(&next);
                }
                if rng.random_range(0..10) == 0 {
                    let records: Vec<_> = image.snapshot().collect();
                    image = MetadataImage::default();
                    for record in records {
                        image.apply(image.applied, record).unwrap();
                    }
                }
                for user in USERS {
                    assert_eq!(image.usage_of(user), usage(&model, user), "seed {seed}, {step}");
                }
            }
        }
        assert!(MAXIMA.iter().all(|(limit, _)| limits.rejection_count(*limit) > 10));
    }

    #[test]
    fn large_settings_make_a_user_the_owner_of_a_topic() {
        let limits = UserLimits::new(Maxima::unlimited().with(Limit::ConfigBytes, 6_000));
        let by = Some(Limited { user: "a", limits: &limits });
        let mut image = MetadataImage::default();
        let id = TopicId::from_bits(1);
        let (partitions, config) = (vec![vec![(1, 1)]], Overrides::new());
        let topic = MetadataRecord::Topic { name: "t".to_owned(), id, partitions, config };
        image.apply(image.applied, topic).unwrap();
        // The second record names the owner.
        for (version, bytes, records) in [(5, 7_000, 1), (6, 100, 1), (6, 5_000, 2), (6, 7_000, 0)]
        {
            image.version = ClusterVersion(version);
            let config = [("k".to_owned(), "v".repeat(bytes))].into_iter().collect();
            let record = MetadataRecord::TopicConfig { id, config };
            let decisions = apply(&image, by, vec![Ok((Some(record), ()))]);
            assert_eq!(decisions.iter().flatten().count(), records, "{version}, {bytes}");
        }
    }

    #[test]
    fn topics_of_one_request_count_together() {
        let limits = UserLimits::new(Maxima::unlimited().with(Limit::Partitions, 5));
        let topic = |(bits, count)| {
            let name = format!("t{bits}");
            let id = TopicId::from_bits(bits);
            let partitions = vec![vec![(1, 1)]; count];
            let config = Overrides::new();
            Ok((Some(MetadataRecord::Topic { name, id, partitions, config }), ()))
        };
        let by = Some(Limited { user: "a", limits: &limits });
        let decided =
            apply(&MetadataImage::default(), by, [(1, 3), (2, 3), (3, 2)].map(topic).into());
        assert_eq!(
            decided.iter().map(Result::is_ok).collect::<Vec<_>>(),
            [true, false, true, true]
        );
    }
}
