//! The problems of a node with the cluster's secrets, and with the certificate that it issues.

use vltava_findings::health::{HealthProblem, ProblemKind};
use vltava_node::Node;

pub(super) fn problems(node: &Node) -> Vec<HealthProblem> {
    let issuing = node.issued.as_ref().and_then(|issued| issued.problem());
    let issuing = issuing.map(|reason| format!("cannot issue this node's certificate: {reason}"));
    let files = node.peers.secret_problem().into_iter().chain(issuing);
    files.map(|line| HealthProblem { kind: ProblemKind::SecurityFiles, line }).collect()
}
