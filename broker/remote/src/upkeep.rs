//! What a leader does with existing remote segments: it checks them, copies them from the source of a
//! restore, and accepts their loss. Any replica can build an object again from its own records.

use bytes::Bytes;
use vltava_protocol::ids::Offset;
use vltava_storage::remote_index::{RemoteIndex, RemoteSegment};
use vltava_storage::remote_segment::REMOTE_SEGMENT_BYTES;

use crate::download::{self, DownloadError, fetch};
use crate::lineage::{Lineage, marked};
use crate::names;
use crate::runtime::unblock;
use crate::store::{Store, StoreError, get_content};
use crate::upload::{Leader, put};

/// Why a copy is incomplete, or a loss is not accepted.
#[derive(Debug, thiserror::Error)]
pub enum UpkeepError {
    #[error("this node does not lead the partition")]
    NotLeader,
    #[error("no remote segment contains offset {0}")]
    NotRemote(Offset),
    #[error("a store has an intact copy of {0}, so its records are not lost")]
    Intact(String),
    #[error(
        "the leader still has the records of {0}, so they are not lost; `vltava doctor` says if it cannot \
         upload them again"
    )]
    Local(String),
    #[error("cannot commit the loss: {0}")]
    Commit(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Download(#[from] DownloadError),
}

/// Why a replica has not replaced a missing or corrupt object.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RepairError {
    #[error("it has only a part of the object's records")]
    Incomplete,
    #[error("its records do not give an object with the same size and checksum")]
    Different,
    #[error("it cannot read its log: {0}")]
    Read(String),
    #[error("it cannot confirm that the topic exists: {0}")]
    Unconfirmed(String),
    #[error("the upload has failed: {0}")]
    Upload(String),
}

/// Looks for the oldest object, which a lifecycle rule deletes first, for a random one, and for the `suspect`
/// of an earlier check. Returns the first one that is missing or has a wrong size.
pub async fn check(
    leader: &dyn Leader,
    stores: &Lineage,
    suspect: Option<RemoteSegment>,
) -> Result<Option<(RemoteSegment, DownloadError)>, DownloadError> {
    let index = leader.view().remote;
    let from = |skipped| index.iter_from(Offset::ZERO).skip(skipped).find(|it| !it.is_lost);
    let chosen = [suspect, from(0), from(leader.random() as usize % index.len().max(1))];
    for segment in chosen.into_iter().flatten() {
        if let Err(error) = separate_damage(download::check(stores, leader.key(), &segment).await)?
            && is_needed(leader, segment)
        {
            return Ok(Some((segment, error)));
        }
    }
    Ok(None)
}

/// Copies the segments that the cluster's own store lacks. After a success, no leader of the partition needs
/// the sources again. A missing or corrupt object fails the call, but only after the others are copied.
pub async fn copy(leader: &dyn Leader, stores: &Lineage) -> Result<(), UpkeepError> {
    leader.epoch().ok_or(UpkeepError::NotLeader)?;
    let key = leader.key();
    let segments: Vec<_> = leader.view().remote.iter_from(Offset::ZERO).collect();
    if segments.is_empty() {
        return Ok(());
    }
    let own = marked(leader.store()).await?;
    let sources = Lineage(stores.0.iter().skip(1).cloned().collect());
    let listed = own.list(&names::partition(key)).await?;
    let mut result = Ok(());
    for segment in segments {
        let name = names::segment(key, &segment);
        let bytes = download::object_bytes(&segment);
        let is_listed = listed.get(&name) == Some(&bytes);
        if !is_needed(leader, segment) || is_listed && is_own(&*own, &name, &segment).await? {
            continue;
        }
        let _turn = leader.reserve(bytes).await;
        leader.epoch().ok_or(UpkeepError::NotLeader)?;
        // The listing may be stale.
        if !is_listed
            && own.head(&name).await == Ok(bytes)
            && is_own(&*own, &name, &segment).await?
        {
            continue;
        }
        match separate_damage(fetch(&sources, key, &segment).await)? {
            Ok(data) => {
                put(leader, &*own, &segment, data).await?;
                download::check(&Lineage(vec![leader.store()]), key, &segment).await?;
            }
            Err(error) => result = result.and(Err(UpkeepError::Download(error))),
        }
    }
    result
}

/// Whether an object is encrypted for this cluster, or not at all. An operator may have copied it from the
/// source.
async fn is_own(
    store: &dyn Store,
    name: &str,
    segment: &RemoteSegment,
) -> Result<bool, StoreError> {
    let cipher = store.keyring().cipher(segment.key)?;
    Ok(segment.key.is_none()
        || get_content(store, &cipher, name, 0..1, segment.bytes.into()).await?.is_some())
}

/// Gives up the records of the segment that contains `offset`, and returns it. Each of the `stores` must
/// confirm that it has no intact copy. They must come from the newest metadata.
pub async fn accept_loss(
    leader: &dyn Leader,
    stores: &Lineage,
    offset: Offset,
) -> Result<RemoteSegment, UpkeepError> {
    leader.epoch().ok_or(UpkeepError::NotLeader)?;
    let segment = leader.view().remote.find(offset).ok_or(UpkeepError::NotRemote(offset))?;
    if segment.is_lost {
        return Ok(segment);
    }
    // The own store comes last, because the copy may bring the object there meanwhile.
    for store in stores.0.iter().rev() {
        let only = Lineage(vec![store.clone()]);
        if separate_damage(fetch(&only, leader.key(), &segment).await)?.is_ok() {
            return Err(UpkeepError::Intact(names::segment(leader.key(), &segment)));
        }
    }
    if can_rebuild(leader, segment).await {
        return Err(UpkeepError::Local(names::segment(leader.key(), &segment)));
    }
    let lost = RemoteSegment { is_lost: true, ..segment };
    leader.commit(lost).await.map_err(UpkeepError::Commit)?;
    Ok(lost)
}

/// Whether the records of a replica give the object of a segment again. That needs its key.
pub async fn can_rebuild(replica: &dyn Leader, segment: RemoteSegment) -> bool {
    let keys = replica.store().map_or_default(|store| store.keyring().keys);
    if segment.key.is_some_and(|key| keys.is_lost(key)) {
        return false;
    }
    let _turn = replica.reserve(segment.bytes.into()).await;
    rebuild(replica, segment).await.is_ok()
}

/// Builds the object of a segment from the log of any replica. Different bytes never get the same name, so it
/// fails unless the size and the checksum equal those in the index.
pub(crate) async fn rebuild(
    replica: &dyn Leader,
    segment: RemoteSegment,
) -> Result<Bytes, RepairError> {
    let mut view = replica.view();
    let start = segment.base_offset;
    // A local segment keeps its records before the log start, but a compacted part may not.
    let is_deleted = start < view.log_start_offset.min(view.compacted_end);
    view.log_start_offset = start;
    if is_deleted || view.local_start() > start {
        return Err(RepairError::Incomplete);
    }
    // In this view, exactly the offsets of the segment wait for their upload.
    (view.remote, view.last_stable_offset) = (RemoteIndex::default(), segment.end_offset);
    let built = unblock(replica, move || view.build_remote(REMOTE_SEGMENT_BYTES)).await;
    let built = built.map_err(|error| RepairError::Read(error.to_string()))?;
    let object = built.map_err(|error| {
        if error.is_damage() && replica.view().local_start() <= start {
            replica.on_damage(&error.to_string());
        }
        RepairError::Read(error.to_string())
    })?;
    let expected = (segment.end_offset, segment.bytes as usize, segment.crc);
    let object = object.filter(|it| (it.end_offset, it.data.len(), it.crc) == expected);
    object.map(|it| it.data).ok_or(RepairError::Different)
}

/// Moves a missing or corrupt object to the inner result. The outer error says nothing about the object.
pub(crate) fn separate_damage<T>(
    result: Result<T, DownloadError>,
) -> Result<Result<T, DownloadError>, DownloadError> {
    match result {
        Ok(_) | Err(DownloadError::Missing(_) | DownloadError::Corrupt(..)) => Ok(result),
        Err(error) => Err(error),
    }
}

fn is_needed(leader: &dyn Leader, segment: RemoteSegment) -> bool {
    !segment.is_lost && leader.view().remote.find(Offset(segment.end_offset.0 - 1)) == Some(segment)
}
