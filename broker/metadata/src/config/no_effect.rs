//! Marks for keys that are accepted but have no effect.
//!
//! Kafka's files and tools set many keys, so Vltava accepts more than it uses. The tables mark the unused
//! ones ([`ConfigKey::no_effect`](super::key::ConfigKey::no_effect)). The mark appears in `vltava settings`,
//! in the documentation of DescribeConfigs, and in the log when such a key is set (`no_effect_log`).
//!
//! The compiler checks the marks: only a key with a field in its table's struct can be used, a field with a
//! marked key is an error, and an unread field is a warning. A test checks that keys without a field are
//! marked. Nothing checks keys that are looked up by name, or the keys of groups and client metrics, which
//! have no struct.

pub(super) const ALL_AT_ONCE: &str = "files are deleted at once";
pub(super) const ALL_PROTOCOLS: &str = "every protocol is served";
pub(super) const BUFFERS: &str = "buffers have fixed sizes";
pub(super) const CLEANS: &str = "compaction needs no tuning";
pub(super) const CORES: &str = "there are as many threads as cores";
pub(super) const FIXED: &str = "the number of connections that wait is fixed";
pub(super) const GROWS: &str = "files grow as they are written";
pub(super) const INLINE: &str = "the coordinator computes assignments itself";
pub(super) const MAJORITY: &str = "a majority of the replicas always has the state";
pub(super) const NO_JITTER: &str = "segments are closed without jitter";
pub(super) const NO_LAG: &str = "records are uploaded as soon as they fill a remote segment";
pub(super) const NO_TAGS: &str = "standbys are placed without regard to tags";
pub(super) const NO_THROTTLE: &str = "all partitions that move are throttled alike";
pub(super) const NO_WARMUP: &str = "tasks move without a warm-up";
pub(super) const ON_CHANGE: &str = "topics are matched again as soon as any are created or deleted";
pub(super) const ONLY_ACLS: &str = "ACL rules decide what a user may do, not scopes";
pub(super) const PEERS: &str = "nodes find each other through --peers or --join";
pub(super) const PEM_ONLY: &str = "only PEM files are read";
pub(super) const SENT: &str = "leaders send new records to the replicas at once";
pub(super) const STICKY: &str = "the only assignor is sticky";
pub(super) const SYNCED: &str = "the durability of a topic decides when its log is synced";
pub(super) const VERIFIED: &str = "records of transactions are always verified";
pub(super) const VOTES: &str = "only a majority of the replicas elects a leader";
pub(super) const WITH_OFFSETS: &str = "share groups keep their state with the committed offsets";

/// The reason for a broker key that is in no table. Kafka accepts such keys at run time, for plug-ins.
pub const UNKNOWN: &str = "this key is unknown";

#[cfg(test)]
mod tests {

    use vltava_protocol::no_effect;

    use super::*;
    use crate::config::broker::{BROKER_KEYS, BrokerConfig};
    use crate::config::key::ConfigKey;
    use crate::config::resource::ResourceKind;
    use crate::config::topic::{
        INDEX, INDEX_COLUMNS, PLACEMENT_FOLLOWS, ROWS, TABLE, TOPIC_KEYS, TopicConfig, topic_key,
    };

    fn has_field(key: &ConfigKey, fields: &[&str]) -> bool {
        fields.contains(&&*key.name.replace('.', "_"))
    }

    #[test]
    fn key_without_a_field_is_marked_or_inherited() {
        for key in TOPIC_KEYS.iter().filter(|key| !has_field(key, TopicConfig::FIELDS)) {
            // These are read from the metadata.
            let is_used =
                [INDEX, INDEX_COLUMNS, PLACEMENT_FOLLOWS, ROWS, TABLE].contains(&key.name);
            assert!(is_used || key.no_effect.is_some(), "{} is neither used nor marked", key.name);
        }
        let resources = [ResourceKind::Group, ResourceKind::ClientMetrics];
        let inheriting: Vec<&ConfigKey> =
            TOPIC_KEYS.iter().chain(resources.iter().flat_map(|kind| kind.keys())).collect();
        for key in BROKER_KEYS {
            let inherits = |heir: &&&ConfigKey| heir.synonyms.iter().any(|s| s.name == key.name);
            if has_field(key, BrokerConfig::FIELDS) || key.flag.is_some() {
                continue;
            }
            match inheriting.iter().find(inherits) {
                Some(heir) => assert_eq!(key.no_effect, heir.no_effect, "{}", key.name),
                None => assert!(key.no_effect.is_some(), "{} is neither used nor marked", key.name),
            }
        }
    }

    #[test]
    fn the_reason_is_found_in_the_documentation() {
        let unclean = topic_key("unclean.leader.election.enable").unwrap();
        assert_eq!(no_effect::reason(&unclean.text()), Some(VOTES));
        assert_eq!(no_effect::reason(&topic_key("retention.ms").unwrap().text()), None);
    }
}
