//! Consumer groups of both protocols. No acknowledged commit is lost, and every record is read.

use std::slice;

use super::producers::Producers;
use super::{Counters, Restore, Started, Workload, by_partition};
use crate::chaos::site::{Change, Site};
use crate::harness::cluster::RECOVERY_DEADLINE;
use crate::harness::load::producer_config;
use crate::harness::members::{Members, Protocol, member_config};
use crate::harness::{Clients, Tested};

const MEMBERS: usize = 2;

struct Group {
    input: Producers,
    members: Members,
}

pub(super) fn start_classic(site: &Site, name: &str) -> Started {
    start(site, name, Protocol::Classic)
}

pub(super) fn start_consumer(site: &Site, name: &str) -> Started {
    start(site, name, Protocol::Consumer)
}

fn start(site: &Site, name: &str, protocol: Protocol) -> Started {
    let user = site.add_user(name)?;
    let topic = site.create_topic(name, &[], Change::AddPartitions)?;
    let mut config = user.config(|bootstrap| member_config(bootstrap, name, protocol));
    config.set("fetch.wait.max.ms", "500");
    let members = Members::start_with(&config, slice::from_ref(&topic.name), MEMBERS)?;
    let input = Producers::start(&user.config(producer_config), topic, site.plain())?;
    Ok(Box::new(Group { input, members }))
}

impl Workload for Group {
    fn progress(&self) -> Tested<Counters> {
        self.members.check()?;
        let committed = self.members.committed().into_iter();
        let offsets =
            committed.map(|((_, partition), offset)| (partition, offset as u64)).collect();
        let commits = by_partition("commits", self.input.topic.partitions(), &offsets);
        Ok([self.input.progress()?, commits].concat())
    }

    fn audit(&self, site: &Site) -> Tested {
        self.input.audit(site)?;
        self.members.audit(&site.plain(), &self.members.committed())
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.input.load.clients, &mut self.members.clients]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        let found = self.input.rewind_to(restore.instant_ms)?;
        self.members.rewind(&site.plain(), restore.instant_ms)?;
        for ((topic, partition), offset) in self.members.committed() {
            if !found.contains_key(&(topic, partition, offset - 1)) {
                return Err(format!("[{partition}] lacks the record before offset {offset}").into());
            }
        }
        Ok(())
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        let Self { input, members } = *self;
        let records = input.stop()?;
        let places = records.iter().map(|it| (it.topic, it.partition, it.offset)).collect();
        members.await_read(&places, RECOVERY_DEADLINE)?;
        members.audit(&site.plain(), &members.committed())?;
        let summary = format!("{} records read, {} commits", records.len(), members.commits());
        members.finish().map(|()| summary)
    }
}
