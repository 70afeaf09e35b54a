//! The cleaners of the nodes, and consumers that read tables from changing replicas.

use rand::RngExt;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::batch::split_batches;
use vltava_replication::replica::Replica;
use vltava_storage::compaction::{Compaction, CompactionError};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::ReadError;
use vltava_storage::slice::LogSlice;

use super::controls::GROUP;
use super::{Event, Live, Slot, TICK, World};
use crate::checker::Violation;
use crate::checker::tables::{Table, records_of};
use crate::cluster::GroupId;
use crate::network::{NodeId, Time};

/// The time that consumers have to read a tombstone.
const DELETE_RETENTION_MS: i64 = 100;
/// The age at which the newest segment is compacted, too.
const COMPACTION_LAG_MS: i64 = 200;
/// More keys than a scenario has.
const KEYS_MAX: usize = 1_000;
/// The consumers of each compacted group.
const READERS: usize = 2;
/// The probability that a consumer reads at a tick.
const READS: f64 = 0.3;
/// The probability that a replica reports at a tick.
const REPORTS: f64 = 0.1;
/// The longest way of a report.
const REPORT_DELAY: Time = 5 * TICK;

/// A consumer that reads a compacted log from its start, each part from another replica.
#[derive(Debug)]
pub(super) struct TableReader {
    group: GroupId,
    next: Offset,
    begun: Time,
    table: Table,
}

impl TableReader {
    fn begin_again(&mut self, now: Time) {
        *self = Self { group: self.group, next: Offset::ZERO, begun: now, table: Table::new() };
    }
}

impl World {
    fn wall_clock(&self) -> Timestamp {
        Timestamp((self.now / 1000) as i64)
    }

    /// A replica begins to compact its log, and deletes what earlier runs have replaced.
    pub(super) fn begin_compaction(
        &mut self,
        group: GroupId,
        pick: usize,
        keys_max: usize,
        age_ms: i64,
    ) {
        if self.tables.iter().all(|reader| reader.group != group) {
            self.models[group].allow_compaction();
            let next = Offset::ZERO;
            let begun = self.now;
            let reader = |_| TableReader { group, next, begun, table: Table::new() };
            self.tables.extend((0..READERS).map(reader));
        }
        let lives = self.lives(group);
        if lives.is_empty() {
            return;
        }
        let (node, replica, _) = lives[pick % lives.len()];
        let now = self.wall_clock();
        self.drive(node, replica, |replica, _| {
            replica.with_log(|log| log.roll_if_overdue(now, COMPACTION_LAG_MS))
        });
        let log = self.live(replica).and_then(|live| live.replica.log());
        let begun = log.and_then(|log| log.begin_compaction(now, 0));
        if let (Some(run), Some(broker)) = (begun, &self.machines[node].broker) {
            let boot = broker.boot;
            let run = Box::new(run);
            let at = self.now + self.rng.random_range(0..10 * TICK);
            self.schedule(at, Event::Compact { node, boot, replica, run, keys_max });
        }
        let later = Timestamp(now.0 + age_ms);
        self.drive(node, replica, |replica, _| replica.release_compacted(later, |_| false));
    }

    /// A pass of the cleaner of a node in a scenario. What it has replaced counts as `age_ms` old. Returns
    /// the end of the compacted part.
    pub(crate) fn compact_on(
        &mut self,
        node: NodeId,
        age_ms: i64,
    ) -> Result<Result<Offset, String>, Violation> {
        self.models[GROUP].allow_compaction();
        let now = self.wall_clock();
        let Some((id, live)) = self.replica_on(node) else { return Ok(Err("not serving".into())) };
        let begun = live.replica.log().and_then(|log| log.begin_compaction(now, 0));
        let result = begun.map(|run| run.run(KEYS_MAX, &mut ())).transpose();
        let end = self.drive(node, id, |replica, _| {
            let finished = result.map(|compacted| {
                replica.with_log(|log| compacted.map(|it| log.finish_compaction(it, now)))
            });
            replica.release_compacted(Timestamp(now.0 + age_ms), |_| false);
            finished.map(|_| replica.view().read().compacted_end).map_err(|error| error.to_string())
        });
        self.end_event()?;
        Ok(end.unwrap_or_else(|| Err("not serving".into())))
    }

    /// A run reads the log as it was when it began, and writes its result.
    pub(super) fn compact(
        &mut self,
        node: NodeId,
        boot: u64,
        id: ReplicaId,
        run: &Compaction,
        keys_max: usize,
    ) {
        let machine = &self.machines[node];
        let is_damaged = machine.is_damaged;
        let slot = machine.broker.as_ref().filter(|it| it.boot == boot).map(|it| it.slots.get(&id));
        if !matches!(slot, Some(Some(Slot::Open(_)))) {
            return;
        }
        let now = self.wall_clock();
        match run.run(keys_max, &mut ()) {
            Ok(compacted) => {
                let finish = |replica: &mut Replica<_>, _: &mut _| {
                    replica.with_log(|log| log.finish_compaction(compacted, now))
                };
                let is_used = self.drive(node, id, finish).flatten() == Some(true);
                self.coverage.hit(if is_used { "log compacted" } else { "compaction in vain" });
                self.note(|| format!("replica {id} is compacted: {is_used}"));
            }
            Err(CompactionError::Read(ReadError::Damaged { .. })) if !is_damaged => {
                self.violate(format!("replica {id} finds damage while it compacts"));
            }
            Err(error) => {
                self.coverage.hit("compaction failed");
                self.note(|| format!("replica {id} cannot compact: {error}"));
            }
        }
    }

    /// What the cleaners and the consumers of compacted groups do at each tick.
    pub(super) fn clean(&mut self) {
        for at in 0..self.tables.len() {
            let group = self.tables[at].group;
            if group >= self.models.len() || !self.models[group].has_table() {
                continue;
            }
            if self.rng.random_bool(REPORTS) {
                self.report_compacted(group);
                self.drop_tombstones(group);
            }
            if self.rng.random_bool(READS) {
                self.read_table(at);
            }
        }
    }

    /// The replicas report their progress to the leader. Reports may take long, and overtake each other.
    fn report_compacted(&mut self, group: GroupId) {
        let end =
            |live: &Live| live.replica.log().map(|log| log.compaction_state(Timestamp(0), 0).end);
        let lives = self.lives(group).into_iter();
        let ends: Vec<_> = lives.filter_map(|(_, id, live)| Some((id, end(live)?))).collect();
        for (replica, end) in ends {
            let at = self.now + self.rng.random_range(0..REPORT_DELAY);
            self.schedule(at, Event::Compacted { group, replica, end });
        }
    }

    pub(super) fn hear_compacted(&mut self, group: GroupId, replica: ReplicaId, end: Offset) {
        if let Some((epoch, leader)) = self.leading(group) {
            leader.compacted.note(epoch, replica, end);
        }
    }

    /// The leader allows the removal of tombstones, if all replicas are far enough.
    fn drop_tombstones(&mut self, group: GroupId) {
        let (now, steady) = (self.wall_clock(), self.wall_clock());
        let all: Vec<_> = self.cluster.groups[group].assignment.keys().copied().collect();
        let Some((node, id, _)) = self.leader(group) else { return };
        let Some((epoch, leader)) = self.leading(group) else { return };
        let Some(log) = leader.replica.log() else { return };
        let state = log.compaction_state(now, 0);
        let dropped = log.view().read().tombstones_dropped;
        leader.compacted.note(epoch, id, state.end);
        let offset =
            leader.compacted.removable(epoch, all, &state, dropped, DELETE_RETENTION_MS, steady);
        if let Some(offset) = offset {
            self.coverage.hit("tombstones removed");
            self.note(|| format!("tombstones before {offset} of group {group} may go"));
            self.drive(node, id, |replica, output| {
                // Rejected while it is not confirmed. The next report repeats it.
                replica.propose_drop_tombstones(offset, output).is_ok()
            });
        }
    }

    /// The leader in the newest epoch.
    fn leading(
        &mut self,
        group: GroupId,
    ) -> Option<(vltava_protocol::ids::LeaderEpoch, &mut Live)> {
        let (node, id, epoch) = self.leader(group)?;
        match self.machines[node].broker.as_mut()?.slots.get_mut(&id)? {
            Slot::Open(live) => Some((epoch, live)),
            Slot::Rejected => None,
        }
    }

    /// A consumer reads on, from any replica. At the end, it must have the true table.
    fn read_table(&mut self, at: usize) {
        let group = self.tables[at].group;
        let is_late = self.now - self.tables[at].begun > DELETE_RETENTION_MS as Time * 1000;
        if is_late {
            let now = self.now;
            return self.tables[at].begin_again(now);
        }
        if self.tables[at].next == self.models[group].end_offset()
            && self.tables[at].next > Offset::ZERO
        {
            self.coverage.hit("table read from changing replicas");
            let reader = &self.tables[at];
            if let Err(violation) = self.models[group].on_table(&reader.table) {
                self.violate(violation.0);
            }
            let now = self.now;
            return self.tables[at].begin_again(now);
        }
        let pick = self.rng.random::<u32>();
        let max_bytes = self.rng.random_range(1..3000);
        let lives = self.lives(group);
        let intact = lives.iter().filter(|(node, ..)| !self.machines[*node].is_damaged);
        let logs: Vec<_> =
            intact.filter_map(|(_, id, live)| Some((*id, live.replica.log()?))).collect();
        if logs.is_empty() {
            return;
        }
        let (id, log) = logs[pick as usize % logs.len()];
        let view = log.view().read();
        let next = self.tables[at].next.max(view.log_start_offset);
        if next >= view.high_watermark {
            return;
        }
        let slices = view.read(next, view.high_watermark, max_bytes, true);
        let bytes = slices.map_err(|error| error.to_string()).and_then(|slices| {
            let parts: Result<Vec<_>, _> = slices.iter().map(LogSlice::bytes).collect();
            parts.map(|parts| parts.concat().into()).map_err(|error| error.to_string())
        });
        let what = format!("a table's reader of replica {id}");
        let bytes: bytes::Bytes = match bytes {
            Ok(bytes) => bytes,
            Err(error) => return self.violate(format!("{what}: {error}")),
        };
        let end = match self.models[group].on_read(&what, next, view.high_watermark, &bytes) {
            Ok(end) => end,
            Err(violation) => return self.violate(violation.0),
        };
        let reader = &mut self.tables[at];
        reader.next = end;
        for (_, batch) in split_batches(&bytes).flatten() {
            for record in records_of(&batch).into_iter().filter(|record| record.offset >= next) {
                record.apply_to(&mut reader.table);
            }
        }
    }
}
