//! Why a step of a restore has failed.

use vltava_metadata::decide::ControlError;
use vltava_node::log_dir::OpenError;
use vltava_protocol::ids::TopicPartition;
use vltava_remote::catalog::ChoiceError;
use vltava_remote::load::{LoadError, TargetError};
use vltava_remote::manifest::ReadError;
use vltava_remote::runtime::Interrupted;
use vltava_remote::store::StoreError;

#[derive(Debug, thiserror::Error)]
pub(super) enum RestoreError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Choice(#[from] ChoiceError),
    #[error("cannot read or change the cluster's metadata: {0}")]
    Control(#[from] ControlError),
    #[error("cannot open the log of {0}: {1}")]
    Open(TopicPartition, Box<OpenError>),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
}

impl RestoreError {
    /// Whether a panic may have left a log in a state that only its recovery can repair.
    pub(super) fn is_final(&self) -> bool {
        matches!(self, Self::Interrupted(_) | Self::Load(LoadError::Interrupted(_)))
    }

    /// The message, and what the operator of a running restore can do.
    pub(super) fn with_remedy(&self) -> String {
        const OBJECT: &str = "the restore continues once this node can read an intact copy. If there is \
            none, find another point with `vltava backup verify`, and restore it into a new cluster";
        let remedy = match self {
            _ if self.is_final() => "restart this node",
            Self::Read(error) if error.is_damage() => OBJECT,
            Self::Choice(ChoiceError::NoPoint)
            | Self::Load(LoadError::Damaged(_) | LoadError::Store(StoreError::NotFound(_))) => {
                OBJECT
            }
            Self::Load(LoadError::Target(
                _,
                TargetError::Inconsistent(_) | TargetError::Manifest(_),
            )) => "restore a point of another generation into a new cluster",
            Self::Open(_, error) if error.is_damage() => {
                "check the disk, and restore into a new cluster"
            }
            _ => return self.to_string(),
        };
        format!("{self}; {remedy}")
    }
}
