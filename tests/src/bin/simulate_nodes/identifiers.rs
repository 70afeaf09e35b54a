//! Checks that no identifier is assigned again after a loss (`docs/internals/identifiers.md`). The offsets of
//! the workload's partitions are in the [ledger](crate::ledger).

use std::collections::{BTreeMap, BTreeSet};

use vltava_access::schema_calls::Call;
use vltava_access::schemas::{Definition, NewSchema, RegistryError, SubjectVersion};
use vltava_base::clock::Clock;
use vltava_client::coordinator::CoordinatorKey;
use vltava_client::{Client, ClientError, Outgoing, Producer, ProducerOptions, Versions};
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_protocol::ids::{LeaderEpoch, PartitionIndex};
use vltava_protocol::messages::{InitProducerIdRequest, StrBytes};

use crate::checks::RECOVERY_MAX;
use crate::operator;
use crate::workload::{PARTITIONS, Workload};
use crate::world::{World, broker};

/// The topic that gets further partitions.
const GROWING_TOPIC: &str = "growing";
const TRANSACTIONAL_ID: &str = "identifiers";
/// How many more numbers of each kind the lost metadata may have used than this short run has.
const MARGIN: i64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Identifiers {
    /// What clients were given, such as `schema id 3`.
    assigned: BTreeSet<String>,
    rounds: usize,
    /// The highest value of each counter of the metadata before the loss.
    counters: BTreeMap<&'static str, i64>,
    epochs: BTreeMap<PartitionIndex, LeaderEpoch>,
}

impl Identifiers {
    /// Creates the topic that [`Identifiers::assign`] needs.
    pub(crate) fn new(world: &mut World) -> Result<Self, String> {
        let creating = world.workload().create(GROWING_TOPIC, 1, ("segment.bytes", 1 << 20));
        world.complete("create a topic", RECOVERY_MAX, creating)?;
        Ok(Self::default())
    }

    /// Asks the nodes on `machines` for an identifier of each kind. None may have been assigned before.
    pub(crate) fn assign(&mut self, world: &mut World, machines: &[usize]) -> Result<(), String> {
        self.rounds += 1;
        let mut client = world.workload();
        let round = self.rounds;
        let brokers: Vec<_> = machines.iter().copied().map(broker).collect();
        let asking = async move {
            let mut found = Vec::new();
            for broker in brokers {
                client.brokers = vec![broker];
                let (id, epoch) = client.retry(async |_, it| it.init_producer().await).await;
                found.push(format!("producer id {} with epoch {}", id.0, epoch.0));
            }
            found.push(client.retry(init_transactional_producer).await);
            found.push(client.retry(async |_, it| register_schema(it, round).await).await);
            // Earlier versions cannot store where an added partition begins.
            if ClusterVersion::newest() >= ClusterVersion::V7 {
                found.extend(client.retry(add_partition).await);
            }
            found
        };
        for identifier in world.complete("get new identifiers", RECOVERY_MAX, asking)? {
            tracing::info!(identifier, "an identifier is assigned");
            if let Some(again) = self.assigned.replace(identifier) {
                return Err(format!("the {again} is assigned twice"));
            }
        }
        Ok(())
    }

    /// Notes the numbers that any node has used so far.
    pub(crate) fn note_used(&mut self, world: &World) {
        for machine in world.members() {
            for (kind, value) in
                world.node(machine).iter().flat_map(|it| counters(&it.metadata.image()))
            {
                let highest = self.counters.entry(kind).or_default();
                *highest = value.max(*highest);
            }
            for partition in PARTITIONS {
                let Some(replica) = operator::replica(world, machine, partition) else { continue };
                let highest = self.epochs.entry(partition).or_default();
                *highest = replica.leadership().epoch.max(*highest);
            }
        }
    }

    /// The recovered metadata must continue well above the numbers that were noted.
    pub(crate) fn check_counters(&self, image: &MetadataImage) -> Result<(), String> {
        match counters(image).into_iter().find(|(kind, next)| *next <= self.counters[kind] + MARGIN)
        {
            Some((kind, next)) => Err(format!("the {kind} {next} may be assigned twice")),
            None => Ok(()),
        }
    }

    /// A recovered partition must be led in an epoch above those that were noted.
    pub(crate) fn check_epoch(
        &self,
        world: &World,
        partition: PartitionIndex,
    ) -> Result<(), String> {
        let leader = operator::replica(world, operator::leader(world, partition)?, partition);
        let epoch = leader.expect("it leads").leadership().epoch;
        if epoch <= self.epochs[&partition] {
            return Err(format!("the epoch {epoch} of partition {partition} is assigned twice"));
        }
        Ok(())
    }
}

fn counters(image: &MetadataImage) -> [(&'static str, i64); 4] {
    [
        ("producer id", image.next_producer_id),
        ("schema id", i64::from(image.highest_schema_id) + 1),
        ("replica id", image.next_replica_id as i64),
        ("replica id of the metadata", image.next_controller_id as i64),
    ]
}

async fn init_transactional_producer(
    _: &mut Workload,
    client: &mut Client,
) -> Result<String, ClientError> {
    let coordinator = client.coordinator(CoordinatorKey::TransactionalId(TRANSACTIONAL_ID)).await?;
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(StrBytes::from_static_str(TRANSACTIONAL_ID).into()))
        .with_transaction_timeout_ms(60_000);
    let response = client.ask_node(coordinator, Versions::of(2, 2), |_| request).await?;
    ClientError::check(|| "a producer id".to_owned(), response.error_code, None)?;
    Ok(format!("producer id {} with epoch {}", response.producer_id.0, response.producer_epoch))
}

/// Each round has another schema.
async fn register_schema(client: &mut Client, round: usize) -> Result<String, ClientError> {
    let schema = format!(r#"{{"type":"fixed","name":"f","size":{round}}}"#);
    let definition = Definition { schema, ..Definition::default() };
    let schema = NewSchema { definition, ..NewSchema::default() };
    let call = Call::Register { subject: format!("round-{round}"), schema };
    let response =
        client.call_registry(serde_json::to_vec(&call).expect("it is JSON").into()).await?;
    let registered: Result<SubjectVersion, RegistryError> =
        serde_json::from_slice(&response).expect("it is the response to this call");
    let registered = registered.map_err(|error| ClientError::Missing(error.to_string()))?;
    Ok(format!("schema id {}", registered.id))
}

/// Returns the first offset and the first epoch of the new partition.
async fn add_partition(_: &mut Workload, client: &mut Client) -> Result<[String; 2], ClientError> {
    let count = client.topic(GROWING_TOPIC, false).await?.partitions.len();
    client.create_partitions(GROWING_TOPIC, count as i32 + 1, false).await?;
    let partition = PartitionIndex(count as i32);
    let timestamp = Clock::default().now();
    let mut producer = Producer::start(client, GROWING_TOPIC, ProducerOptions::default()).await?;
    let record = Outgoing { partition, key: None, value: None, headers: Vec::new(), timestamp };
    let offset = producer.send(&[record]).await?[0].base_offset.expect("acks=all has a response");
    let epoch = producer.topic().partitions[count].leader_epoch;
    Ok([
        format!("offset {offset} of the added partition {partition}"),
        format!("epoch {epoch} of the added partition {partition}"),
    ])
}
