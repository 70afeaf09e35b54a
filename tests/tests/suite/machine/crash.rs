//! Kills the broker at random times under load, and restarts it with the same data.
//!
//! Several idempotent producers with acks=all run through all rounds. Each round kills the broker with
//! SIGKILL, restarts it and audits the data: no acknowledged record is lost, there are no duplicates, and the
//! offsets have no gaps. The kernel survives, so this applies to both kinds of durability. Meanwhile a
//! consumer group reads everything: no acknowledged commit is lost, it commits again within a session
//! timeout, and at the end it has read every acknowledged record.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_tests::harness::load::{self, Load};
use vltava_tests::harness::members::{Members, SESSION_TIMEOUT};
use vltava_tests::harness::{self, Broker, BrokerOptions, RawClient, Tested, requests};

use crate::suite::BINARY;

const ROUNDS: u32 = 6;
const PARTITIONS: i32 = 2;
const PRODUCERS: u32 = 3;
const MEMBERS: usize = 3;
/// How long a restarted broker may take until clients make progress.
const RECOVERY_DEADLINE: Duration = Duration::from_mins(1);

pub(super) fn acknowledged_records_survive_sigkill() -> Tested {
    let mut random = ChaCha8Rng::seed_from_u64(harness::seed());
    // Small segments, so that crashes also hit the creation of new files.
    let options = BrokerOptions::new(BINARY).stable_port()?;
    let mut broker = Broker::start(options)?;
    let topics = {
        let mut client = RawClient::connect(broker.bootstrap())?;
        let segment = ("segment.bytes", "1048576");
        let synced = [segment, ("durability", "fsync")];
        let cached = [segment, ("durability", "page-cache")];
        vec![
            requests::create_topic(&mut client, "crash-fsync", PARTITIONS, &synced)?,
            requests::create_topic(&mut client, "crash-page-cache", PARTITIONS, &cached)?,
        ]
    };
    let load = Load::start(broker.bootstrap(), &topics, PARTITIONS, PRODUCERS)?;
    let members = Members::start(broker.bootstrap(), "crash-group", &topics, MEMBERS)?;
    members.await_more(1, RECOVERY_DEADLINE)?;
    for _ in 0..harness::rounds(ROUNDS) {
        one_crash(&mut broker, &load, &members, &mut random)?;
    }
    finish(&broker, load, members, &topics)
}

fn finish(broker: &Broker, load: Load, members: Members, topics: &[String]) -> Tested {
    let acknowledged = load.finish()?;
    load::audit(broker.bootstrap(), topics, PARTITIONS, &acknowledged)?;
    let places = acknowledged.iter().map(|record| (record.topic, record.partition, record.offset));
    members.await_read(&places.collect(), RECOVERY_DEADLINE)?;
    members.audit(broker.bootstrap(), &members.committed())?;
    members.finish()
}

fn one_crash(
    broker: &mut Broker,
    load: &Load,
    members: &Members,
    random: &mut ChaCha8Rng,
) -> Tested {
    load.await_more(random.random_range(50..1_500), RECOVERY_DEADLINE)?;
    broker.kill9()?;
    let acknowledged = load.acknowledged();
    let committed = members.committed();
    broker.restart()?;
    if random.random_range(0..3) == 0 {
        // A second crash right away, to interrupt the recovery.
        broker.kill9()?;
        broker.restart()?;
    }
    members.audit(broker.bootstrap(), &committed)?;
    members.await_more(1, SESSION_TIMEOUT)?;
    load::audit(broker.bootstrap(), load.topics(), PARTITIONS, &acknowledged)
}
