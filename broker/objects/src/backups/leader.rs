//! Gives the coordinator of backups the metadata, the time and the other nodes.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use vltava_metadata::MetadataImage;
use vltava_metadata::records::MetadataRecord;
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::request::PeerRequest;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, Timestamp};
use vltava_remote::agent::{POLL_WAIT, Request, Response};
use vltava_remote::cluster::{Bound, Cluster, Settings, Turn};
use vltava_remote::lineage::Opened;
use vltava_remote::pack::PartitionKey;
use vltava_remote::store::StoreError;

use crate::object_store::random;
use crate::{Objects, tiering};

/// How long an agent may take to respond, apart from its wait for an upload.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for `Prepare`, which may read from every log.
const PREPARE_TIMEOUT: Duration = Duration::from_mins(1);

/// A request of the coordinator of backups to the agent of a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct BackupStep(pub(super) Request);

impl PeerRequest for BackupStep {
    const API: u8 = 58;
    const PURPOSE: Purpose = Purpose::Backups;
    type Response = Response;

    fn timeout(&self) -> Duration {
        match self.0 {
            Request::Prepare { .. } => PREPARE_TIMEOUT,
            Request::Upload { .. } | Request::Poll { .. } => POLL_WAIT + STEP_TIMEOUT,
            Request::Freeze { .. } | Request::Thaw { .. } | Request::End { .. } => STEP_TIMEOUT,
        }
    }
}

/// This node as the leader of group 0 in one epoch.
pub(super) struct Leader {
    pub(super) objects: Arc<Objects>,
    pub(super) epoch: LeaderEpoch,
}

impl Leader {
    /// Checks that the first pack of another node is in this node's store. The agent cannot tell a copy of
    /// the store from the original, because both have the object `cluster`.
    async fn check_store(&self, request: &Request, response: &Response) -> Result<(), String> {
        let is_first =
            matches!(request, Request::Upload { .. } | Request::Poll { known_packs: 0, .. });
        let Response::Uploaded(uploaded) = response else { return Ok(()) };
        let Some(pack) = uploaded.packs.first().filter(|_| is_first) else { return Ok(()) };
        let store = self.objects.backups.store.as_ref().map_err(StoreError::to_string)?;
        match store.head(&pack.name).await {
            Ok(_) => Ok(()),
            Err(StoreError::NotFound(_)) => Err(format!(
                "its upload is not in the store of node {}: check store.url and the mount on both nodes",
                self.objects.node_id
            )),
            Err(error) => Err(error.to_string()),
        }
    }
}

#[async_trait]
impl Cluster for Leader {
    fn now(&self) -> Timestamp {
        self.objects.clock.now()
    }

    fn steady_ms(&self) -> i64 {
        self.objects.clock.steady().0
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn random(&self) -> u64 {
        random()
    }

    fn settings(&self) -> Settings {
        Settings::of(&self.objects.config, &self.objects.live_config.get())
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.objects.metadata.image()
    }

    fn nodes(&self) -> Vec<NodeId> {
        let image = self.image();
        let members = image.controllers.members.iter().map(|member| NodeId(member.node));
        let mut nodes: Vec<_> = members.filter(|node| self.objects.peers.is_alive(*node)).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    fn bound(&self, key: PartitionKey) -> Option<Bound> {
        let leader = self.objects.peers.leaders.get(key.topic, key.partition)?;
        Some(Bound { log_start: leader.log_start_offset, epoch: leader.epoch })
    }

    fn open_source(&self, url: &str) -> Opened {
        self.objects.stores.open_source(url)
    }

    fn report_bad_object(&self, key: PartitionKey, end_offset: Offset) {
        // Only a replica knows the first offset of the object.
        tiering::report(&self.objects, key, end_offset.previous()..end_offset);
    }

    async fn turn(&self) -> Result<Turn, String> {
        let guard = self.objects.controller.turn(self.epoch).await.map_err(|it| it.to_string())?;
        Ok(Turn { image: self.image(), epoch: self.epoch, guard: Box::new(guard) })
    }

    async fn commit_record(&self, record: MetadataRecord) -> Result<(), String> {
        let _turn = self.turn().await?;
        self.objects.controller.append_all(self.epoch, &[record]).await.map_err(|it| it.to_string())
    }

    async fn ask(&self, node: NodeId, request: Request) -> Result<Response, String> {
        let step = BackupStep(request);
        if node != self.objects.node_id {
            let response =
                self.objects.peers.ask(node, &step).await.map_err(|it| it.to_string())?;
            self.check_store(&step.0, &response).await?;
            return Ok(response);
        }
        let response = tokio::time::timeout(step.timeout(), self.objects.backups.respond(step));
        response.await.map_err(|_| "timed out".to_owned())
    }
}
