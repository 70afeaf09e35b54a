//! A whole node: its kernel and its features.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use vltava_base::limits::producers::ProducerLimit;
use vltava_metadata::limits::{Limit, Usage, UserLimits};
use vltava_metadata::security::Principal;
use vltava_node::Kernel;
use vltava_node::audit::Audit;
use vltava_objects::Objects;
use vltava_pipelines::Pipelines;
use vltava_pipelines::indexes::Indexes;
use vltava_pipelines::workers::Workers;
use vltava_security::guesses::Guesses;
use vltava_security::oauth::IdentityProvider;
use vltava_security::tls::TlsFiles;

use crate::commit::Commits;
use crate::freshness::Freshness;
use crate::registry::RegistryRuntime;
use crate::validation::Validator;
use crate::verdict::VerdictSource;

/// The parts of a running node in one value, which dereferences to its [`Kernel`]. It checks no permission:
/// `vltava` creates it at the start, and [`Access`](crate::Access) controls the use of it.
#[derive(Debug)]
pub struct Node {
    pub kernel: Arc<Kernel>,
    pub objects: Arc<Objects>,
    pub registry: RegistryRuntime,
    pub pipelines: Arc<Pipelines>,
    pub indexes: Indexes,
    pub workers: Arc<Workers>,
    pub validator: Validator,
    pub commits: Commits,
    pub freshness: Freshness,
    pub audit: Audit,
    pub guesses: Guesses,
    pub verdict: VerdictSource,
    /// The certificates, if a listener uses TLS.
    pub tls: Option<Arc<TlsFiles>>,
    /// Verifies tokens, if clients may log in with them.
    pub identity_provider: Option<IdentityProvider>,
    /// The names of the listeners with TLS, each with a host that it gives to clients.
    pub tls_hosts: Vec<(String, String)>,
    /// What each user holds, and may hold.
    pub limits: Arc<UserLimits>,
    pub producer_limit: ProducerLimit,
    #[cfg(feature = "otlp")]
    pub otlp: vltava_base::telemetry::otlp::Otlp,
}

impl Deref for Node {
    type Target = Kernel;

    fn deref(&self) -> &Kernel {
        &self.kernel
    }
}

impl Node {
    /// What each user holds on this node, in the metadata, and in this node's copy of the schema registry.
    pub fn usage(&self) -> Vec<Usage> {
        let image = self.metadata.image();
        let mut pipelines: BTreeMap<(Limit, Arc<str>), usize> = BTreeMap::new();
        let mut add = |owner: &str, limit, used: usize| {
            if let Some(owner) = Principal::parse(owner).filter(|it| self.policy.is_limited(it)) {
                *pipelines.entry((limit, owner.name().into())).or_default() += used;
            }
        };
        for statement in image.statements.values() {
            add(statement.owner_name(), Limit::Pipelines, 1);
            add(statement.owner_name(), Limit::PipelineBytes, statement.bytes());
        }
        for (_, view) in image.views.all() {
            add(&view.owner, Limit::PipelineBytes, view.bytes());
        }
        let mut usage = self.limits.usage();
        usage.extend(image.usage());
        usage.extend(pipelines.into_iter().map(|((limit, user), used)| Usage {
            limit,
            user,
            used,
        }));
        usage.extend(self.registry.copy.read(|registry, _| registry.usage()));
        usage
    }
}
