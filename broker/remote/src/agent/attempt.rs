//! One attempt at a cut, on one node.
//!
//! A replica takes part only if it leads in one term from `Prepare` to `Thaw`. So its base and its entries
//! are from one log. Afterwards the upload needs only the files, whoever leads.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, WeakShared};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use vltava_protocol::ids::{LeaderEpoch, Offset, StoreKeyId, TopicId};
use vltava_replication::replica::Replica;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::log::Holder;
use vltava_storage::read_view::ReadView;
use vltava_storage::snapshot::SnapshotManifest;

use super::packer::{Filled, Packer, Source};
use super::{AgentError, Host, Uploaded};
use crate::cut::Report;
use crate::encryption::Cipher;
use crate::pack::{PartitionKey, Position};
use crate::runtime::unblock;
use crate::store::{CLUSTER, Store, StoreError};

/// The most packs of one upload in memory, including the one that is being filled.
const PACKS_MAX: usize = 3;

pub(super) struct Attempt<H: Host> {
    host: Arc<H>,
    holder: Holder,
    leaders: OnceLock<BTreeMap<PartitionKey, Leader<H::Handle>>>,
    is_thawed: AtomicBool,
    on_thawed: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    is_ended: AtomicBool,
    progress: Mutex<Uploaded>,
    /// The task of the upload, for requests that wait for its end.
    pub(super) uploading: OnceLock<WeakShared<BoxFuture<'static, ()>>>,
    /// Whether a request has arrived since the last check for expiry.
    pub(super) was_requested: AtomicBool,
}

struct Leader<R> {
    handle: R,
    epoch: LeaderEpoch,
    /// The `last_segment` of the saved position.
    referenced: Option<u64>,
    /// `None` if the partition is excluded, or the upload has taken it.
    source: Mutex<Option<Result<Source, AgentError>>>,
    /// The log at the start of the freeze.
    frozen: OnceLock<(Position, ReadView)>,
}

impl<H: Host> Attempt<H> {
    pub(super) fn new(host: Arc<H>, id: u64) -> Self {
        Self {
            host,
            holder: Holder::Backup(id),
            leaders: OnceLock::new(),
            is_thawed: AtomicBool::new(false),
            on_thawed: Mutex::default(),
            is_ended: AtomicBool::new(false),
            progress: Mutex::default(),
            uploading: OnceLock::new(),
            was_requested: AtomicBool::new(false),
        }
    }

    fn leaders(&self) -> impl Iterator<Item = (&PartitionKey, &Leader<H::Handle>)> {
        self.leaders.get().into_iter().flatten()
    }

    fn leader(&self, key: PartitionKey) -> Option<&Leader<H::Handle>> {
        self.leaders.get()?.get(&key)
    }

    /// Finds the leaders, and where their uploads start. Blocks on the disk.
    pub(super) fn prepare(&self, saved: Vec<(PartitionKey, Position)>, excluded: Vec<TopicId>) {
        let saved: HashMap<_, _> = saved.into_iter().collect();
        let excluded: HashSet<_> = excluded.into_iter().chain([TopicId::ZERO]).collect();
        let leaders = self.host.replicas().into_iter().filter_map(|(key, handle)| {
            let epoch = self.host.lock(&handle, |replica| position_of(replica))?.epoch;
            let is_saved = !excluded.contains(&key.topic);
            let source = Mutex::new(is_saved.then(|| self.hold(&handle, saved.get(&key))));
            let referenced = saved.get(&key).and_then(|it| it.last_segment);
            Some((key, Leader { handle, epoch, referenced, source, frozen: OnceLock::new() }))
        });
        self.leaders.get_or_init(|| leaders.collect());
        if self.is_ended.load(Ordering::SeqCst) {
            self.end();
        }
    }

    /// Holds a log, and takes a base unless the log continues the `saved` position.
    fn hold(&self, handle: &H::Handle, saved: Option<&Position>) -> Result<Source, AgentError> {
        if let Some(saved) = saved
            && self.hold_after(handle, saved)?
        {
            return Ok(Source::after(saved.index));
        }
        let held = self.host.lock(handle, |replica| {
            replica.with_log(|log| {
                log.hold_for(self.holder);
                let applied = log.state().vote.commit;
                log.note_backup(applied);
                (log.manifest(applied), log.view().read())
            })
        });
        let (manifest, view) = held.ok_or(AgentError::Changed)?;
        let base = manifest?.encode();
        // A base that no restore would accept must fail now.
        let manifest = SnapshotManifest::decode(&base)?;
        Ok(Source::with_base(manifest.index, base, view.snapshot_extents(&manifest)?))
    }

    /// Holds a log, and returns whether it has the entries after `saved`, and a base would not be smaller.
    fn hold_after(&self, handle: &H::Handle, saved: &Position) -> Result<bool, AgentError> {
        let held = self.host.lock(handle, |replica| {
            replica.with_log(|log| {
                log.hold_for(self.holder);
                log.note_backup(saved.index);
                let epoch = log.epoch_at(saved.index);
                (epoch.filter(|_| !log.is_snapshot_smaller(saved.index)), log.view().read())
            })
        });
        let (epoch, view) = held.ok_or(AgentError::Changed)?;
        let Some(epoch) = epoch.filter(|_| saved.index <= view.committed) else { return Ok(false) };
        // After a loss, a batch that skips offsets can have the index and the epoch of a saved one.
        Ok(planted(Bug::EntriesContinuedAfterTruncation)
            || (epoch == saved.epoch && view.end_offset_at(saved.index)? == saved.end_offset))
    }

    pub(super) fn freeze(&self) {
        self.on_thawed.lock().get_or_insert_with(|| self.host.measure_freeze());
        for (_, leader) in self.leaders() {
            self.host.lock(&leader.handle, |replica| {
                // This is checked under the lock, so that no replica freezes after a thaw has passed it.
                if self.is_thawed.load(Ordering::SeqCst) {
                    return None;
                }
                let position = position_of(replica).filter(|it| it.epoch == leader.epoch)?;
                if !planted(Bug::CutWithoutFreeze) {
                    replica.freeze();
                }
                let view = replica.view().read();
                let last = view.remote.end().and_then(|end| view.remote.find(Offset(end.0 - 1)));
                let position = Position { last_segment: last.map(|it| it.random), ..position };
                leader.frozen.set((position, view)).ok()
            });
        }
    }

    pub(super) async fn thaw_after(self: Arc<Self>, limit: Duration) {
        self.host.sleep(limit).await;
        if !self.is_thawed.load(Ordering::SeqCst) {
            self.thaw();
        }
    }

    /// Ends the freeze, and reports the leaders that have committed nothing since its start.
    pub(super) fn thaw(&self) -> Vec<Report> {
        // A second call could end the freeze of another attempt.
        let is_first = !self.is_thawed.swap(true, Ordering::SeqCst);
        let mut reports = Vec::new();
        let mut rest: VecDeque<_> = self.leaders().collect();
        while let Some((key, leader)) = rest.pop_front() {
            // A replica that waits for the disk must not keep the others frozen.
            if !rest.is_empty() && self.host.is_busy(&leader.handle) {
                rest.push_back((key, leader));
                continue;
            }
            let has_deferred = self.host.lock(&leader.handle, |replica| {
                reports.extend(leader.frozen.get().and_then(|(it, _)| report(*key, *it, replica)));
                Some(is_first && !replica.thaw_if_idle())
            });
            if has_deferred == Some(true) {
                self.host.thaw(&leader.handle);
            }
        }
        if is_first && let Some(on_thawed) = self.on_thawed.lock().take() {
            on_thawed();
        }
        reports
    }

    /// Uploads the logs up to `cut`. The result is in [`Self::progress`].
    pub(super) async fn upload(
        self: Arc<Self>,
        prefix: String,
        cut: Vec<(PartitionKey, Position)>,
        key: Option<StoreKeyId>,
        pack_bytes: usize,
    ) {
        let attempt = self.clone();
        let wanted = cut.clone();
        let result = match unblock(&*self.host, move || attempt.sources(&wanted)).await {
            Ok(sources) => self.put_all(Packer::new(prefix, pack_bytes, sources), key).await,
            Err(error) => Err(error.into()),
        };
        let Uploaded { saved, failed, is_done, .. } = &mut *self.progress.lock();
        if let Err(error) = result {
            let known: HashSet<_> = failed.iter().map(|it| it.0).chain(saved.clone()).collect();
            let rest = cut.iter().filter(|(key, _)| !known.contains(key));
            failed.extend(rest.map(|(key, _)| (*key, error.to_string())));
        }
        *is_done = true;
    }

    /// The logs that have something to upload. Records the result for the others, and releases them.
    fn sources(&self, cut: &[(PartitionKey, Position)]) -> Vec<(PartitionKey, Source)> {
        let mut sources = Vec::new();
        for (key, position) in cut {
            match self.source(*key, position) {
                Ok(source) if source.is_empty() => self.progress.lock().saved.push(*key),
                Ok(source) => sources.push((*key, source)),
                Err(error) => self.fail(*key, &error),
            }
        }
        let needed: HashSet<_> = sources.iter().map(|(key, _)| *key).collect();
        for (_, leader) in self.leaders().filter(|(key, _)| !needed.contains(*key)) {
            self.release(leader);
        }
        sources
    }

    fn source(&self, key: PartitionKey, position: &Position) -> Result<Source, AgentError> {
        let leader = self.leader(key).ok_or(AgentError::Changed)?;
        let frozen = leader.frozen.get().filter(|(frozen, _)| frozen == position);
        let (_, view) = frozen.ok_or(AgentError::Changed)?;
        let source = leader.source.lock().take().ok_or(AgentError::Changed)??;
        Ok(source.with_references(&view.remote, leader.referenced).with_entries(view)?)
    }

    async fn put_all(
        self: &Arc<Self>,
        packer: Packer,
        key: Option<StoreKeyId>,
    ) -> Result<(), AgentError> {
        if packer.is_empty() {
            return Ok(());
        }
        self.progress.lock().total_bytes = packer.estimated_bytes();
        let store = self.host.store()?;
        let cipher = store.keyring().cipher(key).map_err(StoreError::from)?;
        // This detects a wrong URL or a directory that is not mounted on this node.
        store.head(CLUSTER).await?;
        let attempt = self.clone();
        let mut stored =
            stream::try_unfold(packer, move |packer| attempt.clone().fill(packer, cipher.clone()))
                .map_ok(move |filled| put(store.clone(), filled))
                .try_buffered(PACKS_MAX)
                .boxed();
        while let Some(Filled { pack, finished, .. }) = stored.try_next().await? {
            // The pack comes first, so that no response has a saved partition without all its pieces.
            self.progress.lock().packs.extend(pack);
            for (key, result) in finished {
                match result {
                    Ok(()) => self.progress.lock().saved.push(key),
                    Err(error) => self.fail(key, &error.into()),
                }
            }
        }
        Ok(())
    }

    /// Fills and encrypts the next pack, and releases the logs that end in it.
    async fn fill(
        self: Arc<Self>,
        mut packer: Packer,
        cipher: Cipher,
    ) -> Result<Option<(Filled, Packer)>, AgentError> {
        if packer.is_empty() {
            return Ok(None);
        }
        if self.is_ended.load(Ordering::SeqCst) {
            return Err(AgentError::Unknown);
        }
        let host = self.host.clone();
        let (filled, packer) =
            unblock(host.background(), move || (packer.fill(&cipher), packer)).await?;
        let release = move || {
            for leader in filled.finished.iter().filter_map(|(key, _)| self.leader(*key)) {
                self.release(leader);
            }
            Some((filled, packer))
        };
        Ok(unblock(&*host, release).await?)
    }

    fn fail(&self, key: PartitionKey, error: &AgentError) {
        if let (AgentError::Read(error), Some(leader)) = (error, self.leader(key))
            && error.is_damage()
        {
            self.host.on_damage(&leader.handle, &error.to_string());
        }
        self.progress.lock().failed.push((key, error.to_string()));
    }

    /// The state of the upload, without the first `known_packs`.
    pub(super) fn progress(&self, known_packs: usize) -> Uploaded {
        let progress = self.progress.lock();
        Uploaded {
            packs: progress.packs.iter().skip(known_packs).cloned().collect(),
            saved: progress.saved.clone(),
            failed: progress.failed.clone(),
            ..*progress
        }
    }

    /// Stops the upload, and releases all logs. Blocks on the disk.
    pub(super) fn end(&self) {
        self.is_ended.store(true, Ordering::SeqCst);
        for (_, leader) in self.leaders() {
            self.release(leader);
        }
    }

    fn release(&self, leader: &Leader<H::Handle>) {
        self.host.lock(&leader.handle, |it| it.with_log(|log| log.release_for(self.holder)));
    }
}

async fn put(store: Arc<dyn Store>, mut filled: Filled) -> Result<Filled, AgentError> {
    let data = std::mem::take(&mut filled.data);
    if let Some(pack) = &filled.pack {
        let stored = store.put(&pack.name, data).await;
        if !planted(Bug::ManifestBeforePacks) {
            stored?;
        }
    }
    Ok(filled)
}

/// The position of a leader that has committed an entry of its own term.
fn position_of<W>(replica: &Replica<W>) -> Option<Position> {
    let log = replica.group().filter(|group| group.is_confirmed())?.log();
    Some(Position {
        index: log.committed(),
        epoch: replica.leading()?,
        end_offset: log.high_watermark(),
        log_start: log.state().log_start.offset,
        last_segment: None,
    })
}

/// The report of a leader that is still at `position`.
fn report<W>(key: PartitionKey, position: Position, replica: &Replica<W>) -> Option<Report> {
    let now = position_of(replica)?;
    if (now.index, now.epoch) != (position.index, position.epoch) && !planted(Bug::CutWithoutFreeze)
    {
        return None;
    }
    let members = replica.membership();
    Some(Report {
        key,
        leader: replica.id(),
        position,
        voters: members.voters,
        outgoing: members.outgoing,
    })
}
