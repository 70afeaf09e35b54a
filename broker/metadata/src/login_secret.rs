//! The life of the login secret, which signs the console's tokens.
//!
//! With that secret and a user's credential, anybody can make a token of that user. A backup has the
//! credentials, so:
//!
//! **Invariant:** this build neither saves the secret in a backup, nor takes one from there. Release 1.1 does
//! both, so a secret that an older node may have known is replaced once no such node is left.

use vltava_protocol::ids::NodeId;
use vltava_protocol::scram::ScramMechanism;

use crate::config::broker::broker_key;
use crate::records::MetadataRecord;
use crate::security::credentials::Secret;
use crate::{ClusterVersion, MetadataImage};

impl MetadataImage {
    /// Whether a new random secret must precede the `records` of a change: those that bring the first user,
    /// that end the time of older nodes, or that finalize version 7.
    ///
    /// The secret comes first, because a change that is interrupted after it is decided again.
    pub fn needs_login_secret(&self, records: &[MetadataRecord]) -> bool {
        if self.login_secret.0.is_empty() && self.users.is_empty() {
            return records.iter().any(|record| matches!(record, MetadataRecord::User { .. }));
        }
        // Release 1.1 can restore users without a secret.
        if self.login_secret.0.is_empty() {
            return !records.is_empty();
        }
        if self.version >= ClusterVersion::V7 {
            return false;
        }
        let mut after = self.clone();
        for record in records.iter().filter(|record| concerns_releases(record)) {
            if after.apply(after.applied, record.clone()).is_err() {
                // The leader rejects such a change.
                return false;
            }
        }
        // A node that was rolled back may have saved the secret before it could register.
        after.version >= ClusterVersion::V7
            || (self.may_have_older_node() && !after.may_have_older_node())
    }

    /// Whether a member may run a release before 1.2. One that joins or leaves is not registered, but has the
    /// metadata.
    fn may_have_older_node(&self) -> bool {
        self.controllers.members.iter().any(|member| {
            self.brokers.get(&NodeId(member.node)).is_none_or(|it| it.version < ClusterVersion::V7)
        })
    }

    /// The [snapshot](Self::snapshot) for a backup. It has no secret but the users' credentials.
    pub fn snapshot_for_backup(&self) -> Vec<MetadataRecord> {
        let saved = self.snapshot().filter_map(|record| match record {
            // Without one, release 1.1 would restore the users with an empty secret.
            MetadataRecord::LoginSecret(secret) if self.version < ClusterVersion::V7 => {
                let substitute = ScramMechanism::Sha256.sign(&secret.0, b"substitute in a backup");
                Some(MetadataRecord::LoginSecret(Secret(substitute)))
            }
            MetadataRecord::LoginSecret(_) | MetadataRecord::StoreTokens { .. } => None,
            // Unknown keys have no effect, and Kafka has passwords in some, such as `sasl.jaas.config`.
            MetadataRecord::BrokerConfig { node, mut config } => {
                config.retain(|name, _| broker_key(name).is_some());
                Some(MetadataRecord::BrokerConfig { node, config })
            }
            other => Some(other),
        });
        saved.collect()
    }
}

/// Whether a record can change which releases the cluster has or admits.
fn concerns_releases(record: &MetadataRecord) -> bool {
    matches!(
        record,
        MetadataRecord::Version { .. }
            | MetadataRecord::Broker { .. }
            | MetadataRecord::BrokerRemoved { .. }
            | MetadataRecord::Controllers { .. }
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use vltava_storage::ids::ReplicaId;
    use vltava_storage::node::MetadataReplica;

    use super::*;
    use crate::records::MetadataRecord as Record;
    use crate::security::credentials::ScramCredential;

    fn members(count: i32) -> Record {
        let member = |node: i32| MetadataReplica {
            replica: ReplicaId(node.unsigned_abs().into()),
            node,
            directory_id: node.to_string(),
            address: String::new(),
            key: String::new(),
            leaves: false,
        };
        Record::Controllers {
            members: (1..=count).map(member).collect(),
            voters: vec![ReplicaId(1)],
        }
    }

    fn registered(node: i32, version: u16) -> Record {
        Record::Broker {
            node,
            host: "h".into(),
            port: 1,
            rack: None,
            version: ClusterVersion(version),
            listeners: BTreeMap::new(),
            external: None,
        }
    }

    fn version(version: u16) -> Record {
        Record::Version { version: ClusterVersion(version) }
    }

    fn user(name: &str) -> Record {
        let mechanism = ScramMechanism::Sha256;
        let credential = ScramCredential::new(mechanism, b"salted", vec![1], 4096);
        Record::User { name: name.into(), credentials: [(mechanism, credential)].into() }
    }

    fn image_of(records: impl IntoIterator<Item = Record>) -> MetadataImage {
        let mut image = MetadataImage::default();
        for record in records {
            image.apply(image.applied, record).unwrap();
        }
        image
    }

    #[test]
    fn secret_is_replaced_whenever_the_last_older_node_is_gone() {
        let mut image = image_of([version(6), members(2), registered(1, 6), registered(2, 6)]);
        for (step, record, expected) in [
            ("the first user", user("ada"), true),
            ("another user", user("bob"), false),
            ("the first upgrade", registered(1, 7), false),
            ("the last upgrade", registered(2, 7), true),
            ("a restart", registered(2, 7), false),
            ("a rollback", registered(1, 6), false),
            ("the second upgrade", registered(1, 7), true),
            ("a node joins", members(3), false),
            ("it is an older one", registered(3, 5), false),
            ("it begins to leave", Record::BrokerRemoved { node: 3 }, false),
            ("it has left", members(2), true),
            ("finalizing", version(7), true),
            ("a node joins afterwards", members(3), false),
            ("it registers", registered(3, 7), false),
        ] {
            assert_eq!(image.needs_login_secret(std::slice::from_ref(&record)), expected, "{step}");
            if expected {
                image.apply(image.applied, Record::LoginSecret(Secret(step.into()))).unwrap();
            }
            image.apply(image.applied, record).unwrap();
        }
    }

    #[test]
    fn only_a_cluster_with_users_gets_a_secret() {
        let cluster = [version(6), members(2), registered(1, 6), registered(2, 6)];
        assert!(!image_of(cluster.clone()).needs_login_secret(&[version(7)]));
        let without_secret = image_of(cluster.into_iter().chain([user("ada")]));
        assert!(without_secret.needs_login_secret(&[registered(1, 7)]));
        assert!(!without_secret.needs_login_secret(&[]));
    }

    #[test]
    fn backup_has_neither_the_secret_nor_unknown_settings() {
        let secret = Secret(vec![7; 32]);
        let config = [("log.retention.ms", "5"), ("listener.name.a.plain.sasl.jaas.config", "pw")];
        let config = config.map(|(name, value)| (name.to_owned(), value.to_owned()));
        for (number, substitute_bytes) in [(6, 32), (7, 0)] {
            let image = image_of([
                version(number),
                Record::LoginSecret(secret.clone()),
                user("ada"),
                Record::BrokerConfig { node: None, config: config.clone().into() },
                Record::BrokerConfig { node: Some(1), config: config.clone().into() },
            ]);
            let saved = image_of(image.snapshot_for_backup());
            assert_ne!(saved.login_secret, secret);
            assert_eq!(saved.login_secret.0.len(), substitute_bytes);
            assert_eq!(saved.users, image.users);
            for settings in [&*saved.cluster_config, &saved.broker_configs[&NodeId(1)]] {
                assert_eq!(settings.keys().collect::<Vec<_>>(), ["log.retention.ms"]);
            }
        }
    }
}
