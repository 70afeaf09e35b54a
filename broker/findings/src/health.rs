//! The problems that a node reports about itself, on `/health` and in its statistics.

use serde::{Deserialize, Serialize};

/// How the line about abandoned replicas begins. Before cluster version 6, only this distinguishes it from
/// other problems of the kind [`ProblemKind::DamagedRecords`].
pub const ABANDONED_LINE_START: &str = "the data directory has ";

/// How a line of the kind [`ProblemKind::NodesMissing`] begins if it concerns the cluster's metadata.
pub const METADATA_LINE_START: &str = "the metadata has no leader";

/// How the line of a [`ProblemKind::ReplicatedDamage`] ends. Before cluster version 6, only this
/// distinguishes it from other problems of the kind [`ProblemKind::Damage`].
pub const REPLICATED_LINE_END: &str = "; that partition has other replicas";

/// How such a line ends if the only replica has no log, because lost metadata may have deleted it.
pub const DELETED_LINE_END: &str = "run `vltava cluster recover`";
/// The line of a [`ProblemKind::DiskFailed`] that free space does not end.
pub const DISK_OFFLINE_LINE: &str = "the disk has failed, and is offline until the node restarts";
/// The beginning of the line of a [`ProblemKind::WorkFailing`] about a shortage of memory, or long waits.
pub const MEMORY_LINE_START: &str = "this node needs more memory";
/// The beginning of the line of a [`ProblemKind::WorkFailing`] about the node's limit on producers.
pub const PRODUCERS_LINE_START: &str = "this node has too many producers";
/// The beginning of the line of a [`ProblemKind::WorkFailing`] about checkpoints that do not advance.
pub const CHECKPOINT_LINE_START: &str = "the state of pipelines cannot be saved";

/// One problem of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HealthProblem {
    pub kind: ProblemKind,
    /// The description, in one line.
    pub line: String,
}

impl HealthProblem {
    /// The kind that the problem has from cluster version 6 on. Before that, nodes send only the kinds and
    /// fields of release 1.0, which shows an unknown kind as critical, and rejects an unknown field.
    pub(crate) fn exact_kind(&self) -> ProblemKind {
        match self.kind {
            ProblemKind::DamagedRecords if self.line.starts_with(ABANDONED_LINE_START) => {
                ProblemKind::ReplicasAbandoned
            }
            ProblemKind::Damage if self.line.ends_with(REPLICATED_LINE_END) => {
                ProblemKind::ReplicatedDamage
            }
            kind => kind,
        }
    }
}

/// The kind of a problem, which decides what to recommend.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemKind {
    /// The node cannot apply the cluster's metadata.
    Metadata,
    /// Other nodes reject this one.
    RejectedByPeers,
    /// Too many nodes are down.
    NodesMissing,
    /// The disk is full.
    DiskFull,
    /// The disk returns errors, or has stalled.
    DiskFailed,
    /// Data on the disk is damaged.
    Damage,
    /// Some records of a partition are damaged. It stays in service.
    DamagedRecords,
    /// A newer version has written data on the disk.
    NewerData,
    /// Partitions are out of service until they are refilled, or until a restart.
    OutOfService,
    /// Consumer groups or transactions are unavailable.
    Coordinators,
    /// Retries of old batches may be duplicated.
    ProducersLost,
    /// The node is close to its partition limit.
    NearPartitionLimit,
    /// Some nodes do not use TLS for their links.
    LinksWithoutTls,
    /// The secrets or the store's key in use are not those of the file, or the node cannot issue its
    /// certificate.
    SecurityFiles,
    /// The certificate lacks a host that clients are given.
    CertificateName,
    /// The node's certificate, or that of its issuer, is expired or not yet valid.
    CertificateInvalid,
    /// A certificate is close to its expiry, or one that is not essential has expired.
    CertificateExpiring,
    /// A keystore or a truststore has changed, and cannot be used.
    CertificateNotReloaded,
    /// The node keeps replicas that the cluster no longer uses, and that may be the last copy. It is
    /// reported from cluster version 6 on.
    ReplicasAbandoned,
    /// Background work, such as a compaction, keeps failing. It is reported from cluster version 6 on.
    WorkFailing,
    /// Like [`Self::Damage`], in a partition that has other replicas. It is reported from cluster version 6
    /// on.
    ReplicatedDamage,
    /// Retention and compaction of topics are paused after a loss of metadata. It is reported from cluster
    /// version 6 on.
    CleanupPaused,
    /// Reported by a newer node.
    #[serde(other)]
    Other,
}

impl ProblemKind {
    /// Whether the node still serves clients. A load balancer should keep using it, and a restart would not
    /// help.
    pub fn is_warning(self) -> bool {
        matches!(
            self,
            Self::DamagedRecords
                | Self::ProducersLost
                | Self::ReplicasAbandoned
                | Self::WorkFailing
                | Self::CleanupPaused
                | Self::NearPartitionLimit
                | Self::LinksWithoutTls
                | Self::SecurityFiles
                | Self::CertificateName
                | Self::CertificateExpiring
                | Self::CertificateNotReloaded
        )
    }
}
