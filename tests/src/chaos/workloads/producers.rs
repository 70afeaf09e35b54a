//! Plain and idempotent producers. Every acknowledged record is at its offset. Those of idempotent producers
//! are also there only once, and in order.

use std::collections::HashSet;
use std::slice;
use std::sync::Arc;

use rdkafka::ClientConfig;

use super::{Counters, PAUSE, Restore, Started, Workload, by_partition};
use crate::chaos::site::{Change, Site, Topic};
use crate::harness::load::{self, Acknowledged, Found, Load, Shape, producer_config};
use crate::harness::{Clients, Tested};

/// Small segments, so that faults meet new and sealed ones.
const SEGMENTS: &str = "internal.segment.bytes=100000";

pub(super) const PRODUCERS: u32 = 2;

/// Producers for all partitions of a topic. Other workloads use them as their input.
pub(super) struct Producers {
    pub topic: Topic,
    pub load: Load,
    audit: Audit,
}

#[derive(Clone)]
struct Audit {
    bootstrap: String,
    topic: Topic,
    is_idempotent: bool,
}

pub(super) fn start_plain(site: &Site, name: &str) -> Started {
    let mut config = site.add_user(name)?.config(producer_config);
    config.set("enable.idempotence", "false");
    let topic = site.create_topic(name, &[SEGMENTS], Change::AddPartitions)?;
    Ok(Box::new(Producers::start(&config, topic, site.plain())?))
}

pub(super) fn start_idempotent(site: &Site, name: &str) -> Started {
    let config = site.add_user(name)?.config(producer_config);
    let configs = &[SEGMENTS, "durability=page-cache"];
    let topic = site.create_topic(name, configs, Change::AddPartitions)?;
    Ok(Box::new(Producers::start(&config, topic, site.plain())?))
}

impl Producers {
    /// Starts to write. Audits read from `bootstrap`.
    pub(super) fn start(config: &ClientConfig, topic: Topic, bootstrap: String) -> Tested<Self> {
        let (topics, partitions) = (vec![topic.name.clone()], Arc::clone(&topic.partitions));
        let load = Load::start_with(
            config,
            &Shape { topics, partitions, producers: PRODUCERS, burst: 4, pause: 2 * PAUSE },
        )?;
        let is_idempotent = config.get("enable.idempotence") == Some("true");
        Ok(Self { audit: Audit { bootstrap, topic: topic.clone(), is_idempotent }, topic, load })
    }

    pub(super) fn acknowledged(&self) -> Vec<Acknowledged> {
        self.load.acknowledged()
    }

    /// Checks the restored topic, forgets the lost records, and returns the others.
    pub(super) fn rewind_to(&self, instant_ms: i64) -> Tested<Found> {
        self.load.check()?;
        let topics = slice::from_ref(&self.topic.name);
        let found = load::read_all(&self.audit.bootstrap, topics, self.topic.partitions())?;
        let restored = restored(&self.acknowledged(), &found, instant_ms)?;
        self.audit.run(&restored)?;
        self.load.rewind(restored);
        Ok(found)
    }

    /// Stops, checks the topic, and returns all records.
    pub(super) fn stop(self) -> Tested<Vec<Acknowledged>> {
        let acknowledged = self.load.finish()?;
        self.audit.run(&acknowledged).map(|()| acknowledged)
    }
}

impl Audit {
    fn run(&self, acknowledged: &[Acknowledged]) -> Tested {
        let (topics, partitions) = (slice::from_ref(&self.topic.name), self.topic.partitions());
        if self.is_idempotent {
            return load::audit(&self.bootstrap, topics, partitions, acknowledged);
        }
        load::check_acknowledged(
            &load::read_all(&self.bootstrap, topics, partitions)?,
            acknowledged,
        )
    }
}

impl Workload for Producers {
    fn progress(&self) -> Tested<Counters> {
        self.load.check()?;
        Ok(by_partition("writes", self.topic.partitions(), &self.load.counts()))
    }

    fn audit(&self, _: &Site) -> Tested {
        self.audit.run(&self.acknowledged())
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.load.clients]
    }

    fn rewind(&mut self, _: &Site, restore: &Restore) -> Tested {
        self.rewind_to(restore.instant_ms).map(drop)
    }

    fn finish(self: Box<Self>, _: &Site) -> Tested<String> {
        let partitions = self.topic.partitions();
        Ok(format!("{} records in {partitions} partitions", self.stop()?.len()))
    }
}

/// Checks which records a restore has kept. Returns those that must be at their offsets from now on.
fn restored(
    acknowledged: &[Acknowledged],
    found: &Found,
    instant_ms: i64,
) -> Tested<Vec<Acknowledged>> {
    let present: HashSet<_> = found.iter().map(|(at, made)| (at.1, *made)).collect();
    let mut kept = Vec::new();
    for record in acknowledged {
        let is_present = present.contains(&(record.partition, (record.producer, record.number)));
        record.span().check(instant_ms, is_present, record)?;
        // The point may have the first attempt of a plain producer, but not the one that was acknowledged.
        let has_offset =
            record.offset < 0 || found.contains_key(&(0, record.partition, record.offset));
        if record.span().is_before(instant_ms) || (is_present && has_offset) {
            kept.push(*record);
        }
    }
    load::check_acknowledged(found, &kept)?;
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_must_keep_earlier_records_at_their_offsets_and_no_later_one() {
        let acknowledged = [0, 1, 2].map(|offset: i64| Acknowledged {
            topic: 0,
            partition: 0,
            offset,
            producer: 0,
            number: offset as u64,
            delay_ms: 5,
            sent_ms: 10 * offset,
        });
        let kept = |numbers: &[u64]| {
            let found: Found = (0..).zip(numbers).map(|(at, it)| ((0, 0, at), (0, *it))).collect();
            restored(&acknowledged, &found, 12).ok().map(|kept| kept.len())
        };
        assert_eq!([kept(&[0]), kept(&[0, 1])], [Some(1), Some(2)]);
        assert_eq!([kept(&[]), kept(&[1, 0]), kept(&[0, 1, 2])], [None; 3]);
    }
}
