//! Which nodes have which secrets and CAs, according to the leader of the metadata.

use vltava_client::cluster::Quorum;
use vltava_node::peers::keys::{KeyIds, MemberKeys};

use crate::output;

/// What can be changed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Secret,
    Authority,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Authority => "certificate authority",
        }
    }

    /// The subcommand of `vltava security` that retires the old ones.
    fn retire_command(self) -> &'static str {
        match self {
            Self::Secret => "retire-secret",
            Self::Authority => "retire-authority",
        }
    }

    /// What the nodes need.
    pub(super) fn files(self) -> &'static str {
        match self {
            Self::Secret => "the file",
            Self::Authority => "ca.pem and ca.key",
        }
    }

    fn ids(self, keys: &KeyIds) -> &[String] {
        match self {
            Self::Secret => &keys.secrets,
            Self::Authority => &keys.authorities,
        }
    }
}

/// The lines of `vltava cluster status`. There are none unless several secrets or CAs are in use.
pub(crate) fn remarks(quorum: &Quorum) -> Vec<String> {
    let members = members(quorum);
    let remark = |(kind, heading): (Kind, &str)| {
        let mut ids = Vec::new();
        for id in members.iter().flat_map(|(_, keys)| keys).flat_map(|keys| kind.ids(keys)) {
            if !ids.contains(&id) {
                ids.push(id);
            }
        }
        let place = |id: &&String| format!("{id} on {}", output::nodes(having(&members, kind, id)));
        let mut places: Vec<_> = ids.iter().map(place).collect();
        let silent: Vec<_> = members.iter().filter(|it| it.1.is_none()).map(|it| it.0).collect();
        if !silent.is_empty() {
            places.push(format!("no report from {}", output::nodes(silent)));
        }
        (ids.len() > 1).then(|| {
            format!(
                "{heading} in use: {}. Once all nodes have the new one, run vltava security {}.",
                places.join("; "),
                kind.retire_command()
            )
        })
    };
    let kinds = [(Kind::Secret, "Secrets"), (Kind::Authority, "Certificate authorities")];
    kinds.into_iter().filter_map(remark).collect()
}

/// The members that have not reported this id.
pub(super) fn lacking(quorum: &Quorum, kind: Kind, id: &str) -> Vec<i32> {
    let having = having(&members(quorum), kind, id);
    let all = quorum.voters.iter().chain(&quorum.observers).map(|node| node.0);
    all.filter(|node| !having.contains(node)).collect()
}

fn having(members: &MemberKeys, kind: Kind, id: &str) -> Vec<i32> {
    let has = |keys: &KeyIds| kind.ids(keys).iter().any(|it| it == id);
    members.iter().filter(|(_, keys)| keys.as_ref().is_some_and(has)).map(|it| it.0).collect()
}

fn members(quorum: &Quorum) -> MemberKeys {
    quorum.keys.as_ref().and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::NodeId;

    use super::*;

    fn quorum(json: &'static str) -> Quorum {
        Quorum {
            voters: [1, 2, 3].map(NodeId).into(),
            keys: Some(json.into()),
            ..Quorum::default()
        }
    }

    #[test]
    fn node_without_a_report_lacks_the_new_secret() {
        let changing = quorum(
            r#"[[1,{"secrets":["a","b"],"authorities":[]}],[2,{"secrets":["a"],"authorities":[]}],[3,null]]"#,
        );
        assert_eq!(lacking(&changing, Kind::Secret, "b"), [2, 3]);
        assert_eq!(lacking(&changing, Kind::Authority, "b"), [1, 2, 3]);
        assert_eq!(
            remarks(&changing),
            [
                "Secrets in use: a on nodes 1, 2; b on node 1; no report from node 3. Once all nodes have \
              the new one, run vltava security retire-secret."
            ]
        );
        let settled = quorum(
            r#"[[1,{"secrets":["a"],"authorities":[]}],[2,{"secrets":["a"],"authorities":[]}],[3,null]]"#,
        );
        assert_eq!(remarks(&settled), [""; 0]);
    }
}
