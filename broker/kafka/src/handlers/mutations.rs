//! `controller_mutation_rate` for CreateTopics, `CreatePartitions`, DeleteTopics and automatic creation
//! (KIP-599).
//!
//! A topic is admitted unless the quota is in debt, however many partitions it has. Versions that do not know
//! `THROTTLING_QUOTA_EXCEEDED` are never rejected: they wait afterwards, and before the first change of a
//! connection. A topic that is not changed in the end costs nothing.

use vltava_access::Metadata;
use vltava_base::limits::quotas::ClientQuota;
use vltava_metadata::decide::{ControlError, PARTITIONS_PER_REQUEST_MAX};
use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::security::{Operation, Resource, TopicKey};
use vltava_protocol::ErrorCode;

use crate::context::RequestContext;
use crate::throttle::is_unrejectable_mutation;

const KEY: QuotaKey = QuotaKey::ControllerMutationRate;

/// What the topics of a request were charged.
pub(super) struct Mutations<'a> {
    quota: Option<&'a ClientQuota>,
    is_strict: bool,
    may_wait: bool,
    /// The partitions of each topic; `None` if it is rejected.
    charged: Vec<Option<usize>>,
}

impl<'a> Mutations<'a> {
    /// Charges the topics, and returns those that are admitted. `partitions` is 0 for a topic that will be
    /// rejected for another reason, and must not reveal a topic that the caller may not see.
    pub(super) fn admit<T>(
        cx: &'a RequestContext,
        mut topics: Vec<T>,
        partitions: impl Fn(&T) -> usize,
    ) -> (Self, Vec<T>) {
        let quota = cx.throttle.quota().map(|quota| &**quota);
        let quota = quota.filter(|quota| quota.window(KEY).is_some());
        let is_strict = !is_unrejectable_mutation(cx.api_key, cx.api_version);
        let mut charged = Vec::new();
        if let Some(quota) = quota {
            topics.retain(|topic| {
                let cost = partitions(topic).min(PARTITIONS_PER_REQUEST_MAX);
                let is_admitted = cost == 0 || !is_strict || !quota.is_in_debt(KEY);
                if is_admitted {
                    quota.charge(KEY, cost as f64);
                }
                charged.push(is_admitted.then_some(cost));
                is_admitted
            });
        }
        (Self { quota, is_strict, may_wait: true, charged }, topics)
    }

    /// An automatic creation must not delay its connection, which also carries records or heartbeats.
    pub(super) fn without_wait(self) -> Self {
        Self { may_wait: false, ..self }
    }

    /// Turns the results of the admitted topics into those of all topics, and refunds the failed ones.
    pub(super) fn settle<R>(
        self,
        results: Vec<Result<R, ControlError>>,
    ) -> Vec<Result<R, ControlError>> {
        let Some(quota) = self.quota else { return results };
        let mut results = results.into_iter();
        let settle = |cost: &Option<usize>| {
            let Some(cost) = cost else {
                let message = "The throttling quota has been exceeded.".to_owned();
                return Err(ControlError::User(ErrorCode::ThrottlingQuotaExceeded, message));
            };
            let result = results.next().expect("each admitted topic has a result");
            // After a timeout, the change continues.
            if result.as_ref().is_err_and(|error| error.code() != ErrorCode::RequestTimedOut) {
                quota.charge(KEY, -(*cost as f64));
            }
            result
        };
        let settled = self.charged.iter().map(settle).collect();
        let must_wait = |cost: &Option<usize>| cost.is_none_or(|cost| cost > 0 && !self.is_strict);
        if self.charged.iter().any(must_wait) {
            if self.may_wait {
                quota.throttle(KEY);
            } else {
                quota.note_rejection(KEY);
            }
        }
        settled
    }
}

/// The number of partitions of a topic, if it exists and the caller has this permission on it. Logs no
/// rejection.
pub(super) fn existing_partitions(
    metadata: &Metadata<'_>,
    operation: Operation,
    topic: TopicKey<'_>,
) -> Option<usize> {
    let is_allowed = metadata.may(operation, Resource::Topic(topic));
    Some(is_allowed.then(|| metadata.topic(operation, topic))?.ok()?.partitions.len())
}

/// Creates the topics that a Metadata request names, as far as the quota allows.
pub(super) async fn auto_create(
    cx: &RequestContext,
    names: Vec<String>,
) -> Vec<Result<(), ControlError>> {
    let partitions = cx.config().num_partitions.unsigned_abs() as usize;
    let cost = |name: &String| if may_create(&cx.metadata(), name) { partitions } else { 0 };
    let (mutations, names) = Mutations::admit(cx, names, cost);
    mutations.without_wait().settle(cx.auto_create_topics(names).await)
}

/// Whether the caller may create a topic of this name. Logs no rejection.
pub(super) fn may_create(metadata: &Metadata<'_>, name: &str) -> bool {
    let resources = [Resource::Cluster, Resource::Topic(name.into())];
    resources.into_iter().any(|resource| metadata.may(Operation::Create, resource))
}
