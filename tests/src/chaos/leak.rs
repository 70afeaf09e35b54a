//! A client that creates a producer for each request, and never uses it again.

use kafka_protocol::messages::produce_request::PartitionProduceData;

use super::Round;
use super::schedule::Fault;
use crate::harness::{RawBatch, RawClient, Tested, now_ms, requests};

/// Each producer writes to so many partitions, and a node keeps its state for each of them.
const PARTITIONS: i32 = 50;

impl Round<'_> {
    /// Leaks this many states of producers, over all partitions of a new topic. The workloads must continue
    /// while the nodes have them, also after the fault.
    pub(super) fn leak_producers(&mut self, states: usize, fault: Option<Fault>) -> Tested {
        let topic = requests::unique("leak");
        self.site.run(&format!("topic create {topic} --partitions {PARTITIONS}"))?;
        let connect = |node: &usize| RawClient::connect(&self.site.addresses[node - 1].plain);
        let mut clients = self.nodes.members().iter().map(connect).collect::<Tested<Vec<_>>>()?;
        requests::await_elected(&mut clients[0], &topic)?;
        let mut accepted = 0;
        for _ in 0..states.div_ceil(PARTITIONS as usize) {
            accepted += write_once(&mut clients, &topic)?;
        }
        println!("        {accepted} of {states} batches of new producers were accepted");
        if accepted == 0 {
            return Err("no producer was leaked".into());
        }
        fault.map_or(Ok(()), |fault| self.inject(fault))?;
        self.await_progress()?;
        self.nodes.await_in_sync()?;
        self.site.run(&format!("topic delete {topic}")).map(drop)
    }
}

/// Sends the first batch of a new producer for every partition to every node, so that no leader has to be
/// found. Returns how many were accepted; a node at its limit rejects them.
fn write_once(clients: &mut [RawClient], topic: &str) -> Tested<usize> {
    let (id, epoch) = requests::init_producer(&mut clients[0])?;
    let batch = RawBatch::of(1, now_ms()).producer(id, epoch, 0).encode();
    let mut request = requests::produce_request(topic, 0, -1, batch.clone());
    let data = PartitionProduceData::default().with_records(Some(batch));
    let others = (1..PARTITIONS).map(|index| data.clone().with_index(index));
    request.topic_data[0].partition_data.extend(others);
    let mut accepted = 0;
    for client in clients {
        let response = client.call(requests::PRODUCE_VERSION, &request)?;
        let results = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        accepted += results.filter(|result| result.error_code == 0).count();
    }
    Ok(accepted)
}
