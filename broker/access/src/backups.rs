//! The commands of backups and restores. Any node accepts them.
//!
//! A restore point needs the Alter permission on the cluster. A restore imports users and ACLs, and an
//! adoption lets this cluster delete the points of a copy, so those need a super user.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use vltava_metadata::ClusterVersion;
use vltava_metadata::decide::ControlError;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::controller::Controller;
use vltava_node::peer_request;
use vltava_objects::object_store::StoreUrl;
use vltava_objects::restores::{self, CopyStatus, Plan, StartRestore, Status};
use vltava_protocol::error_code::ErrorCode;
use vltava_remote::cluster::BackupError;
use vltava_remote::coordinator::{Command, Ticket};
use vltava_remote::names::PointId;

use super::{Access, Action};

const OBJECTS_MISSING: &str = "the store lacks objects of tiered topics, or they cannot be checked: \
                               `vltava store adopt` lists their partitions";

peer_request!(59, BackupCall -> BackupProgress, Duration::from_secs(3));

/// A request to the coordinator of backups. It never waits, because an upload can take hours.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BackupCall {
    Submit(Command),
    Poll(Ticket),
}

impl BackupCall {
    pub fn needs_super_user(self) -> bool {
        self == Self::Submit(Command::Adopt)
    }
}

/// The state of a command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum BackupProgress {
    /// `upload` has the stored bytes, and an estimate of their total.
    Running {
        ticket: Ticket,
        upload: Option<(u64, u64)>,
    },
    /// An adoption has no point.
    Done(Option<PointId>),
    Failed(String),
    /// No coordinator has responded. The call can be repeated.
    Unavailable,
    /// The coordinator has changed, so the command must be submitted again.
    Interrupted,
}

impl Access {
    /// Sends a call to the leader of group 0. A command is audited when it is submitted. An adoption is
    /// rejected while objects of tiered topics are missing, unless the caller `accepts_loss`.
    pub async fn call_backup(
        &self,
        call: BackupCall,
        accepts_loss: bool,
    ) -> Result<BackupProgress, ControlError> {
        let change = self.begin_if(matches!(call, BackupCall::Submit(_)), || match call {
            BackupCall::Submit(Command::Adopt) => {
                Action::of_cluster("store.adopt").and("accept_loss", accepts_loss)
            }
            _ => Action::of_cluster("backup.create")
                .and("full", call == BackupCall::Submit(Command::Full)),
        });
        let change = change.allowed_by(|access| access.check_backup(call))?;
        let progress = if call == BackupCall::Submit(Command::Adopt) && !accepts_loss {
            match Box::pin(self.missing_objects()).await {
                Ok(missing) if missing.is_empty() => self.forward_backup(call).await,
                Ok(_) => BackupProgress::Failed(OBJECTS_MISSING.to_owned()),
                Err(_) => BackupProgress::Unavailable,
            }
        } else {
            self.forward_backup(call).await
        };
        change.finish(match progress {
            BackupProgress::Failed(_) => Err(ErrorCode::InvalidRequest),
            BackupProgress::Unavailable => Err(ErrorCode::RequestTimedOut),
            _ => Ok(()),
        });
        Ok(progress)
    }

    async fn forward_backup(&self, call: BackupCall) -> BackupProgress {
        if self.node.metadata.image().version < ClusterVersion::V6 {
            return BackupProgress::Failed(BackupError::NotFinalized.to_string());
        }
        let Some(leader) = self.controller_id() else { return BackupProgress::Unavailable };
        let handle = |call| std::future::ready(self.call_backup_here(call));
        match self.node.peers.handle_or_forward(&self.caller, leader, call, handle).await {
            Ok(progress) => progress,
            Err(code) if code.is_retriable() => BackupProgress::Unavailable,
            Err(code) => BackupProgress::Failed(format!(
                "node {leader} has rejected the command: {}",
                code.name()
            )),
        }
    }

    /// Handles a [`BackupCall`] on the leader of group 0.
    pub fn call_backup_here(&self, call: BackupCall) -> Result<BackupProgress, ErrorCode> {
        self.check_backup(call)?;
        let backups = &self.node.objects.backups;
        let ticket = match call {
            BackupCall::Poll(ticket) => ticket,
            BackupCall::Submit(command) => match backups.submit(command) {
                Ok(ticket) => ticket.ok_or(ErrorCode::NotController)?,
                Err(error) => return Ok(BackupProgress::Failed(error.to_string())),
            },
        };
        let coordinator = backups.coordinator().ok_or(ErrorCode::NotController)?;
        Ok(match coordinator.outcome(ticket) {
            Some(Ok(point)) => BackupProgress::Done(point),
            Some(Err(BackupError::UnknownTicket)) => BackupProgress::Interrupted,
            Some(Err(error)) => BackupProgress::Failed(error.to_string()),
            None => {
                let status = coordinator.status();
                BackupProgress::Running {
                    ticket,
                    upload: status.next.upload.or(status.current.upload),
                }
            }
        })
    }

    /// Returns what [`Self::start_restore`] would do, which can take minutes. A command ends if this is
    /// denied, so that is audited as a denied start.
    pub async fn plan_restore(&self, request: StartRestore) -> Result<Plan, ControlError> {
        let attempt = self.begin_if(!self.is_unlimited(), || restore_action(&request));
        attempt.allowed_by(Self::check_super_user)?.finish(Ok(()));
        restores::plan(&self.node.objects, &request).await
    }

    /// Selects a restore point, which can take minutes, and starts to restore it.
    pub async fn start_restore(&self, request: StartRestore) -> Result<PointId, ControlError> {
        let change = self.begin(|| restore_action(&request));
        let mut change = change.allowed_by(Self::check_super_user)?;
        change
            .commit(async |it: Controller| restores::start(&self.node.objects, &it, &request).await)
            .await
    }

    /// Returns `None` if no restore is in progress. A status can name any user and topic.
    pub async fn restore_status(&self) -> Result<Option<Status>, ControlError> {
        self.check_super_user().map_err(ControlError::Denied)?;
        Ok(restores::status(&self.node.objects).await)
    }

    /// Returns `None` if the cluster needs no source. The operator may then delete that, so this fails
    /// without the newest metadata.
    pub async fn copy_status(&self) -> Result<Option<CopyStatus>, ControlError> {
        self.check_super_user().map_err(ControlError::Denied)?;
        self.node.controller.newest_image().await?;
        Ok(CopyStatus::collect(&self.node.objects).await)
    }

    /// Puts the restored cluster into service.
    pub async fn finish_restore(&self) -> Result<(), ControlError> {
        let change = self.begin(|| Action::of_cluster("restore.finish"));
        let mut change = change.allowed_by(Self::check_super_user)?;
        change.commit(async |it: Controller| restores::finish(&self.node.objects, &it).await).await
    }

    fn check_backup(&self, call: BackupCall) -> Result<(), ErrorCode> {
        if call.needs_super_user() {
            return self.check_super_user();
        }
        self.check(Operation::Alter, Resource::Cluster)
    }

    /// Neither an ACL nor a dry run of the authorizer allows what needs a super user.
    pub(super) fn check_super_user(&self) -> Result<(), ErrorCode> {
        if self.is_unlimited() {
            // This notes the rule for the audit log.
            return self.check(Operation::Alter, Resource::Cluster);
        }
        if let Some(trail) = &self.trail {
            trail.note(false, "not a super user".to_owned());
        }
        Err(ErrorCode::ClusterAuthorizationFailed)
    }
}

fn restore_action(request: &StartRestore) -> Action {
    let StartRestore { url, at, topics, accepts_incomplete, accepts_unencrypted } = request;
    // An invalid URL may contain credentials.
    let url = url.parse::<StoreUrl>().ok().map(|url| url.to_string());
    let topics = Action::list(topics.iter().flatten().map(String::as_str));
    Action::of_cluster("restore.start").with(json!({
        "from": url, "at": at.to_string(), "topics": topics, "accept_incomplete": accepts_incomplete,
        "accept_unencrypted": accepts_unencrypted,
    }))
}
