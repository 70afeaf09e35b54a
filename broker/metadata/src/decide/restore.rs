//! Decisions on a [restore](crate::restore), and on the other changes that are allowed meanwhile.
//!
//! The *source* is the cluster that has written the restore point, and the *target* is this one.
//!
//! **Invariant:** in [`Phase::Loading`], all topics are those of the source, and each partition has one
//! replica, which is its founder.

use super::{Balance, ControlError, Decision};
use crate::config::BrokerConfig;
use crate::image::MetadataImage;
use crate::records::MetadataRecord;
use crate::restore::{Phase, Restore};

mod merge;
mod source;

pub use super::balance::unfilled_partitions;
pub use merge::{is_selected, sentence};
pub use source::Source;

/// Starts a restore with its [`plan`].
pub fn start(
    image: &MetadataImage,
    restore: Restore,
    source: &Source,
    config: &BrokerConfig,
    balance: &Balance,
) -> Decision<()> {
    let restore = plan(image, restore, source, config, balance)?;
    Ok((Some(MetadataRecord::Restore { state: Some(restore) }), ()))
}

/// Sets the first phase of a restore, and adds to its notes. Rejects it if its [`import`] would fail.
pub fn plan(
    image: &MetadataImage,
    restore: Restore,
    source: &Source,
    config: &BrokerConfig,
    balance: &Balance,
) -> Result<Restore, ControlError> {
    check_target(image, &source.image)?;
    for name in restore.topics.iter().flatten() {
        if source.image.topic(name).is_none_or(|topic| topic.kind().belongs_to_pipeline()) {
            return Err(rejection(format!(
                "the restore point has no data topic {name:?}; if it was deleted, choose an earlier \
                 point with --at"
            )));
        }
    }
    let mut restore = Restore { phase: Phase::Importing, ..restore };
    let notes = merge::merge(image, &restore, source, config, balance)?.notes;
    restore.notes.extend(notes);
    Ok(restore)
}

/// Imports the metadata of the source, and enters [`Phase::Loading`] with the last record. If only some of
/// the records are committed, the next call continues from there. In any other phase, it changes nothing.
pub fn import(
    image: &MetadataImage,
    source: &Source,
    config: &BrokerConfig,
    balance: &Balance,
) -> Vec<Decision<()>> {
    let Some(restore) = image.restore.as_deref().filter(|it| it.phase == Phase::Importing) else {
        return Vec::new();
    };
    match merge::merge(image, restore, source, config, balance) {
        Ok(merged) => merged.records.into_iter().map(|record| Ok((Some(record), ()))).collect(),
        Err(error) => vec![Err(error)],
    }
}

/// Ends [`Phase::Loading`] or [`Phase::Recovering`], whose work the caller has found `completed`. It changes
/// nothing if the restore is in another phase by now.
pub fn advance(image: &MetadataImage, completed: Phase) -> Option<MetadataRecord> {
    let restore = image.restore.as_deref().filter(|it| it.phase == completed)?;
    match completed {
        Phase::Loading => Some(in_phase(restore, Phase::Recovering)),
        Phase::Recovering => Some(in_phase(restore, Phase::Ready)),
        Phase::Importing | Phase::Ready => None,
    }
}

/// Puts the restored cluster into service.
pub fn finish(image: &MetadataImage) -> Decision<()> {
    match image.restore.as_ref().map(|restore| restore.phase) {
        Some(Phase::Ready) => Ok((Some(MetadataRecord::Restore { state: None }), ())),
        Some(_) => Err(rejection("the restore is not ready yet: see `vltava restore status`")),
        None => Err(rejection("no restore is in progress")),
    }
}

/// Rejects the records of a change that must wait for a later phase of the restore.
pub fn check_allowed(
    image: &MetadataImage,
    records: &[MetadataRecord],
) -> Result<(), ControlError> {
    let is_own = matches!(records.last(), Some(MetadataRecord::Restore { .. }));
    if !is_own && records.iter().any(|record| image.is_restoring_before(allowed_from(record))) {
        return Err(ControlError::Restoring);
    }
    Ok(())
}

/// The first phase in which a change may have this record.
fn allowed_from(record: &MetadataRecord) -> Phase {
    use MetadataRecord as Record;
    match record {
        // Nodes must be able to start, and may create the first user then.
        Record::Version { .. }
        | Record::Broker { .. }
        | Record::BrokerRemoved { .. }
        | Record::Controllers { .. }
        | Record::Started { .. }
        | Record::User { .. }
        | Record::LoginSecret(_)
        | Record::Audit { .. }
        | Record::Restore { .. } => Phase::Importing,
        // A move would copy a log that is not loaded. Audit events wait for the restored topic.
        Record::Replicas { .. } | Record::AuditCopied { .. } => Phase::Recovering,
        // Until then all topics are restored ones, so nodes know that no founder may start empty.
        Record::Topic { .. }
        | Record::Partitions { .. }
        | Record::TopicDeleted { .. }
        | Record::Statement { .. }
        | Record::View { .. }
        | Record::ViewsDropped(_) => Phase::Ready,
        // Anything else could conflict with the import, or use an id that the source has assigned.
        _ => Phase::Loading,
    }
}

/// Rejects a target that has anything to lose, or ids that could be mistaken for those of the source.
fn check_target(image: &MetadataImage, source: &MetadataImage) -> Result<(), ControlError> {
    if image.is_restoring() {
        return Err(rejection("a restore is already in progress: see `vltava restore status`"));
    }
    if image.version < source.version {
        return Err(rejection(format!(
            "the restore point requires cluster version {}: upgrade all nodes, then run \
             `vltava cluster finalize`",
            source.version
        )));
    }
    if image.cluster_id == source.cluster_id {
        return Err(rejection(
            "this cluster has written the restore point: restore into a new cluster. If this is the \
             new one, --from must end with the id of the original",
        ));
    }
    let reason = if let Some(topic) = image.topics().find(|topic| !topic.kind().is_internal()) {
        format!("has the topic {}", topic.name)
    } else if let Some(name) = image.statements.keys().next() {
        format!("has the pipeline {name}")
    } else if let Some((_, view)) = image.views.all().next() {
        format!("has the view {}", view.name)
    } else if image.topics().any(|topic| source.topic_by_id(topic.id).is_some())
        || source.topics().any(|topic| image.purging.contains(&topic.id))
    {
        "has been restored before".to_owned()
    } else if image.highest_schema_id > 0 {
        "has assigned schema ids".to_owned()
    } else if image.next_producer_id > 0 {
        // Nodes and clients still hold these ids. Their records could be dropped as duplicates.
        "has assigned producer ids".to_owned()
    } else {
        return Ok(());
    };
    Err(rejection(format!(
        "this cluster {reason}: restore into a new cluster that no producer or pipeline has used"
    )))
}

fn in_phase(restore: &Restore, phase: Phase) -> MetadataRecord {
    MetadataRecord::Restore { state: Some(Restore { phase, ..restore.clone() }) }
}

fn rejection(reason: impl Into<String>) -> ControlError {
    ControlError::Request(reason.into())
}

fn unusable(reason: impl std::fmt::Display) -> ControlError {
    rejection(format!("cannot import the metadata of the restore point: {reason}"))
}

#[cfg(test)]
mod tests;
