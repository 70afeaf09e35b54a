//! Uploads, downloads and deletions that fail, and objects that are missing or unused. All nodes use one
//! store, so each finding is about the cluster, and names its worst case.

use super::backups::finding;
use super::{Commands, Finding, Level, Rule, Step};
use crate::stats::backups::coordinator;
use crate::stats::tiering::{DeletionStats, TieringStats};
use crate::stats::{NodeStats, RecordPosition};
use crate::text::{bytes, duration, list, name, plural, printable};

/// Transfers that fail for this long need a person.
const LASTING_MS: i64 = 120_000;

pub(super) fn all(nodes: &[NodeStats], commands: &Commands) -> Vec<Finding> {
    let mut found = Vec::from_iter(stalled(nodes, commands));
    found.extend(unreadable(nodes, commands));
    found.extend(failing_downloads(nodes));
    found.extend(unencrypted(nodes, commands));
    let coordinator = coordinator(nodes).filter(|it| !it.has_foreign_owner);
    if let Some(deletion) = coordinator.and_then(|it| it.deletion.as_ref()) {
        found.extend(failing_deletion(deletion));
        found.extend(unknown(deletion, commands));
        found.extend(stranded(deletion, commands));
    }
    found
}

fn by_node(nodes: &[NodeStats]) -> impl Iterator<Item = (i32, &TieringStats)> {
    nodes.iter().filter_map(|node| Some((node.node, node.tiering.get()?)))
}

fn stalled(nodes: &[NodeStats], commands: &Commands) -> Option<Finding> {
    let (stall, node) =
        by_node(nodes).filter_map(|(id, it)| Some((it.stall.as_ref()?, id))).max()?;
    let is_lasting = stall.for_ms >= LASTING_MS;
    if !stall.is_failing && !is_lasting {
        return None;
    }
    // The disks of the followers fill too.
    let full = match nodes.iter().filter_map(|it| Some((it.disk.full_in_ms?, it.node))).min() {
        Some((ms, id)) => format!("the disk of node {id} will be full in {}", duration(ms)),
        None => "no disk is expected to be full".to_owned(),
    };
    let cause = format!(
        "Node {node} has uploaded nothing of partition {} of {} for {}: {}. In all partitions, {} are waiting. \
         At the current rate, {full}.",
        stall.partition,
        name(&stall.topic),
        duration(stall.for_ms),
        printable(&stall.cause),
        bytes(by_node(nodes).map(|(_, it)| it.waiting_bytes).sum())
    );
    let partitions: u64 = by_node(nodes).map(|(_, it)| it.stalled_partitions).sum();
    let title = format!("The uploads of {} are stalled", plural(partitions, "partition"));
    let advice = "Fix the cause, or enlarge the disks. These partitions reject records while the disk of one of \
                  their replicas is nearly full. Uploads resume by themselves. To see both tiers:";
    let step = Step::new(advice, commands.about("topic explain", &stall.topic));
    let found = finding(Rule::UploadsStalled, &title, cause, step);
    Some(remark_unless(stall.is_failing && is_lasting, found))
}

fn unencrypted(nodes: &[NodeStats], commands: &Commands) -> Option<Finding> {
    let count: u64 = by_node(nodes).filter_map(|(_, it)| it.unencrypted_segments.get()).sum();
    let title = format!("The store has {} without encryption", plural(count, "remote segment"));
    let cause = "They were uploaded before the cluster had a key. Anyone who can read the store can read their \
                 records, and anyone who can write to it can change them.";
    let advice = "They stay until their records expire. To see the topics:";
    let step = Step::new(advice, commands.plain("topic list"));
    (count > 0).then(|| finding(Rule::SegmentsNotEncrypted, &title, cause.to_owned(), step))
}

fn unreadable(nodes: &[NodeStats], commands: &Commands) -> Option<Finding> {
    let reports = by_node(nodes).filter_map(|(id, it)| Some((id, it.unreadable.first()?)));
    let (node, (position, error)) = reports.min_by_key(|(id, _)| *id)?;
    let RecordPosition { topic, partition, offset } = position;
    let objects = by_node(nodes).flat_map(|(_, it)| &it.unreadable);
    let mut topics: Vec<String> = objects.map(|(it, _)| it.topic.clone()).collect();
    topics.sort_unstable();
    topics.dedup();
    let cause = format!(
        "Node {node} cannot download partition {partition} of {} at offset {offset}: {}. Readers that need \
         the object get an error, and keep their positions. Replicas keep the records that they have of it, \
         so the partition rejects new records while one of their disks is nearly full. Other objects may be \
         affected too. So far, such objects were found in {}.",
        name(topic),
        printable(error),
        list(&topics)
    );
    let advice = "Find out what changes the store, such as a lifecycle rule. Put the object back from an earlier \
                  version or a replica of the bucket. Until then, do not move or replace the replicas, \
                  because they may have the last copy of records. This command only lists the affected offsets:";
    let command = commands.about(&format!("store accept-loss --offset {offset}"), topic);
    let step = Step::new(advice, format!("{command} {partition}"));
    let title = "Records in the object store are missing or corrupt";
    Some(finding(Rule::RemoteObjectUnreadable, title, cause, step))
}

fn failing_downloads(nodes: &[NodeStats]) -> Option<Finding> {
    let outages = by_node(nodes).filter_map(|(id, it)| Some((it.download_outage.as_ref()?, id)));
    let ((for_ms, error), node) = outages.max()?;
    let cause = format!(
        "The last download of node {node} has failed: {}. Local records can still be read.",
        printable(error)
    );
    let step = log_step(
        "Check the store, and the node's settings and credentials. For details, see its log:",
    );
    let found = finding(Rule::DownloadsFailing, "Remote records cannot be downloaded", cause, step);
    Some(remark_unless(*for_ms >= LASTING_MS, found))
}

fn failing_deletion(deletion: &DeletionStats) -> Option<Finding> {
    let cause = format!(
        "A check of the store or a deletion has failed: {}. While the store is unavailable, tiered topics \
         keep all new records on the disks. Records that expire are not deleted from the store.",
        printable(deletion.error.as_ref()?)
    );
    let advice = "Check store.url, the credentials, the permissions to write, list and delete objects, and any \
                  object lock. For details, see the log of the metadata leader:";
    let title = "The object store is unavailable, or cannot be cleaned up";
    let found = finding(Rule::RemoteDeletionFailing, title, cause, log_step(advice));
    Some(remark_unless(deletion.is_lasting, found))
}

fn unknown(deletion: &DeletionStats, commands: &Commands) -> Option<Finding> {
    (!deletion.unknown_prefixes.is_empty()).then(|| {
        let cause = format!("The objects under {} are never deleted.", list(&deletion.unknown_prefixes));
        let advice = "Keep them: after a loss of metadata, they may be the only copy of a topic's records. If a \
                      topic has such an id, set its retention and remote.storage.enable=true again. \
                      To see the topics:";
        let step = Step::new(advice, commands.plain("topic list"));
        finding(Rule::StorePrefixesUnknown, "The store has objects of no tiered topic", cause, step)
    })
}

fn stranded(deletion: &DeletionStats, commands: &Commands) -> Option<Finding> {
    (!deletion.stranded_partitions.is_empty()).then(|| {
        let cause = format!(
            "A recovery has restarted {} empty. Earlier objects of {} stay in the store until their topic is \
             deleted.",
            list(&deletion.stranded_partitions),
            bytes(deletion.stranded_bytes)
        );
        let advice = "To read them, restore a point from before the recovery into another cluster, before that \
                      point expires. To see the topics:";
        let step = Step::new(advice, commands.plain("topic list"));
        finding(Rule::RemoteRecordsStranded, "The store has records of lost partitions", cause, step)
    })
}

fn log_step(advice: &str) -> Step {
    Step::new(advice, "journalctl -u vltava -n 100".to_owned())
}

fn remark_unless(is_urgent: bool, found: Finding) -> Finding {
    if is_urgent { found } else { Finding { level: Level::Info, ..found } }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::ClusterVersion;
    use vltava_protocol::format::Since;

    use super::super::is_backup_undecided;
    use super::super::tests::of_node;
    use super::*;
    use crate::stats::backups::{BackupStats, CoordinatorStats};
    use crate::stats::tiering::UploadStall;

    fn node(tiering: TieringStats) -> NodeStats {
        NodeStats { tiering: Since::new(ClusterVersion::V6, tiering), ..NodeStats::default() }
    }

    /// The leader of the metadata in a cluster without backups.
    fn leader(has_foreign_owner: bool, passes: u64, error: Option<&str>) -> NodeStats {
        let error = error.map(str::to_owned);
        let deletion = Some(DeletionStats { passes, error, ..DeletionStats::default() });
        let coordinator =
            CoordinatorStats { has_foreign_owner, deletion, ..CoordinatorStats::default() };
        let backup = BackupStats { coordinator: Some(coordinator), ..BackupStats::default() };
        NodeStats { backup: Since::new(ClusterVersion::V6, backup), ..NodeStats::default() }
    }

    #[test]
    fn stall_names_its_cause_and_the_disk_that_fills_first() {
        for (is_failing, for_ms, level) in [
            (false, LASTING_MS - 1, None),
            (false, LASTING_MS, Some(Level::Info)),
            (true, LASTING_MS - 1, Some(Level::Info)),
            (true, LASTING_MS, Some(Level::Warning)),
        ] {
            let stall =
                UploadStall { is_failing, for_ms, cause: "503".into(), ..UploadStall::default() };
            let uploader = node(TieringStats { stall: Some(stall), ..TieringStats::default() });
            let mut nodes = [uploader, NodeStats { node: 2, ..NodeStats::default() }];
            (nodes[0].disk.full_in_ms, nodes[1].disk.full_in_ms) = (Some(600_000), Some(60_000));
            let found = all(&nodes, &Commands::default());
            assert_eq!(found.first().map(|it| it.level), level);
            for Finding { cause, .. } in found {
                assert!(
                    cause.contains("503") && cause.contains("node 2 will be full in 1 min"),
                    "{cause}"
                );
            }
        }
    }

    #[test]
    fn unreadable_object_gets_the_command_that_only_prints_a_plan() {
        let position = RecordPosition { topic: "orders".to_owned(), partition: 3, offset: 70 };
        let other = RecordPosition { topic: "refunds".to_owned(), ..RecordPosition::default() };
        let unreadable = vec![(position, String::new()), (other, String::new())];
        let found = of_node(node(TieringStats { unreadable, ..TieringStats::default() }));
        assert_eq!(found[0].steps[0].command, "vltava store accept-loss --offset 70 orders 3");
        assert!(found[0].cause.contains("refunds"));
    }

    #[test]
    fn conflict_of_owners_replaces_the_failing_deletion_also_without_backups() {
        for (stats, expected) in [
            (leader(true, 0, Some("a copy")), Some(Rule::StoreOwnerConflict)),
            (leader(false, 1, Some("403")), Some(Rule::RemoteDeletionFailing)),
            (leader(false, 1, None), None),
        ] {
            assert!(of_node(stats).iter().map(|it| it.rule).eq(expected), "{expected:?}");
        }
    }

    #[test]
    fn alert_about_deletion_ends_only_after_a_pass_that_could_delete() {
        for (passes, error, expected) in [(1, None, true), (2, Some("403"), true), (2, None, false)]
        {
            let nodes = [leader(false, passes, error)];
            assert_eq!(is_backup_undecided(&nodes, Rule::RemoteDeletionFailing), expected);
        }
    }
}
