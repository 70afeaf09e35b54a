//! The faults of disks, and a search for records in their bytes.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use vltava_client::Aborted;
use vltava_protocol::ids::PartitionIndex;
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader, verify_crc};
use vltava_storage::disk::sim::{self, FaultPlan, SimDisk};
use vltava_storage::paths::LOGS_DIR;

use crate::case::Case;
use crate::checks::{self, RECOVERY_MAX};
use crate::faults;
use crate::history::Random;
use crate::ledger::Place;
use crate::operator::{become_healthy, some_members};
use crate::world::{World, node_id};

pub(crate) const RANDOM: &[Case] = &[Case::new("random disk faults", with_faults).scrubbed()];

const ROUNDS: usize = 2;
/// The time of the other faults during the fault of a disk.
const FAULTS_TIME: Duration = Duration::from_secs(8);
/// After this time, all peers have stored that a copy of a disk is outdated.
pub(crate) const COPY_AGE: Duration = Duration::from_secs(20);
/// The time for the consumers to read what is committed. A consumer cannot detect all damage.
pub(crate) const CONSUMER_LAG: Duration = Duration::from_secs(2);

/// Something that happens to one disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DiskFault {
    Lost,
    /// The node starts with a copy of its disk from an earlier time.
    OldCopy,
    /// Only the reserve is left.
    Full,
    /// The reserve is used up, too.
    Exhausted,
    /// One write or sync fails.
    FailsOnce,
    /// All writes and syncs fail, from a torn one on.
    Fails,
    /// A bit flips in a batch that was acknowledged.
    BitInBatch,
    /// A bit flips in any file.
    BitInFile,
}

/// Only one disk has a fault at a time, so the cluster must heal, and lose nothing.
fn with_faults(world: &mut World, random: &mut Random) -> Result<(), String> {
    use DiskFault::{BitInBatch, BitInFile, Exhausted, Fails, FailsOnce, Full, Lost, OldCopy};
    let all = [Lost, OldCopy, Full, Exhausted, FailsOnce, Fails, BitInBatch, BitInFile, BitInFile];
    for _ in 0..ROUNDS {
        let fault = all[random.index(all.len())];
        let machine = some_members(world, random, 1)[0];
        let context = |error| format!("with {fault:?} on node {}: {error}", node_id(machine));
        fault.run(world, random, machine).map_err(context)?;
    }
    Ok(())
}

impl DiskFault {
    fn run(self, world: &mut World, random: &mut Random, machine: usize) -> Result<(), String> {
        tracing::info!(node = %node_id(machine), fault = ?self, "a fault of a disk begins");
        world.machines[machine].may_fail = !matches!(self, Self::Lost | Self::Full);
        let damaged = self.begin(world, random, machine)?;
        if random.index(2) == 0 {
            world.run_for(Duration::from_secs(5))?;
            checks::all_commit(world)?;
        }
        faults::inject(world, random, FAULTS_TIME)?;
        world.machines[machine].is_full.store(false, Ordering::Relaxed);
        world.machines[machine].disk.heal();
        // A failed disk stays offline until a restart, and some files are only read at a start.
        if matches!(self, Self::FailsOnce | Self::Fails | Self::BitInFile) {
            world.kill(machine);
            world.machines[machine].disk.drop_lost_pages();
        }
        checks::all_serve(world)?;
        if let Some(place) = damaged {
            await_intact(world, &[machine], place)?;
        }
        become_healthy(world)?;
        world.machines[machine].may_fail = false;
        Ok(())
    }

    /// Returns the record that the node must repair.
    fn begin(
        self,
        world: &mut World,
        random: &mut Random,
        machine: usize,
    ) -> Result<Option<Place>, String> {
        let disk = world.machines[machine].disk.clone();
        let soon = disk.op_count() + random.within(0..100);
        match self {
            Self::Lost => {
                world.replace_disk(machine);
                world.start(machine);
            }
            Self::OldCopy => {
                let copy = disk.fork();
                world.run_for(COPY_AGE)?;
                world.kill(machine);
                world.machines[machine].disk = copy;
                world.start(machine);
            }
            Self::Full | Self::Exhausted => {
                world.machines[machine].is_full.store(true, Ordering::Relaxed);
                if self == Self::Exhausted {
                    disk.fail(FaultPlan::full(soon));
                }
            }
            Self::FailsOnce => disk.fail(FaultPlan::once(soon, sim::Fault::Io)),
            Self::Fails => disk.fail(FaultPlan::from(soon, sim::Fault::Io)),
            Self::BitInBatch => {
                let mut batches = batches_in_use(world, machine);
                if batches.is_empty() {
                    return Ok(None);
                }
                let batch = batches.swap_remove(random.index(batches.len()));
                // Half of the flips are in the header, of which no checksum covers the start.
                let length = [batch.bytes.end - batch.bytes.start, BATCH_HEADER_BYTES as u64]
                    [random.index(2)];
                world.run_for(CONSUMER_LAG)?;
                flip(world, machine, &batch.path, batch.bytes.start + random.within(0..length));
                return Ok(Some(batch.place));
            }
            Self::BitInFile => {
                let mut files = disk.tree();
                // It has no checksum, and the operator is told to copy it from another node.
                files.remove(Path::new("version"));
                let (path, content) =
                    files.iter().nth(random.index(files.len())).expect("it exists");
                let last = content.iter().rposition(|byte| *byte != 0).unwrap_or_default();
                world.run_for(CONSUMER_LAG)?;
                flip(world, machine, path, random.within(0..last as u64 + 1));
            }
        }
        Ok(None)
    }
}

/// Flips a bit, if the file still exists.
pub(crate) fn flip(world: &World, machine: usize, path: &Path, position: u64) {
    let exists = world.machines[machine].disk.corrupt(path, position);
    tracing::info!(node = %node_id(machine), path = %path.display(), position, exists, "a bit flips");
}

/// An intact batch in a segment, whose first record was acknowledged or read.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    pub(crate) path: PathBuf,
    /// Positions in the file.
    pub(crate) bytes: Range<u64>,
    /// That of the first record.
    pub(crate) place: Place,
}

impl Batch {
    /// Changes the last value of the batch, or undoes that.
    pub(crate) fn flip_value(&self, world: &World, machine: usize) {
        // Only the number of headers follows it.
        flip(world, machine, &self.path, self.bytes.end - 2);
    }
}

/// The batches in all segments of a disk, in use or not. No code of the broker's storage finds them.
pub(crate) fn batches_on(world: &World, disk: &SimDisk) -> Vec<Batch> {
    let ledger = world.ledger.borrow();
    let mut batches = Vec::new();
    let is_segment = |path: &Path| path.extension().is_some_and(|it| it == "log");
    for (path, content) in disk.tree().into_iter().filter(|(path, _)| is_segment(path)) {
        let mut start = 0;
        while start < content.len() {
            let header = BatchHeader::parse(&content[start..]).ok();
            let is_intact =
                |it: &BatchHeader| content.get(start..start + it.size()).is_some_and(verify_crc);
            let Some(header) = header.filter(is_intact) else {
                start += 1;
                continue;
            };
            let end = start + header.size();
            let mut position = header.base_offset;
            let mut records = Vec::new();
            let bytes = content.slice(start..end);
            let read = vltava_client::read(
                PartitionIndex(0),
                &bytes,
                Aborted::default(),
                &mut position,
                &mut records,
            );
            if let Some(place) = read.ok().and_then(|()| ledger.place_of(records.first()?)) {
                batches.push(Batch { path: path.clone(), bytes: start as u64..end as u64, place });
            }
            start = end;
        }
    }
    batches
}

/// The batches in the logs of a machine, without the abandoned ones.
pub(crate) fn batches_in_use(world: &World, machine: usize) -> Vec<Batch> {
    let mut batches = batches_on(world, &world.machines[machine].disk);
    batches.retain(|batch| batch.path.starts_with(LOGS_DIR));
    batches
}

/// Waits until each of these machines has an intact copy of a record in its logs.
pub(crate) fn await_intact(
    world: &mut World,
    machines: &[usize],
    place: Place,
) -> Result<(), String> {
    world.run_until(RECOVERY_MAX, |world| {
        let lacks =
            |it: &&usize| batches_in_use(world, **it).iter().all(|batch| batch.place != place);
        match machines.iter().find(lacks) {
            Some(machine) => {
                Err(format!("node {} has no intact copy of {place:?}", node_id(*machine)))
            }
            None => Ok(()),
        }
    })
}

/// Stops a node, and waits until it has closed its logs.
pub(crate) fn stop(world: &mut World, machine: usize) -> Result<(), String> {
    world.stop(machine);
    world.run_until(RECOVERY_MAX, |world| match world.machines[machine].running {
        Some(_) => Err(format!("node {} does not stop", node_id(machine))),
        None => Ok(()),
    })
}

/// Stops a node, and waits until all nodes serve again.
pub(crate) fn restart(world: &mut World, machine: usize) -> Result<(), String> {
    stop(world, machine)?;
    checks::all_serve(world)
}

/// Changes a letter in the first record of the metadata.
pub(crate) fn damage_metadata(world: &World, machine: usize) -> Result<(), String> {
    let text = b"{\"Cluster\"";
    for (path, content) in world.machines[machine].disk.tree() {
        if path.starts_with(LOGS_DIR)
            && let Some(at) = content.windows(text.len()).position(|window| window == text)
        {
            flip(world, machine, &path, at as u64 + 2);
            return Ok(());
        }
    }
    Err(format!("node {} lacks the first record of the metadata", node_id(machine)))
}
