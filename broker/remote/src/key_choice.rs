//! Decides which key a cluster uses for new objects.
//!
//! **Invariant:** the cluster's key changes only to one that all members have as their newest, and is never
//! unset. So a node that loses its key writes nothing, instead of unencrypted objects.
//! A node that lacks the cluster's key offers no other one, because its file may be the wrong one.

use std::collections::BTreeMap;

use vltava_metadata::records::MetadataRecord;
use vltava_metadata::store_keys::StoreKeys;
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_protocol::ids::{NodeId, StoreKeyId};

use crate::encryption::{Cipher, Keyring, Keys, MissingKey};
use crate::names::Token;
use crate::store::StoreError;

/// Returns the record with which a node reports the newest of its `own` keys, unless the metadata has that.
pub fn report(image: &MetadataImage, node: NodeId, own: &Keys) -> Option<MetadataRecord> {
    if image.version < ClusterVersion::V7 {
        return None;
    }
    let newest = own.newest().filter(|_| missing(image, own).is_none());
    let mut keys = StoreKeys::clone(&image.store_keys);
    let all: Vec<_> =
        members(image).map(|it| (it, if it == node { newest } else { keys.of(it) })).collect();
    keys.newest = all.iter().filter_map(|(member, key)| Some((*member, (*key)?))).collect();
    if newest.is_some() && !all.is_empty() && all.iter().all(|(_, key)| *key == newest) {
        if keys.active.is_none() {
            let last = image.store_tokens.last().and_then(|it| Token::parse(it));
            keys.first_sequence = last.map_or(0, |token| token.sequence.saturating_add(1));
        }
        keys.active = newest;
    }
    (keys != *image.store_keys).then_some(MetadataRecord::StoreKeys(keys))
}

/// Returns the cipher for new objects, or why this node must not write any.
pub fn cipher(image: &MetadataImage, keyring: &Keyring) -> Result<Cipher, StoreError> {
    // A store that is already in use continues without encryption, so that no backup is missed meanwhile.
    // It waits only for the first report of the key.
    let is_pending = image.version >= ClusterVersion::V7 && image.store_keys.newest.is_empty();
    if image.store_keys.active.is_none()
        && (image.store_tokens.is_empty() || is_pending)
        && let Some(newest) = keyring.keys.newest()
    {
        let reason = why_unused(image, newest);
        return Err(StoreError::Failed(format!("the key {newest} is not in use yet: {reason}")));
    }
    Ok(keyring.cipher(image.store_keys.active)?)
}

/// Returns what is wrong with the keys of a node, and the remedy.
pub fn problem(image: &MetadataImage, keys: &Keys) -> Option<String> {
    let active = image.store_keys.active;
    if let Some(missing) = missing(image, keys) {
        return Some(format!("this node uploads nothing, because {missing}: add it, and restart"));
    }
    let newest = keys.newest().filter(|newest| Some(*newest) != active)?;
    let effect = match active {
        Some(active) => format!("the store is still encrypted with the key {active}"),
        None if image.store_tokens.is_empty() => "nothing is written to the store".to_owned(),
        None => "the store is not encrypted".to_owned(),
    };
    Some(format!(
        "{effect}, although this node has the key {newest}: {}",
        why_unused(image, newest)
    ))
}

/// The cluster's key, if a node neither has it nor was told that it is lost.
fn missing(image: &MetadataImage, keys: &Keys) -> Option<MissingKey> {
    image.store_keys.active.filter(|it| !keys.contains(*it) && !keys.is_lost(*it)).map(MissingKey)
}

fn why_unused(image: &MetadataImage, key: StoreKeyId) -> String {
    if image.version < ClusterVersion::V7 {
        return "upgrade all nodes, then run `vltava cluster finalize`".to_owned();
    }
    let reported: BTreeMap<_, _> = image.store_keys.newest.iter().copied().collect();
    let others = members(image).filter(|member| reported.get(member) != Some(&key));
    let others: Vec<_> = others.map(|member| member.to_string()).collect();
    format!("it must be the last line of store.key.file on these nodes too: {}", others.join(", "))
}

fn members(image: &MetadataImage) -> impl Iterator<Item = NodeId> {
    image.controllers.members.iter().map(|member| NodeId(member.node))
}

#[cfg(test)]
mod tests {
    use vltava_storage::ids::ReplicaId;
    use vltava_storage::node::MetadataReplica;

    use super::*;

    fn image(version: ClusterVersion, tokens: &[&str]) -> MetadataImage {
        let members = [1, 2].map(|node| MetadataReplica {
            replica: ReplicaId(node as u64),
            node,
            directory_id: node.to_string(),
            address: String::new(),
            key: String::new(),
            leaves: false,
        });
        let mut image = MetadataImage::default();
        for record in [
            MetadataRecord::Version { version },
            MetadataRecord::Controllers { members: members.into(), voters: vec![ReplicaId(1)] },
            MetadataRecord::StoreTokens {
                tokens: tokens.iter().map(ToString::to_string).collect(),
            },
        ] {
            image.apply(image.applied, record).unwrap();
        }
        image
    }

    fn keyring(secrets: &[u8]) -> Keyring {
        Keyring { keys: Keys::new(secrets.iter().map(|it| [*it; 32])), ..Keyring::default() }
    }

    #[test]
    fn key_is_used_once_all_nodes_have_it_and_is_never_unset() {
        let [a, b] = [1, 2].map(|secret| keyring(&[secret]).keys.newest());
        let mut image = image(ClusterVersion::V7, &["4-00000000"]);
        // A node restarts with these keys. It then writes with the expected one, and may have a problem.
        for (node, secrets, expected, has_problem) in [
            (1, &[1][..], Ok(None), true),
            (2, &[2], Ok(None), true),
            (2, &[1], Ok(a), false),
            (1, &[], Err(()), true),
            (2, &[1, 2], Ok(a), true),
            (1, &[1, 2], Ok(b), false),
            (1, &[1], Err(()), true),
        ] {
            let keyring = keyring(secrets);
            let report = |image: &_| report(image, NodeId(node), &keyring.keys);
            image.apply(image.applied, report(&image).unwrap()).unwrap();
            assert_eq!(report(&image), None);
            assert_eq!(cipher(&image, &keyring).map(|it| it.key()).map_err(drop), expected);
            assert_eq!(problem(&image, &keyring.keys).is_some(), has_problem, "{secrets:?}");
        }
        assert_eq!(image.store_keys.first_sequence, 5);
    }

    #[test]
    fn other_key_replaces_a_missing_one_only_if_that_is_declared_lost() {
        let mut image = image(ClusterVersion::V7, &[]);
        let mut restart_all = |keys: &Keys| {
            for node in [1, 2] {
                if let Some(record) = report(&image, NodeId(node), keys) {
                    image.apply(image.applied, record).unwrap();
                }
            }
            image.store_keys.active.unwrap()
        };
        let first = restart_all(&keyring(&[1]).keys);
        let other = keyring(&[2]).keys;
        assert_eq!(restart_all(&other), first);
        assert_eq!(Some(restart_all(&other.clone().with_lost(&[first]))), other.newest());
    }

    #[test]
    fn node_with_a_key_never_begins_an_unencrypted_store() {
        let keyring = keyring(&[1]);
        for (version, reason) in [(ClusterVersion::V6, "finalize"), (ClusterVersion::V7, "1, 2")] {
            let error = cipher(&image(version, &[]), &keyring).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
        assert_eq!(report(&image(ClusterVersion::V6, &[]), NodeId(1), &keyring.keys), None);
    }
}
