//! Turns the error code of a response into a sentence. This is the only place where that happens.

use vltava_protocol::ErrorCode;

/// Describes why a broker rejected a request about `what`, such as `topic orders`. The broker's own `message`
/// is preferred. Kafka's name of the code follows in parentheses, so that it can be searched for.
pub(crate) fn sentence(what: &str, code: i16, message: Option<&str>) -> String {
    let known = ErrorCode::from_code(code);
    let name = known.map_or_else(|| format!("error code {code}"), |code| code.name().to_owned());
    // Some messages only repeat the code.
    let message = message.filter(|message| *message != name);
    let is_missing = match known {
        Some(ErrorCode::UnknownTopicOrPartition) => what.starts_with("topic "),
        // A message may say that the group has another type.
        Some(ErrorCode::GroupIdNotFound) => {
            message.is_none() && (what.starts_with("group ") || what.starts_with("share group "))
        }
        _ => false,
    };
    if is_missing {
        return format!("{what} does not exist ({name})");
    }
    let reason = match message {
        Some(message) => with_plurals(message.trim_end_matches('.')),
        None => known.and_then(meaning).unwrap_or("the broker rejected the request").to_owned(),
    };
    format!("{what}: {reason} ({name})")
}

/// Kafka's messages, which our broker also sends, say `1 broker(s) are`. This returns `1 broker is`.
fn with_plurals(message: &str) -> String {
    let (mut is_one, mut follows_singular) = (false, false);
    let mut words = Vec::new();
    for word in message.split(' ') {
        is_one = word.parse::<i64>().map_or(is_one, |count| count == 1);
        words.push(match word {
            "are" if follows_singular => "is".to_owned(),
            "were" if follows_singular => "was".to_owned(),
            _ => word.replace("(s)", if is_one { "" } else { "s" }),
        });
        follows_singular = is_one && word.ends_with("(s)");
    }
    words.join(" ")
}

/// What a code means, for those that the requests of this client can get.
fn meaning(code: ErrorCode) -> Option<&'static str> {
    use ErrorCode as Code;
    Some(match code {
        Code::OffsetOutOfRange => "the offset is outside the log",
        Code::CorruptMessage => "the records are corrupt",
        Code::UnknownTopicOrPartition | Code::UnknownTopicId => {
            "the topic or partition does not exist"
        }
        Code::LeaderNotAvailable => "the partition has no leader",
        Code::NotLeaderOrFollower | Code::FencedLeaderEpoch | Code::UnknownLeaderEpoch => {
            "the leader of the partition has changed"
        }
        Code::RequestTimedOut => "the request timed out on the broker",
        Code::BrokerNotAvailable | Code::NetworkException => "a broker cannot be reached",
        Code::ReplicaNotAvailable => "the replica is not available",
        Code::MessageTooLarge => "the batch is larger than max.message.bytes",
        Code::RecordListTooLarge => "the batch is larger than segment.bytes",
        Code::OffsetMetadataTooLarge => "the metadata of the offset is too large",
        Code::InvalidCommitOffsetSize => "the commit is too large",
        Code::CoordinatorLoadInProgress => "the coordinator is still loading its state",
        Code::CoordinatorNotAvailable => "the coordinator is not available",
        Code::NotCoordinator => "the coordinator has moved to another broker",
        Code::InvalidTopicException => {
            "the name is invalid, or belongs to a view or to an internal topic"
        }
        Code::NotEnoughReplicas => "too few replicas are in sync",
        Code::NotEnoughReplicasAfterAppend => {
            "the records were written, but too few replicas are in sync"
        }
        Code::IllegalGeneration | Code::StaleMemberEpoch | Code::FencedMemberEpoch => {
            "the group has rebalanced in the meantime"
        }
        Code::InconsistentGroupProtocol => {
            "the group uses another protocol, or belongs to a pipeline"
        }
        Code::InvalidGroupId => "the group name is invalid",
        Code::UnknownMemberId => "this client is not a member of the group",
        Code::InvalidSessionTimeout => {
            "the session timeout is outside the range that the broker allows"
        }
        Code::RebalanceInProgress => "the group is rebalancing",
        Code::TopicAuthorizationFailed => "not authorized to access the topic",
        Code::GroupAuthorizationFailed => "not authorized to access the group",
        Code::ClusterAuthorizationFailed => "not authorized to do this on the cluster",
        Code::TransactionalIdAuthorizationFailed => "not authorized to use the transactional id",
        Code::InvalidTimestamp => {
            "the timestamp of a record is outside the range that the topic allows"
        }
        Code::UnsupportedSaslMechanism => "the broker does not offer this SASL mechanism",
        Code::IllegalSaslState => "the broker does not expect a login on this listener",
        Code::SaslAuthenticationFailed => "the user name or the password is wrong",
        Code::SecurityDisabled => "the broker has no authorizer",
        Code::UnsupportedVersion => "the broker does not support this request",
        Code::TopicAlreadyExists => "the topic already exists",
        Code::InvalidPartitions => "the number of partitions is invalid",
        Code::InvalidReplicationFactor => "the replication factor is invalid",
        Code::InvalidConfig => "the configuration is invalid",
        Code::NotController => "the cluster's metadata has no leader, or its leader has changed",
        Code::InvalidRequest => "the request is invalid",
        Code::PolicyViolation => "a policy of the cluster forbids this",
        Code::OutOfOrderSequenceNumber => "an earlier batch of this producer is missing",
        Code::InvalidProducerEpoch | Code::ProducerFenced => "a newer producer has fenced this one",
        Code::UnknownProducerId => "the broker does not know this producer",
        Code::ConcurrentTransactions => "the previous transaction has not ended yet",
        Code::InvalidTxnState => "the state of the transaction does not allow this",
        Code::TransactionalIdNotFound => "the transactional id does not exist",
        Code::KafkaStorageError => {
            "the broker's disk is full or has failed, the log is damaged, or a download has failed"
        }
        Code::ReassignmentInProgress => "the partition is being moved",
        Code::NonEmptyGroup => "the group has members",
        Code::GroupIdNotFound => "the group does not exist",
        Code::GroupMaxSizeReached => "the group has reached its maximum size",
        Code::GroupSubscribedToTopic => "a member of the group is subscribed to the topic",
        Code::TopicDeletionDisabled => "the broker does not allow topics to be deleted",
        Code::UnsupportedCompressionType => "the broker does not support this compression codec",
        Code::OffsetNotAvailable => "the new leader of the partition is still catching up",
        Code::UnstableOffsetCommit => "an open transaction is committing this offset",
        Code::InvalidRecord => "a record is invalid for this topic",
        Code::ThrottlingQuotaExceeded => "a quota is exceeded",
        Code::BrokerIdNotRegistered => "the node is not a member of the cluster",
        Code::UnknownServerError => "the broker had an internal error; see its log",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_its_subject_the_reason_and_the_code() {
        for (what, code, message, expected) in [
            ("topic nope", 3, None, "topic nope does not exist (UNKNOWN_TOPIC_OR_PARTITION)"),
            ("group g", 69, None, "group g does not exist (GROUP_ID_NOT_FOUND)"),
            (
                "share group g",
                69,
                Some("GROUP_ID_NOT_FOUND"),
                "share group g does not exist (GROUP_ID_NOT_FOUND)",
            ),
            (
                "group g",
                69,
                Some("Not a share group."),
                "group g: Not a share group (GROUP_ID_NOT_FOUND)",
            ),
            (
                "t",
                38,
                Some("3 time(s): 1 broker(s) are up"),
                "t: 3 times: 1 broker is up (INVALID_REPLICATION_FACTOR)",
            ),
            ("group g", 68, None, "group g: the group has members (NON_EMPTY_GROUP)"),
            (
                "t-7",
                3,
                None,
                "t-7: the topic or partition does not exist (UNKNOWN_TOPIC_OR_PARTITION)",
            ),
            ("topic t", 42, Some("No way."), "topic t: No way (INVALID_REQUEST)"),
            ("node 1", 125, None, "node 1: the broker rejected the request (INVALID_VOTER_KEY)"),
            ("node 1", 999, None, "node 1: the broker rejected the request (error code 999)"),
        ] {
            assert_eq!(sentence(what, code, message), expected);
        }
    }
}
