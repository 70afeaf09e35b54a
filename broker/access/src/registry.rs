//! Runs the schema registry on the one partition of `_schemas`.
//!
//! Every replica replays what is committed into its *copy*. The leader responds from its copy, and writes one
//! decision at a time:
//!
//! ```text
//! parse and compare    on the blocking pool; one registration of a subject at a time
//! wait                 until the whole log is committed and applied
//! decide               starts again if the basis of the comparison has changed
//! append               only in this leader epoch, and at the offset where the copy ends
//! ```
//!
//! **Invariant:** a new id is higher than all in the log and than the one in the metadata. The metadata gets
//! the highest id before a record is deleted permanently, so compaction cannot make an id return. It may
//! lack the ids of lost records, so ids are skipped there before the first record follows a loss.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use vltava_base::clock::Clock;
use vltava_base::resources::{FixedPool, Pool, Use};
use vltava_base::tasks;
use vltava_coordinator::registry::{
    Basis, Change, Decision, NewSchema, Prepared, Purpose, Query, Registry, RegistryError,
    Response, Source,
};
use vltava_metadata::decide::limits::Limited;
use vltava_metadata::image::{IDS_SKIPPED, skip_schema_ids};
use vltava_metadata::live_config::LiveConfig;
use vltava_node::Kernel;
use vltava_node::controller::Controller;
use vltava_node::peers::request::PeerRequest;
use vltava_node::peers::{Peers, hello};
use vltava_protocol::ids::LeaderEpoch;
use vltava_protocol::version::ClusterVersion;
use vltava_schemas::Schema;
use vltava_storage::ids::ReplicaId;

use self::cache::Cache;
pub use self::cache::Resolved;
use self::copy::LocalCopy;
pub use self::copy::RegistryStatus;
use self::leader::Leader;

mod cache;
mod copy;
mod leader;

/// The number of locks over which the subjects are spread.
const SUBJECT_LOCKS: usize = 64;
/// How long a change may wait for earlier ones and for its commit.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A request to the leader. The sender has checked the permissions, and the names have the spelling of
/// [`names`](vltava_coordinator::registry::names).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RegistryRequest {
    Query(Query),
    Change(Change),
    Schema { subject: String, schema: NewSchema, purpose: Purpose },
}

/// Why a request has no result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Failure {
    /// Nothing was done, for this reason. The request can be sent again, to whichever node leads then.
    NotDone(String),
    #[serde(rename = "Refused")]
    Rejected(RegistryError),
}

/// This node's part of the registry.
#[derive(Debug)]
pub struct RegistryRuntime {
    controller: Arc<Controller>,
    peers: Arc<Peers>,
    clock: Arc<Clock>,
    live_config: Arc<LiveConfig>,
    pub(crate) copy: Arc<LocalCopy>,
    pub(crate) cache: Arc<Cache>,
    parsers: Pool,
    /// Without these, concurrent registrations would invalidate each other's comparisons.
    subjects: (RandomState, [Mutex<()>; SUBJECT_LOCKS]),
    /// Locked during a write.
    writing: Mutex<Writing>,
}

/// What a write knows from the earlier ones.
#[derive(Debug, Default)]
struct Writing {
    /// The last leadership for which the metadata was known to be new enough.
    term: Option<(ReplicaId, LeaderEpoch)>,
    /// Whether it has skipped ids for a loss. Otherwise, each append that fails would skip more.
    has_skipped_ids: bool,
}

/// Decides on the state and the highest id that was ever given. It runs under the lock of the copy.
type Decide<'a> = &'a (dyn Fn(&Registry, u32) -> Result<Option<Decision>, RegistryError> + Sync);

/// The result of the slow part of a request with a schema.
enum Evaluated {
    Done(Response),
    /// A registration that must be written.
    Pending(Prepared),
}

impl RegistryRuntime {
    pub fn new(kernel: &Kernel) -> Self {
        Self {
            controller: kernel.controller.clone(),
            peers: kernel.peers.clone(),
            clock: kernel.clock.clone(),
            live_config: kernel.live_config.clone(),
            copy: Arc::new(LocalCopy::new(kernel.partitions.clone())),
            cache: Arc::new(Cache::new(kernel.resources.pool(Use::SchemaCache).total())),
            parsers: FixedPool::SchemaParsers.create(),
            subjects: (RandomState::new(), std::array::from_fn(|_| Mutex::default())),
            writing: Mutex::default(),
        }
    }

    /// Executes a request, if this node leads. If the future is dropped, a change may still take effect.
    /// The records that it writes are charged to `by`.
    pub(crate) async fn execute(
        &self,
        by: Option<Limited<'_>>,
        request: &RegistryRequest,
    ) -> Result<Response, Failure> {
        let leader = Leader::new(self).await?;
        let result = match request {
            RegistryRequest::Query(query) => self.query(query).map_err(Failure::from),
            RegistryRequest::Change(change) => self.change(&leader, by, change).await,
            RegistryRequest::Schema { subject, schema, purpose } => {
                self.submit(&leader, by, subject, schema, *purpose).await
            }
        };
        let result = match result {
            Ok(response) => Ok(response),
            Err(Failure::Rejected(error)) => Err(error),
            Err(not_done) => return Err(not_done),
        };
        // Callers reject records for such a response, so it must not come from a deposed leader.
        if request.is_denied_by(result.as_ref()) {
            leader.confirm().await?;
        }
        Ok(result?)
    }

    /// Executes a request while `_schemas` does not exist. `None` if the topic must be created for it.
    pub(crate) async fn execute_without_topic(
        &self,
        request: &RegistryRequest,
    ) -> Result<Option<Response>, RegistryError> {
        let empty = Registry::default();
        let follows = self.live_config.get().follows_registry();
        match request {
            RegistryRequest::Query(query) => empty.respond(query).map(Some),
            RegistryRequest::Change(_) if follows => Err(following()),
            RegistryRequest::Change(change) => {
                let Decision { records, response } = empty.decide(change)?;
                Ok(records.is_empty().then_some(response))
            }
            RegistryRequest::Schema { subject, schema, purpose } => {
                let basis = Arc::new(empty.basis(subject, schema, *purpose)?);
                Ok(match self.evaluate(basis, *purpose, follows).await? {
                    Evaluated::Done(response) => Some(response),
                    Evaluated::Pending(_) => None,
                })
            }
        }
    }

    /// Parses a schema on the blocking pool, unless it is cached.
    pub(crate) async fn parse(&self, source: Source) -> Result<Arc<Schema>, RegistryError> {
        self.compute(move |cache| cache.parse(&source)).await
    }

    /// Applies what is committed. A leader also stores the highest id in the metadata, because another
    /// registry deletes without doing that, and the topic may be deleted or lost.
    pub(crate) async fn housekeep(&self) {
        let Some(partition) = self.copy.partition() else { return };
        if self.copy.catch_up(&partition).await.is_ok()
            && partition.leadership().is_leader
            && let Err(error) = self.store_highest_id(self.copy.highest_id()).await
        {
            tracing::debug!(?error, "cannot store the highest schema id");
        }
    }

    /// Whether all nodes run release 1.1 or later, and cannot be rolled back.
    pub(crate) fn has_version_6(&self) -> bool {
        self.controller.image().version >= ClusterVersion::V6
    }

    fn query(&self, query: &Query) -> Result<Response, RegistryError> {
        let mut response = self.copy.read(|it, _| it.respond(query))?;
        // A node of release 1.0 would take soft deleted referrers for live ones.
        if let (Query::ReferencedBy { .. }, Response::Listed(referrers)) = (query, &mut response)
            && !self.has_version_6()
        {
            referrers.retain(|it| !it.is_deleted);
        }
        Ok(response)
    }

    async fn store_highest_id(&self, id: u32) -> Result<(), Failure> {
        let stored = self.controller.raise_schema_id(id).await;
        stored.map_err(|error| Failure::NotDone(format!("cannot store the highest id: {error}")))
    }

    async fn change(
        &self,
        leader: &Leader<'_>,
        by: Option<Limited<'_>>,
        change: &Change,
    ) -> Result<Response, Failure> {
        if leader.follows() {
            return Err(following().into());
        }
        let decide =
            |registry: &Registry, _| self.charged(registry, by, registry.decide(change)?).map(Some);
        let response = self.write(leader, change.removes_ids(), &decide).await?;
        Ok(response.expect("a change is always decided"))
    }

    async fn submit(
        &self,
        leader: &Leader<'_>,
        by: Option<Limited<'_>>,
        subject: &str,
        schema: &NewSchema,
        purpose: Purpose,
    ) -> Result<Response, Failure> {
        let (hasher, locks) = &self.subjects;
        let lock = &locks[hasher.hash_one(subject) as usize % SUBJECT_LOCKS];
        let _registering =
            if purpose == Purpose::Register { Some(lock.lock().await) } else { None };
        let basis = Arc::new(self.copy.read(|it, _| it.basis(subject, schema, purpose))?);
        let prepared = match self.evaluate(basis.clone(), purpose, leader.follows()).await? {
            Evaluated::Done(response) => return Ok(response),
            Evaluated::Pending(prepared) => prepared,
        };
        let decide = |registry: &Registry, highest_id| {
            if registry.basis(subject, schema, purpose)? != *basis {
                return Ok(None);
            }
            let decision =
                registry.register(&basis, prepared.clone(), highest_id, self.clock.now())?;
            self.charged(registry, by, decision).map(Some)
        };
        let response = self.write(leader, false, &decide).await?;
        response.ok_or_else(|| {
            Failure::NotDone("the subject keeps being changed by concurrent requests".to_owned())
        })
    }

    /// Charges a decision to a user. Records have owners only from cluster version 6 on.
    fn charged(
        &self,
        registry: &Registry,
        by: Option<Limited<'_>>,
        mut decision: Decision,
    ) -> Result<Decision, RegistryError> {
        if let Some(by) = by.filter(|_| self.has_version_6()) {
            registry.charge(by, &mut decision)?;
        }
        Ok(decision)
    }

    async fn evaluate(
        &self,
        basis: Arc<Basis>,
        purpose: Purpose,
        follows: bool,
    ) -> Result<Evaluated, RegistryError> {
        let is_strict = self.live_config.get().schema_logical_types == "strict";
        let has_version_6 = self.has_version_6();
        let evaluate = move |cache: &Cache| {
            let parse = |source: &Source| cache.parse(source);
            if let Purpose::Check(_) = purpose {
                return Ok(Evaluated::Done(Response::Checked(basis.check(&parse, is_strict)?)));
            }
            // As in Confluent's registry, a registration finds an existing schema in any mode.
            match basis.lookup(&parse)? {
                Some(existing) => Ok(Evaluated::Done(Response::Version(existing))),
                None if purpose != Purpose::Register => Err(RegistryError::SchemaNotFound),
                None if follows => Err(following()),
                None if !has_version_6 && parse(basis.source())?.has_extended_groups() => {
                    Err(RegistryError::InvalidSchema(
                        "a group may have only fields until `vltava cluster finalize`".to_owned(),
                    ))
                }
                None => basis.prepare(&parse, is_strict).map(Evaluated::Pending),
            }
        };
        self.compute(evaluate).await
    }

    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Cache) -> Result<T, RegistryError> + Send + 'static,
    ) -> Result<T, RegistryError> {
        let permit = self.parsers.acquire(1).await;
        let cache = self.cache.clone();
        let result = tasks::spawn_blocking(move || (work(&cache), permit).0).await;
        result.map_err(|error| RegistryError::Unavailable(error.to_string()))?
    }

    /// Decides on the whole log, and appends the records. `None` if `decide` returns that.
    async fn write(
        &self,
        leader: &Leader<'_>,
        removes_ids: bool,
        decide: Decide<'_>,
    ) -> Result<Option<Response>, Failure> {
        let write = async {
            let mut writing = self.writing.lock().await;
            // An earlier leader may have stored an id that this node's metadata does not have yet.
            if writing.term != Some(leader.term()) {
                let image = self.controller.newest_image().await;
                image.map_err(|error| {
                    Failure::NotDone(format!("cannot read the metadata: {error}"))
                })?;
                *writing = Writing { term: Some(leader.term()), has_skipped_ids: false };
            }
            leader.settle().await?;
            let mut highest_id =
                self.controller.image().highest_schema_id.max(self.copy.highest_id());
            let follows_loss = self.copy.ends_with_loss();
            if follows_loss && !writing.has_skipped_ids {
                highest_id = skip_schema_ids(highest_id, IDS_SKIPPED.into());
            }
            let (decision, at) = self.copy.read(|it, applied| (decide(it, highest_id), applied));
            let Some(Decision { records, response }) = decision? else { return Ok(None) };
            if removes_ids || follows_loss {
                self.store_highest_id(highest_id).await?;
                writing.has_skipped_ids = follows_loss;
            }
            leader.append(at, &records).await?;
            // A single replica may be truncated. With more, a registration needs no leader of the metadata.
            if let Response::Version(new) = &response
                && leader.is_only_replica()
            {
                self.store_highest_id(new.id).await.map_err(Failure::after_write)?;
            }
            Ok(Some(response))
        };
        let written = tokio::time::timeout(WRITE_TIMEOUT, write).await;
        written.map_err(|_| RegistryError::Unavailable("the write has timed out".to_owned()))?
    }
}

fn following() -> RegistryError {
    RegistryError::NotPermitted(
        "This registry follows another one, and is read-only. Make the change there, or run \
         `vltava schema lead`."
            .to_owned(),
    )
}

impl RegistryRequest {
    /// Whether it may change the registry.
    pub(crate) fn may_write(&self) -> bool {
        matches!(self, Self::Change(_) | Self::Schema { purpose: Purpose::Register, .. })
    }

    /// Whether sending it twice has the same result as sending it once.
    pub(crate) fn is_idempotent(&self) -> bool {
        match self {
            Self::Change(change) => {
                matches!(
                    change,
                    Change::SetConfig { .. }
                        | Change::UpdateConfig { .. }
                        | Change::UnsetLevel(_)
                        | Change::SetMode { .. }
                )
            }
            // Outside an import, a registration with a version may fail or add another one if it is repeated.
            Self::Schema { schema, purpose: Purpose::Register, .. } => {
                schema.version.is_none() || schema.id.is_some()
            }
            Self::Query(_) | Self::Schema { .. } => true,
        }
    }

    /// Whether it reads what never changes, so that any copy that has it is as good as the leader.
    pub(crate) fn reads_constant(&self) -> bool {
        matches!(self, Self::Query(Query::Find { .. } | Query::Imports { .. }))
    }

    /// Whether a result says that something does not exist, or not in the subject that was asked for.
    pub(crate) fn is_denied_by(&self, result: Result<&Response, &RegistryError>) -> bool {
        match (self, result) {
            (Self::Query(Query::Find { subject, .. }), Ok(Response::Found(found))) => {
                !subject.is_empty() && found.version.subject != *subject
            }
            (_, result) => result.is_err_and(RegistryError::is_not_found),
        }
    }
}

impl PeerRequest for RegistryRequest {
    const API: u8 = 36;
    const PURPOSE: hello::Purpose = hello::Purpose::Reads;
    type Response = Result<Response, Failure>;

    fn timeout(&self) -> Duration {
        Duration::from_secs(match self {
            _ if self.reads_constant() => 3,
            Self::Query(_) => 10,
            Self::Change(_) | Self::Schema { .. } => 25,
        })
    }
}

impl Failure {
    /// The failure of a request that has already written records. It must not say that nothing was done.
    fn after_write(self) -> Self {
        let reason = match self {
            Self::NotDone(reason) | Self::Rejected(RegistryError::Unavailable(reason)) => reason,
            Self::Rejected(error) => error.to_string(),
        };
        RegistryError::Unavailable(reason).into()
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        Self::Rejected(error)
    }
}
