//! A whole node: its kernel and its features.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use vltava_base::limits::producers::ProducerLimit;
use vltava_metadata::limits::{Limit, Usage, UserLimits};
use vltava_metadata::security::Caller;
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
use crate::statements::EXTERNAL;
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
        for statement in image.statements.values() {
            let owner = Caller::from_setting(statement.owner.trim_end_matches(EXTERNAL));
            let Some(owner) = owner.filter(|it| self.policy.is_limited(it)) else { continue };
            for (limit, used) in [(Limit::Pipelines, 1), (Limit::PipelineBytes, statement.bytes())]
            {
                *pipelines.entry((limit, owner.principal.name().into())).or_default() += used;
            }
        }
        for (_, view) in image.views.all() {
            let owner = Caller::from_setting(&format!("{} ::", view.owner));
            let Some(owner) = owner.filter(|it| self.policy.is_limited(it)) else { continue };
            let used = pipelines.entry((Limit::PipelineBytes, owner.principal.name().into()));
            *used.or_default() += view.bytes();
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
