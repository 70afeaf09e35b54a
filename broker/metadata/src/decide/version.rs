//! Decisions on the cluster version.
//!
//! ```text
//! operator ──▶ can all members? ──▶ each syncs its file `version` ──▶ the record `Version`
//! ```
//!
//! **Invariant:** the directory of every member names at least the version of the cluster. So a build that
//! does not support that version neither starts as a member, nor is admitted as one.
//!
//! The version with which a node has registered proves nothing: it may have been stopped and rolled back.

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::NodeId;
use vltava_storage::node::MetadataReplica;

use super::Decision;
use crate::records::MetadataRecord;
use crate::{ClusterVersion, MetadataImage};

/// Why the cluster version does not change, or a node cannot join.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum VersionRejection {
    /// The request is for another feature, or for a level that does not exist.
    #[error("{0}")]
    Feature(String),
    #[error("cannot lower the cluster version from {current} to {wanted}")]
    Lower { current: ClusterVersion, wanted: ClusterVersion },
    /// Some members did not respond, or do not support the version. Contains the reason of each.
    #[error(
        "cannot finalize cluster version {0}: {1}. All nodes must be running a release that supports \
         it. Nothing was changed"
    )]
    NotReady(ClusterVersion, String),
    /// Some members may have stored the version.
    #[error(
        "finalizing cluster version {0} was interrupted: {1}. Some nodes may already reject an \
         older release: repeat the command when all nodes are running"
    )]
    Interrupted(ClusterVersion, String),
    /// The request has timed out, but the change continues.
    #[error(
        "finalizing cluster version {0} has not finished in time, and may still complete. Some \
         nodes may already reject an older release"
    )]
    Unfinished(ClusterVersion),
    #[error(
        "the cluster has version {current}, and node {node} supports up to {newest}: start it with \
         Vltava {} or later", .current.first_release()
    )]
    OldNode { node: NodeId, newest: ClusterVersion, current: ClusterVersion },
}

impl VersionRejection {
    /// The Kafka error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Feature(_) | Self::Lower { .. } | Self::NotReady(..) => {
                ErrorCode::InvalidUpdateVersion
            }
            Self::Interrupted(..) => ErrorCode::FeatureUpdateFailed,
            Self::Unfinished(_) => ErrorCode::RequestTimedOut,
            Self::OldNode { .. } => ErrorCode::UnsupportedVersion,
        }
    }
}

/// Whether `wanted` is above the version of the cluster. Fails if it is below.
pub fn is_raise(image: &MetadataImage, wanted: ClusterVersion) -> Result<bool, VersionRejection> {
    if wanted < image.version {
        return Err(VersionRejection::Lower { current: image.version, wanted });
    }
    Ok(wanted > image.version)
}

/// Raises the version, after the directories of `prepared` have stored it. Fails if there is another member
/// now.
pub fn finalize(
    image: &MetadataImage,
    version: ClusterVersion,
    prepared: &[MetadataReplica],
) -> Decision<()> {
    if !is_raise(image, version)? {
        return Ok((None, ()));
    }
    let is_prepared = |member: &&MetadataReplica| {
        prepared.iter().any(|it| (it.node, &it.directory_id) == (member.node, &member.directory_id))
    };
    if let Some(new) = image.controllers.members.iter().find(|member| !is_prepared(member)) {
        let reason = format!("node {} has joined meanwhile", new.node);
        return Err(VersionRejection::Interrupted(version, reason).into());
    }
    Ok((Some(MetadataRecord::Version { version }), ()))
}

/// Rejects a node whose `newest` version is below that of the cluster.
pub fn check_joining(
    image: &MetadataImage,
    node: NodeId,
    newest: ClusterVersion,
) -> Result<(), VersionRejection> {
    if newest < image.version {
        return Err(VersionRejection::OldNode { node, newest, current: image.version });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::decide::admit;

    /// A data directory, and the build that runs on it.
    struct Machine {
        stored: ClusterVersion,
        newest: ClusterVersion,
    }

    /// Nodes join, lose their disks and change their builds between any two steps of an operator.
    #[test]
    fn every_member_supports_the_cluster_version_in_random_histories() {
        let (mut raised, mut interrupted) = (0, 0);
        for seed in 0..300 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let mut image = MetadataImage::default();
            let mut machines = BTreeMap::<String, Machine>::new();
            // The wanted version, the members at its beginning, and how many of them have stored it.
            let mut attempt: Option<(ClusterVersion, Vec<MetadataReplica>, usize)> = None;
            for step in 0..60 {
                let (node, version) = (random.random_range(1..=3), random.random_range(5..=7));
                let version = ClusterVersion(version);
                let mut record = None;
                match (random.random_range(0..8), attempt.take()) {
                    (0, kept) => {
                        if check_joining(&image, NodeId(node), version).is_ok() {
                            let directory_id = step.to_string();
                            record =
                                admit(&image, NodeId(node), &directory_id, "", false).unwrap().0;
                            let machine = Machine { stored: image.version, newest: version };
                            machines.insert(directory_id, machine);
                        }
                        attempt = kept;
                    }
                    (1, kept) => {
                        let id = image.controllers.directory_id(NodeId(node)).unwrap_or_default();
                        if let Some(it) = machines.get_mut(id).filter(|it| it.stored <= version) {
                            it.newest = version;
                        }
                        attempt = kept;
                    }
                    (_, None) => attempt = Some((version, image.controllers.members.clone(), 0)),
                    (_, Some((wanted, members, done))) if done < members.len() => {
                        let machine = machines.get_mut(&members[done].directory_id).unwrap();
                        if wanted <= machine.newest {
                            machine.stored = machine.stored.max(wanted);
                            attempt = Some((wanted, members, done + 1));
                        }
                    }
                    (_, Some((wanted, members, _))) => match finalize(&image, wanted, &members) {
                        Ok((decided, ())) => {
                            raised += usize::from(decided.is_some() && !members.is_empty());
                            record = decided;
                        }
                        Err(error) => {
                            interrupted +=
                                usize::from(error.code() == ErrorCode::FeatureUpdateFailed);
                        }
                    },
                }
                if let Some(record) = record {
                    image.apply(image.applied, record).unwrap();
                }
                for member in &image.controllers.members {
                    let Machine { stored, newest } = machines[&member.directory_id];
                    assert!(
                        image.version <= stored && stored <= newest,
                        "seed {seed}, step {step}"
                    );
                }
            }
        }
        assert!(raised > 10 && interrupted > 10, "{raised} raised, {interrupted} interrupted");
    }
}
