//! The table of rules: the name, the possible levels and the meaning of each.

use serde::{Deserialize, Serialize};

use super::Level;

macro_rules! rules {
    ($($name:ident [$($level:ident),+]: $description:literal,)*) => {
        /// The rule that produced a finding. Findings of the same level are sorted in this order: losses
        /// first, and causes before their effects.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
        pub enum Rule {
            $(#[doc = $description] $name,)*
            /// A rule of a newer node.
            #[serde(other)]
            Other,
        }

        impl Rule {
            /// All rules in their order, without [`Rule::Other`].
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The name in alerts, metrics and JSON, such as `GroupStuck`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                    Self::Other => "Other",
                }
            }

            /// The levels that a finding of this rule can have, the most urgent one first.
            pub const fn levels(self) -> &'static [Level] {
                match self {
                    $(Self::$name => &[$(Level::$level),+],)*
                    Self::Other => &[Level::Critical, Level::Warning, Level::Info],
                }
            }

            /// What a finding of this rule means: one sentence, in Markdown.
            pub const fn description(self) -> &'static str {
                match self {
                    $(Self::$name => $description,)*
                    Self::Other => "A newer node reports a finding that this version does not know.",
                }
            }
        }
    };
}

rules! {
    RecordsMissed [Critical, Warning, Info]:
        "Records were deleted before a group or a pipeline read them, or were lost after a \
         pipeline had read them, or a pipeline's input was created again. The finding stays for a day; a \
         pipeline's ends when its node restarts. One offset of a partition is only a remark, because it may \
         have been a transaction marker.",
    QueuedRecordsDeleted [Critical]:
        "Records were deleted while they waited in a share group.",
    SetAsideRecordsDropped [Warning]:
        "A share group can no longer redrive records that it had set aside.",
    RecordsAtRisk [Warning, Info]:
        "Retention is about to delete records that a group, or a paused or stopped pipeline, has not read.",
    RecordsRefused [Critical, Info]:
        "The broker rejects the records of a producer, for a reason that a retry does not fix. The \
         finding is a remark until the third rejection.",
    WritesDenied [Info]:
        "A user writes to a topic without permission to do so.",
    RecordsNotJson [Info]:
        "A producer writes records that are not JSON to a topic whose other records are.",
    RecordsWithoutSchema [Warning]:
        "Records of a topic name a schema that the registry does not have, so consumers cannot decode \
         them. A sample of each partition is checked about once a minute.",
    DataDamaged [Critical, Warning]:
        "A log on the disk of a node is damaged. The finding is a warning if the partition stays \
         in service.",
    RemoteObjectUnreadable [Critical]:
        "An object of a tiered topic is missing or corrupt. Replicas keep their records of it, so the \
         partition rejects records while one of their disks is nearly full. The finding ends when the \
         object is put back or uploaded again, its records expire, or its loss is accepted. \
         A restarted node must find the object again.",
    ReplicasAbandoned [Warning]:
        "A node keeps replicas that the cluster no longer uses, usually after a recovery. They may have \
         the only copy of some records. The finding ends when an operator deletes their directories.",
    DiskFailing [Critical]:
        "The disk of a node returns errors, or has stalled.",
    DiskFull [Critical]:
        "The disk of a node is full, so the node accepts no records.",
    DiskFilling [Warning, Info]:
        "Less than 5 % of the disk of a node is free, or its topics will fill it within 12 hours. \
         If they will fill it within two days, the finding is a remark.",
    CompactionBlocked [Warning]:
        "A node has too little disk space to compact a partition, so the partition keeps growing.",
    ReplicaBlocked [Warning]:
        "A node has too little disk space to copy a partition, so its replica stays out of sync.",
    NodesMissing [Critical]:
        "The metadata or some partitions cannot elect a leader, usually because too many nodes are \
         down. This finding replaces `NodeDown` and `PartitionsLeaderless`.",
    NodeDown [Warning, Info]:
        "No other node reaches a node, or it does not respond to checks. For \
         `findings.restart.grace.ms` after a clean shutdown, this is only a remark.",
    LinkDown [Warning]:
        "Two nodes are running, but cannot reach each other.",
    PartitionsLeaderless [Critical]:
        "Partitions have had no leader for longer than an election takes, so clients cannot use \
         them. This finding replaces `NodeDown`.",
    CertificateInvalid [Critical]:
        "The certificate of a node, or that of its issuer, is expired or not yet valid, so clients cannot \
         connect with TLS.",
    CertificateNotReloaded [Warning]:
        "A keystore or a truststore has changed and cannot be used. The node keeps the previous one.",
    CertificateExpiring [Warning]:
        "A certificate of a node, of its chain or of its truststore has less than 30 days and less than a \
         quarter of its lifetime left.",
    NodeProblem [Critical, Warning]:
        "A node reports a problem on `/health` that no other rule covers, or its clock differs from the \
         majority's.",
    IdentityProviderUnavailable [Critical, Warning]:
        "A node cannot fetch the identity provider's keys. Tokens with a key that it does not have \
         cannot be verified.",
    RestoreUnfinished [Critical, Warning]:
        "A restore is running, or waits for `vltava restore finish`, so the cluster accepts no records. The \
         finding is critical while the restore fails on a node.",
    StoreOwnerConflict [Critical]:
        "A copy of the cluster has written to the same store, so backups and deletions have stopped. This \
         finding replaces `BackupOverdue` and `RemoteDeletionFailing`.",
    UploadsStalled [Warning, Info]:
        "Uploads of a tiered topic have failed for two minutes, so its records fill the disks. After 10 \
         seconds, or if they have waited two minutes for a transaction or their turn, the finding is a remark.",
    DownloadsFailing [Warning, Info]:
        "The downloads of remote records have failed on a node for two minutes. Before that, the finding is \
         a remark. That includes the checks before local retention, which is paused meanwhile.",
    RemoteDeletionFailing [Warning, Info]:
        "Expired records of tiered topics cannot be deleted from the store, or the store is unavailable. The \
         finding is a remark until retries have failed too, unless the metadata leader has never reached it.",
    SegmentsNotEncrypted [Info]:
        "The cluster has a key, but still has remote segments from before that. They are not authenticated.",
    RemoteRecordsStranded [Info]:
        "The store has objects from before a partition restarted empty. Only a restore can read them.",
    StorePrefixesUnknown [Info]:
        "The store has objects under `data/` that belong to no tiered topic. They are never deleted.",
    BackupDamaged [Warning]:
        "Objects of the newest backup were missing or unreadable, so a full backup was started. The finding \
         stays for a day, or until the node that has found the damage stops.",
    BackupOverdue [Warning, Info]:
        "The newest complete restore point is older than three times `backup.interval.ms`, or there is \
         none, or its age is unknown. A failed backup is a remark at first, and a warning after three \
         attempts, or when its point is 10 minutes late.",
    BackupsNotExpiring [Warning]:
        "Restore points that are older than `backup.retention.ms` cannot be deleted from the store.",
    TopicsNotBackedUp [Info]:
        "Topics have `backup.enable=false`, or are tiered while periodic backups are off. The finding opens \
         no alert.",
    AclsNotEnforced [Info]:
        "The cluster has ACLs, for example from a restore, but the node has no authorizer. The finding opens \
         no alert.",
    AuditEventsDropped [Warning]:
        "Events are missing from the audit log, because a node had more events than it could queue \
         or count. The finding stays for a day, or until that node restarts.",
    AuditLogStalled [Warning, Info]:
        "A node has been unable to write to the audit log for a minute.",
    WebhookFailing [Warning]:
        "The webhook does not accept alerts, or its file cannot be read. The alerts are sent again \
         until the webhook accepts them.",
    NodeCatchingUp [Info]:
        "A node is up, but some of its replicas are not in sync.",
    RedundancyLow [Info]:
        "Partitions have only one or two replicas, although the cluster has more nodes. They cannot \
         accept records while one of their nodes is down.",
    RegistryNotLoaded [Critical]:
        "A node cannot load the schema registry from the topic `_schemas`.",
    RegistryRecordsSkipped [Info]:
        "The topic `_schemas` has records that the schema registry cannot use, usually from another \
         registry that it follows.",
    ValidationBlocked [Critical, Info]:
        "A topic has not accepted the records of a producer for more than 10 seconds, because \
         their schemas cannot be checked. The producer retries.",
    TransactionStuck [Critical, Info]:
        "A transaction was decided, but its markers cannot be written to all of its partitions.",
    TransactionOpen [Warning, Info]:
        "A transaction blocks consumers with `read_committed`, and its producer has written \
         nothing for 80 seconds. For any other transaction that has been open for over a minute, \
         the finding is a remark.",
    PipelineStopped [Critical]:
        "A pipeline has stopped because of an error, and waits for an operator to resume it.",
    PipelineNotOnLeader [Warning]:
        "Tasks of a pipeline do not run, because the nodes that lead their partitions do not have the \
         pipeline.",
    WorkerUnavailable [Warning, Info]:
        "A pipeline has been unable to call a worker for 45 seconds: the worker is down, rejects \
         calls, does not exist, or is not allowed. No record fails. After 10 seconds, the finding \
         is a remark.",
    WorkerFailing [Warning, Info]:
        "A worker has been failing the calls of a pipeline, or one of its events, for 45 seconds. \
         After 10 seconds, the finding is a remark.",
    WorkerSlow [Warning, Info]:
        "An event has had no response from a worker for 45 seconds. After 10 seconds, or if an \
         inbox is full and has events of that age, the finding is a remark.",
    PipelineWaits [Warning, Info]:
        "Tasks of a pipeline have been unable to continue for 45 seconds. After 10 seconds, or if \
         an open transaction or a worker explains the wait, the finding is a remark. It is also reported \
         if the windows of a SQL pipeline wait for the first record of a partition, and as a remark if \
         it needs a higher value of the option `partitions`.",
    PipelineHangs [Warning]:
        "The code of a pipeline has been processing the same records for more than 10 seconds.",
    PipelineOffsetsBlocked [Critical]:
        "A pipeline cannot commit its offsets, because consumers have joined the group with its \
         name.",
    PipelineOutOfOrder [Info]:
        "Records reach a pattern or `in_order` after newer records of their key, too late to be \
         sorted.",
    PipelineNotCopartitioned [Warning]:
        "Records with equal keys reach an operator of a pipeline from different partitions.",
    PipelineFieldChanged [Warning]:
        "A field that a SQL pipeline reads is NULL or missing far more often than before, or has another \
         type. The finding stays until that ends or the pipeline restarts, for at most a day.",
    PipelineJoinDrops [Warning, Info]:
        "A join with a table finds no row for far more of its records than before, and drops them. The \
         finding stays until that ends or the pipeline restarts, for at most a day. It is also reported \
         for a join in SQL that has never matched, as a remark below 100 rows. That one remains after a \
         restart.",
    PipelineTableChanged [Warning]:
        "The output topic of a SQL pipeline over tables was deleted or has got more partitions, so rows \
         are missing or in the wrong partitions. The finding stays until `REBUILD` has corrected them. It is \
         also reported if a SQL pipeline reads the table of one that was dropped.",
    PipelinePlanOutdated [Info]:
        "A SQL pipeline over tables has the plan of release 1.0, whose results can depend on the history \
         of its inputs. `REBUILD` gives it the current plan.",
    PipelineKeysNotDecoded [Warning]:
        "A schema for the keys of an input was registered after a SQL pipeline was created, so the \
         pipeline does not decode the keys. Each partition is checked about once a minute.",
    SchemaMeaningChanged [Warning]:
        "A new version of a subject has changed a unit or a scale, which compatibility levels accept. \
         Consumers may misread values. The finding stays for a day, or until the next version.",
    PipelineRejects [Warning, Info]:
        "A pipeline rejects records, or fails to process them. \
         It is a warning if its dead letters show that its state is at the limit, if a sink rejects them, \
         or while a table in SQL has failing rows.",
    PipelineRecordsLate [Info]:
        "Records arrive too late for a pipeline's windows, so they are missing from the results.",
    UserAtLimit [Warning, Info]:
        "A limit has rejected or delayed requests of a user within the last two minutes, or the \
         user has reached 80 % of a limit.",
    QueueFull [Warning]:
        "So many records wait in a share group that it delivers no new ones.",
    DeadLettersBlocked [Warning]:
        "Records that a share group has set aside cannot be copied to its dead letter topic.",
    QueueKeyFailing [Warning]:
        "The records of one key of a share group have been failing for a minute, so its later ones wait.",
    StreamsGroupNotReady [Warning]:
        "A streams group has been unable to assign tasks for 30 seconds, because topics are missing or have \
         the wrong number of partitions.",
    GroupStuck [Warning]:
        "Records have waited much longer than is usual in their group: a member makes no progress, consumers \
         restart at the same offset, a rebalance does not end, or a service has lost all its members.",
    GroupBehind [Warning]:
        "A group processes fewer records than are written, and its backlog exceeds one minute of \
         input.",
    NoRecentProgress [Info]:
        "Records have waited for 90 seconds, and it is not yet known how often their group commits.",
    NothingCommitted [Info]:
        "A group has had partitions for a minute, but has no committed offset, or none in a partition with \
         records. So its lag is unknown.",
    GroupRebalancing [Info]:
        "One client joins and leaves a group repeatedly, while other members stay.",
    ClientThrottled [Info]:
        "A quota has delayed a client within the last minute, by at least a second in total.",
    TimestampsWrong [Warning, Info]:
        "The timestamps of a producer are consistently wrong: too old, in the future, or in \
         seconds. It is a warning if the event times of a SQL pipeline are in 1970.",
    ClientReconnects [Info]:
        "A client opens new connections repeatedly instead of keeping one.",
    SubjectChurning [Info]:
        "A subject has received at least 10 new versions within the last hour.",
    GroupShared [Info]:
        "Different services use the same group, so each gets only a part of the records.",
    RecordsSetAside [Info]:
        "A share group has set records aside, because they were rejected or failed too often.",
    PartitionsUneven [Info]:
        "One partition of a topic has far more records than the others.",
    PipelineInputRemote [Info]:
        "A pipeline reads an input from other nodes, because topics that it reads together are \
         placed on different nodes.",
    UpgradeNotFinalized [Warning, Info]:
        "A node has been running a newer release for a week, but the cluster version was not \
         finalized. If finalizing was interrupted, the finding is a warning and appears \
         immediately. The same applies, without an alert, while `backup.interval.ms` has no effect.",
    SqlDialectOutdated [Info]:
        "Queries and new statements have dialect 2 of SQL, as after an upgrade, so there are no views. The \
         finding opens no alert.",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_the_serialized_form() {
        for rule in Rule::ALL {
            assert_eq!(serde_json::to_value(rule).unwrap(), rule.name());
        }
    }

    #[test]
    fn rule_of_newer_node_is_read_as_other() {
        assert_eq!(serde_json::from_str::<Rule>(r#""Invented""#).unwrap(), Rule::Other);
    }
}
