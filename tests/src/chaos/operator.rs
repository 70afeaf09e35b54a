//! The commands of the operator. Each must succeed at once, unless a fault happens at the same time.

use std::sync::atomic::Ordering;

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::message;
use super::schedule::{Command, REPLICAS};
use super::site::{Change, Site, Topic};
use crate::harness::timeline::Span;
use crate::harness::{Failed, RawClient, Tested, requests, until};

/// Keys, and values that lose no record and reject none.
const TOPIC_SETTINGS: [(&str, [&str; 2]); 4] = [
    ("durability", ["fsync", "page-cache"]),
    ("max.message.bytes", ["500000", "1000000"]),
    ("retention.ms", ["86400000", "-1"]),
    ("segment.ms", ["2000", "3600000"]),
];
const CLUSTER_SETTINGS: [(&str, [&str; 2]); 3] = [
    ("cluster.balance.enable", ["true", "false"]),
    ("leader.replication.throttled.rate", ["2000000", "100000000"]),
    ("message.max.bytes", ["500000", "2000000"]),
];

pub(super) struct Operator<'a> {
    pub site: &'a Site,
    /// The nodes of the cluster.
    pub members: Vec<usize>,
    pub may_retry: bool,
}

impl Operator<'_> {
    pub(super) fn run(&self, command: Command) -> Tested {
        let random = |choice: u16| ChaCha8Rng::seed_from_u64(choice.into());
        match command {
            Command::Move { choice } => self.attempt(|| self.move_partitions(&mut random(choice))),
            Command::AddPartitions => self.each(Change::AddPartitions, Self::add_partition),
            Command::Configure { choice } => self.configure(&mut random(choice)),
            Command::RecreateTopics => self.each(Change::Recreate, Self::recreate),
            Command::BalanceLeaders => self.vltava("cluster balance"),
            Command::ChangeSecret => self.change_secret(),
            Command::Finalize => self.vltava("cluster finalize"),
            Command::Drain { node } => self.vltava(&format!("cluster drain {node}")),
            Command::Undrain { node } => self.vltava(&format!("cluster undrain {node}")),
        }
    }

    /// All nodes read the same file.
    fn change_secret(&self) -> Tested {
        let file = self.site.secret_file();
        self.site.run(&format!("security add-secret {}", file.display()))?;
        self.vltava(&format!("security retire-secret {}", file.display()))
    }

    fn each(&self, change: Change, apply: fn(&Self, &Topic) -> Tested) -> Tested {
        let topics = self.site.topics();
        topics.iter().filter(|topic| topic.change == change).try_for_each(|it| apply(self, it))
    }

    fn move_partitions(&self, random: &mut ChaCha8Rng) -> Tested {
        let mut request = AlterPartitionReassignmentsRequest::default();
        let mut topics = all_topics(&self.site.plain())?;
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        // Half of the moves give all topics the same nodes, so that placement groups are together again. The
        // others scatter them, so that tasks read from other nodes.
        let (is_aligned, first) = (random.random::<bool>(), random.clone());
        for topic in topics {
            let name = topic.name.ok_or("a topic without a name")?;
            if is_aligned {
                *random = first.clone();
            }
            let partitions = (0..topic.partitions.len() as i32).map(|index| {
                let nodes = self.members.sample(random, REPLICAS).map(|it| BrokerId(*it as i32));
                let partition = ReassignablePartition::default().with_partition_index(index);
                partition.with_replicas(Some(nodes.collect()))
            });
            let topic = ReassignableTopic::default().with_name(name);
            request.topics.push(topic.with_partitions(partitions.collect()));
        }
        let response = RawClient::connect(&self.site.plain())?.call(0, &request)?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        match (response.error_code, partitions.find(|it| it.error_code != 0)) {
            (0, None) => Ok(()),
            errors => Err(Failed::from(format!("cannot move partitions: {errors:?}"))),
        }
    }

    fn add_partition(&self, topic: &Topic) -> Tested {
        let count = topic.partitions() + 1;
        let alter = format!("topic alter {} --partitions {count}", topic.name);
        self.change(topic, &alter, topic.generation(), count)?;
        topic.partitions.store(count, Ordering::SeqCst);
        Ok(())
    }

    fn recreate(&self, topic: &Topic) -> Tested {
        topic.generation.fetch_add(1, Ordering::SeqCst);
        self.change(topic, &format!("topic delete {}", topic.name), topic.generation(), 0)?;
        self.change(topic, &topic.create_command(), topic.generation() + 1, topic.partitions())?;
        topic.generation.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    /// Runs a command that fails if it is repeated, and waits until all nodes show that the topic has these
    /// `partitions`. A deleted topic has none.
    fn change(&self, topic: &Topic, arguments: &str, generation: u32, partitions: i32) -> Tested {
        let span = Span::begin();
        let check = || {
            self.members.iter().try_for_each(|node| {
                let topics = all_topics(&self.site.addresses[node - 1].plain)?;
                let name = Some(requests::topic_name(&topic.name));
                let shown = topics.iter().find(|it| it.name == name);
                if shown.map_or(0, |it| it.partitions.len() as i32) == partitions {
                    Ok(())
                } else {
                    Err(format!("node {node} lacks: {arguments}").into())
                }
            })
        };
        self.attempt(|| {
            self.site.run(arguments).map(drop).or_else(|failed| match check() {
                Ok(()) if self.may_retry => Ok(()),
                _ => Err(failed),
            })
        })?;
        retry(check)?;
        topic.changes.lock().push(span.end(), (generation, partitions));
        Ok(())
    }

    fn configure(&self, random: &mut ChaCha8Rng) -> Tested {
        let topics = self.site.topics().into_iter();
        let topics = topics.map(|topic| (format!("topic {}", topic.name), &TOPIC_SETTINGS[..]));
        for (resource, settings) in topics.chain([("cluster".to_owned(), &CLUSTER_SETTINGS[..])]) {
            let set = |(key, values): &(&str, [&str; 2])| {
                format!("--set {key}={}", values[random.random_range(0..values.len())])
            };
            let sets: Vec<_> = settings.iter().map(set).collect();
            self.vltava(&format!("config alter {resource} {}", sets.join(" ")))?;
        }
        Ok(())
    }

    fn vltava(&self, arguments: &str) -> Tested {
        self.attempt(|| self.site.run(arguments).map(drop))
    }

    fn attempt(&self, mut action: impl FnMut() -> Tested) -> Tested {
        if self.may_retry { retry(action) } else { action() }
    }
}

/// Repeats an action until it succeeds.
pub(super) fn retry<T>(mut action: impl FnMut() -> Tested<T>) -> Tested<T> {
    let mut last = Failed::from("");
    let done = until("a command succeeds", || Ok(action().map_err(|failed| last = failed).ok()));
    Ok(done.map_err(|failed| format!("{}\n{}", message(&failed), message(&last)))?)
}

/// The metadata of all topics, including internal ones.
pub(super) fn all_topics(bootstrap: &str) -> Tested<Vec<MetadataResponseTopic>> {
    let request = requests::metadata_request(&[]).with_topics(None);
    Ok(RawClient::connect(bootstrap)?.call(12, &request)?.topics)
}
