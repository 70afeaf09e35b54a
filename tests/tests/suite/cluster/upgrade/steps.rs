//! The steps of an upgrade of three nodes, between which a test works and checks its results.

use vltava_tests::harness::{Cluster, Release, Tested};

use super::{NODES, expect};
use crate::suite::statements::cluster::bring_back;

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Upgrade(usize),
    /// The node is killed first.
    RollBack(usize),
    KillAll,
    Finalize,
    SelectDialect,
}

pub(super) const STEPS: [Step; 13] = [
    Step::Upgrade(1),
    Step::Upgrade(2),
    Step::Upgrade(3),
    Step::KillAll,
    Step::RollBack(2),
    Step::RollBack(1),
    Step::RollBack(3),
    Step::Upgrade(3),
    Step::Upgrade(2),
    Step::Upgrade(1),
    Step::Finalize,
    Step::SelectDialect,
    Step::KillAll,
];

impl Step {
    /// Applies the step to a cluster that has begun with the release `old`.
    pub(super) fn apply(self, cluster: &mut Cluster, old: Release) -> Tested {
        match self {
            Self::Upgrade(node) => {
                assert!(cluster.node(node).terminate()?.success());
                cluster.node(node).next_options(|options| Release::Current.options(options));
                bring_back(cluster, node)?;
            }
            Self::RollBack(node) => {
                cluster.node(node).next_options(|options| old.options(options));
                bring_back(cluster, node)?;
            }
            Self::KillAll => {
                (1..=NODES).try_for_each(|node| cluster.node(node).kill9())?;
                cluster.restart(&[1, 2, 3])?;
            }
            Self::Finalize => {
                let versions = format!("from {} to {}", old.version(), Release::Current.version());
                expect(&cluster.bootstrap(), "cluster finalize", &versions)?;
            }
            Self::SelectDialect => {
                expect(&cluster.bootstrap(), "config alter cluster --set sql.dialect=3", "")?;
            }
        }
        // Only a node that leads partitions runs their tasks and their uploads.
        cluster.await_that(|it| expect(&it.bootstrap(), "cluster balance", "").map(Some))
    }
}
