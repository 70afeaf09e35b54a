//! The verdict on the cluster's health, for `vltava cluster status`. The HTTP front end computes it, and the
//! Kafka front end serves it. Neither knows the other.

use std::fmt;
use std::pin::Pin;
use std::sync::OnceLock;

use vltava_metadata::security::Operation;
use vltava_protocol::error_code::ErrorCode;

use super::Access;

/// The JSON of a verdict; `None` while the node stops.
pub type PendingVerdict = Pin<Box<dyn Future<Output = Option<Vec<u8>>> + Send>>;
type Compute = Box<dyn Fn(Access) -> PendingVerdict + Send + Sync>;

/// The function that computes a verdict with the permissions of a caller.
#[derive(Default)]
pub struct VerdictSource(OnceLock<Compute>);

impl VerdictSource {
    /// Only the first call has an effect. `compute` must not own the node, which owns it.
    pub fn set(&self, compute: impl Fn(Access) -> PendingVerdict + Send + Sync + 'static) {
        let compute: Compute = Box::new(compute);
        self.0.get_or_init(|| compute);
    }
}

impl fmt::Debug for VerdictSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VerdictSource").finish_non_exhaustive()
    }
}

impl Access {
    /// Queries all nodes, and returns the verdict as JSON. Errors: `CLUSTER_AUTHORIZATION_FAILED` without the
    /// Describe permission on the cluster; `BROKER_NOT_AVAILABLE` while the node starts or stops.
    pub async fn verdict(&self) -> Result<Vec<u8>, ErrorCode> {
        self.cluster(Operation::Describe)?;
        let compute = self.node.verdict.0.get().ok_or(ErrorCode::BrokerNotAvailable)?;
        compute(self.clone()).await.ok_or(ErrorCode::BrokerNotAvailable)
    }
}
