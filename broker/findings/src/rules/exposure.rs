//! Settings that leave data without a backup, or without the protection of its ACLs. An operator may want
//! that, so these are remarks.

use super::backups::finding;
use super::{Commands, Finding, Rule, Step};
use crate::stats::Exposure;
use crate::text::{list, plural};

pub(super) fn all(exposure: &Exposure, commands: &Commands) -> Vec<Finding> {
    let mut found = Vec::from_iter(not_backed_up(exposure, commands));
    found.extend(exposure.has_unenforced_acls.then(|| unenforced_acls(commands)));
    found
}

fn not_backed_up(exposure: &Exposure, commands: &Commands) -> Option<Finding> {
    let Exposure { tiered_without_backups: tiered, excluded_from_backups: excluded, .. } = exposure;
    let mut causes = Vec::new();
    let mut step = None;
    if let Some(topic) = excluded.first() {
        causes
            .push(format!("With backup.enable=false, a restore leaves {} empty.", list(excluded)));
        let advice = "Remove that setting if the records cannot be produced again. To see it:";
        step = Some(Step::new(advice, commands.about("config describe topic", topic)));
    }
    if !tiered.is_empty() {
        causes.push(format!(
            "Periodic backups are off, and the remote records of {} cannot be read without a restore point \
             if the disks are lost.",
            list(tiered)
        ));
        let advice =
            "Set backup.interval.ms on each node, or take points regularly with this command:";
        step = Some(Step::new(advice, commands.plain("backup now")));
    }
    let title =
        format!("Periodic backups do not cover {}", plural(tiered.len() + excluded.len(), "topic"));
    Some(finding(Rule::TopicsNotBackedUp, &title, causes.join(" "), step?))
}

fn unenforced_acls(commands: &Commands) -> Finding {
    let cause = "The cluster has ACLs, for example from a restore, but this node has no authorizer. So every \
                 client can read and change all data.";
    let advice = "Set up logins and authorizer.class.name on each node, or keep other users away from its \
                  ports. To see the nodes:";
    let step = Step::new(advice, commands.plain("cluster status"));
    finding(Rule::AclsNotEnforced, "The ACLs are not enforced", cause.to_owned(), step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_exposure_has_its_remark() {
        let none = Exposure::default;
        let topics = || vec!["clicks".to_owned()];
        for (exposure, expected) in [
            (none(), None),
            (
                Exposure { tiered_without_backups: topics(), ..none() },
                Some(Rule::TopicsNotBackedUp),
            ),
            (Exposure { excluded_from_backups: topics(), ..none() }, Some(Rule::TopicsNotBackedUp)),
            (Exposure { has_unenforced_acls: true, ..none() }, Some(Rule::AclsNotEnforced)),
        ] {
            let found = all(&exposure, &Commands::default());
            assert!(found.iter().map(|it| it.rule).eq(expected), "{exposure:?}");
        }
    }
}
