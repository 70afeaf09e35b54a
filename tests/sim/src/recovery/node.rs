//! A node: it starts from its disk, follows the metadata, and reports its replica. This stands for
//! `Partitions`, which needs sockets and threads.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_metadata::recovery::{Condition, IntactEnd};
use vltava_node::log_dir::{LogDir, LogDirConfig, OpenError};
use vltava_node::partition::damage::{Verdict, verify_batches};
use vltava_node::partitions::intact::LogReport;
use vltava_node::partitions::removal::Evidence;
use vltava_protocol::ids::{NodeId, TopicPartition};
use vltava_replication::replica::raft_node::GroupConfig;
use vltava_replication::replica::{Output, Replica};
use vltava_storage::disk::sim::SimDisk;
use vltava_storage::flusher::Flusher;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{LogConfig, PartitionLog};
use vltava_storage::recovery::DamagedLog;
use vltava_storage::recovery::repair::LogFiles;
use vltava_storage::wal::WalConfig;

use super::checker::Record;
use super::metadata::{KEY, Metadata, TOPIC, directory_id, partition_of};
use crate::coverage::Coverage;

pub(super) struct Settings {
    pub(super) log: LogConfig,
    pub(super) wal: WalConfig,
    pub(super) seed: u64,
}

pub(super) struct Machine {
    id: NodeId,
    pub(super) disk: SimDisk,
    /// The real volume, while an empty directory is in its place.
    pub(super) unmounted: Option<SimDisk>,
    pub(super) broker: Option<Broker>,
    /// The replica that was out of service at the last stop. The product stores it in a file.
    fenced: Option<ReplicaId>,
    starts: u64,
}

pub(super) struct Broker {
    pub(super) id: NodeId,
    /// It has not begun to follow the metadata.
    pub(super) is_slow: bool,
    pub(super) directory_id: String,
    pub(super) log_dir: Arc<LogDir>,
    pub(super) evidence: Evidence,
    pub(super) output: Output<Record>,
    /// Its replica, according to `image`.
    pub(super) assigned: Option<ReplicaId>,
    pub(super) replica: Option<Replica<Record>>,
    /// Why the assigned replica is not open.
    error: Option<OpenError>,
    flusher: Flusher,
    image: MetadataImage,
    /// The number of metadata records in `image`.
    followed: usize,
}

impl Machine {
    pub(super) fn new(id: NodeId, disk: SimDisk) -> Self {
        Self { id, disk, unmounted: None, broker: None, fenced: None, starts: 0 }
    }

    /// Starts the node unless it is running. Fails with the reason if it rejects its directory.
    pub(super) fn start(
        &mut self,
        settings: &Settings,
        image: &MetadataImage,
    ) -> Result<(), &'static str> {
        if self.broker.is_some() {
            return Ok(());
        }
        let config = LogDirConfig {
            node_id: self.id,
            boot_id: "simulated".to_owned(),
            directory_id: directory_id(self.id, self.starts),
            wal: settings.wal,
            version: Arc::default(),
        };
        self.starts += 1;
        let opened = LogDir::open(Arc::new(self.disk.clone()), config);
        let opened = opened.map_err(|_| "directory rejected: damaged")?;
        opened.log_dir.note_fenced(self.fenced);
        let node = opened.log_dir.node();
        let broker = Broker {
            id: self.id,
            is_slow: false,
            directory_id: node.directory_id,
            log_dir: opened.log_dir,
            evidence: Evidence::default(),
            output: Output::default(),
            assigned: None,
            replica: None,
            error: None,
            flusher: opened.flusher,
            image: MetadataImage::default(),
            followed: 0,
        };
        if !node.cluster_id.is_empty() && !broker.is_member_of(image) {
            return Err("directory rejected: replaced");
        }
        self.broker = Some(broker);
        Ok(())
    }

    /// Kills the process.
    pub(super) fn stop(&mut self) {
        let Some(mut broker) = self.broker.take() else { return };
        broker.flush();
        // Damage in the last round passes for a torn write, so that round must contain nothing of value.
        broker.log_dir.raise_epoch();
        broker.flush();
        if broker.assigned.is_some() {
            self.fenced = broker.assigned.filter(|_| broker.is_out_of_service());
        }
        self.disk = self.disk.crash();
    }

    pub(super) fn replica(&self) -> Option<&Replica<Record>> {
        self.broker.as_ref()?.replica.as_ref()
    }

    pub(super) fn replica_mut(&mut self) -> Option<(&mut Replica<Record>, &mut Output<Record>)> {
        let broker = self.broker.as_mut()?;
        Some((broker.replica.as_mut()?, &mut broker.output))
    }
}

impl Broker {
    pub(super) fn is_member_of(&self, image: &MetadataImage) -> bool {
        image.controllers.directory_id(self.id) == Some(self.directory_id.as_str())
    }

    /// Whether its replica was opened, and was then taken out of service.
    pub(super) fn is_fenced(&self) -> bool {
        self.replica.as_ref().is_some_and(|it| it.fenced().is_some())
    }

    pub(super) fn is_out_of_service(&self) -> bool {
        self.is_fenced() || self.error.as_ref().is_some_and(OpenError::is_damage)
    }

    /// Completes all reads and writes of the disk.
    pub(super) fn flush(&mut self) {
        while let Some(read) = self.output.reads.pop() {
            let Some(replica) = &mut self.replica else { continue };
            let Some(started) = replica.start_read(read) else { continue };
            let batches = started.read(u64::MAX);
            // Damage fences the replica, which the checker sees.
            let _ = replica.on_read(started, batches, &mut self.output);
        }
        while !self.log_dir.queue.is_empty() {
            for (id, ticket) in self.flusher.round().expect("the disk works").completed {
                if let Some(replica) = self.replica.as_mut().filter(|it| it.id() == id) {
                    replica.on_durable(ticket, &mut self.output);
                }
            }
        }
    }

    /// Applies the new metadata records, removes the replicas that are gone, and opens the assigned one.
    pub(super) fn follow(
        &mut self,
        metadata: &Metadata,
        settings: &Settings,
        coverage: &mut Coverage,
    ) {
        if self.is_slow || !self.is_member_of(&metadata.image) {
            return;
        }
        if self.followed == 0 {
            self.log_dir.save_cluster("simulated", Vec::new(), true);
        }
        for (offset, record) in &metadata.records[self.followed..] {
            self.evidence.learn(self.id, &self.image, record);
            self.image.apply(*offset, record.clone()).expect("it was applied before");
        }
        self.followed = metadata.records.len();
        self.remove_absent(coverage);
        let Some(id) = self.assigned else { return };
        let partition = partition_of(&self.image);
        if let Some(replica) = &mut self.replica {
            return replica.set_target(&partition.target, &[], settings.log);
        }
        let checked = self.log_dir.check_not_deleted(&self.image, id);
        match checked.and_then(|()| self.log_dir.open_log(id, KEY, partition, settings.log)) {
            Ok((log, _)) => self.adopt(log, settings),
            Err(error) => self.error = Some(error),
        }
    }

    fn remove_absent(&mut self, coverage: &mut Coverage) {
        let image = &self.image;
        let found = self.log_dir.take_found(|id| image.has_deleted(id) || image.has_forgotten(id));
        let mut absent: BTreeSet<_> = found.into_iter().map(|(id, _)| id).collect();
        let assigned = partition_of(image).replica_on(self.id);
        if assigned != self.assigned {
            absent.extend(std::mem::replace(&mut self.assigned, assigned));
            if let Some(mut replica) = self.replica.take() {
                replica.retire(&mut self.output);
            }
            self.output.reads.clear();
            self.error = None;
        }
        for id in absent {
            self.log_dir.save_followed(image.applied);
            if self.evidence.allows_deletion(image, id, KEY) {
                coverage.hit("replica deleted");
                self.log_dir.delete(id);
            } else {
                coverage.hit("replica moved aside");
                self.log_dir.move_aside(id, TOPIC, KEY.1);
            }
        }
    }

    fn adopt(&mut self, log: PartitionLog, settings: &Settings) {
        let config = GroupConfig { seed: settings.seed, ..GroupConfig::default() };
        let queue = self.log_dir.queue.clone();
        let mut replica = Replica::new(log, settings.log.durability, config, queue);
        replica.set_target(&partition_of(&self.image).target, &[], settings.log);
        replica.start();
        self.replica = Some(replica);
        self.error = None;
    }

    fn damaged_log(&self, settings: &Settings) -> Option<DamagedLog> {
        self.log_dir.damaged_log(self.assigned.filter(|_| self.is_out_of_service())?, settings.log)
    }

    /// What the node reports for a plan.
    pub(super) fn report(&self, settings: &Settings) -> LogReport {
        if let Some(log) = self.damaged_log(settings) {
            return LogReport::of_damaged(log.replica, log.intact_part());
        }
        match self.replica.as_ref().filter(|it| it.group().is_some()) {
            Some(replica) => {
                let (end, view) = (replica.log_end(), replica.view().read());
                let (offset, high_watermark) =
                    (Some(view.log_end_offset), Some(view.high_watermark));
                let end = IntactEnd {
                    term: end.term,
                    index: end.index.0,
                    offset,
                    high_watermark,
                    last_stable_offset: Some(view.last_stable_offset),
                };
                LogReport { state: Condition::InService, end: Some(end) }
            }
            None if self.is_out_of_service() => LogReport::unknown(Condition::OutOfService),
            None => LogReport::unknown(Condition::Unreported),
        }
    }

    /// Continues a log that could not be opened from its intact part. Returns `None` if it has not.
    pub(super) fn continue_damaged(&mut self, settings: &Settings) -> Option<()> {
        let damaged = self.damaged_log(settings)?;
        let intact = damaged.intact_part().ok()??;
        let tp = TopicPartition { topic: TOPIC.into(), partition: KEY.1 };
        let bound = partition_of(&self.image).offset_bound();
        let log = self.log_dir.continue_from(damaged, &tp, intact, bound, || {
            self.log_dir.on_completed(&self.flusher.round().expect("the disk works").completed);
        });
        self.adopt(log.ok()?, settings);
        Some(())
    }

    /// The result of a scan of the log, if the replica is in service and votes.
    pub(super) fn verdict(&self) -> Verdict {
        let votes = |it: &&Replica<Record>| it.membership().voters.contains(&it.id());
        let Some(replica) = self.replica.as_ref().filter(votes) else { return Verdict::Unknown };
        let view = replica.view().read();
        let (mut from, end) = (view.first_index, replica.log_end().index.next());
        loop {
            match verify_batches(&view, || replica, from..end) {
                Ok(Some(next)) => from = next,
                Ok(None) => return Verdict::Intact,
                Err(_) => return Verdict::Damaged,
            }
        }
    }

    /// The files in which single batches are repaired, and from which they are copied.
    pub(super) fn files(&self) -> Option<LogFiles> {
        match &self.replica {
            Some(replica) => Some(LogFiles::of(&replica.view().read())),
            None => self.log_dir.unopened_files(self.assigned?, KEY).ok()?,
        }
    }
}
