//! One incident must be one alert. While a cause is reported, what usually follows from it is a remark.

use super::{Finding, Level, Rule};

const NO_LEADER: [Rule; 2] = [Rule::NodesMissing, Rule::PartitionsLeaderless];
/// Work that waits for a partition.
const NEEDS_LEADER: [Rule; 4] =
    [Rule::AuditLogStalled, Rule::ValidationBlocked, Rule::TransactionStuck, Rule::PipelineWaits];

pub(super) fn demote(found: &mut [Finding]) {
    if found.iter().any(|it| NO_LEADER.contains(&it.rule) && it.level != Level::Info) {
        for effect in found.iter_mut().filter(|it| NEEDS_LEADER.contains(&it.rule)) {
            effect.level = Level::Info;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::About;
    use super::*;

    #[test]
    fn effect_is_a_remark_only_beside_its_cause() {
        let levels = |rules: &[Rule]| {
            let finding = |rule: &Rule| Finding {
                level: rule.levels()[0],
                rule: *rule,
                title: String::new(),
                cause: String::new(),
                steps: Vec::new(),
                about: About::Cluster,
            };
            let mut found: Vec<_> = rules.iter().map(finding).collect();
            demote(&mut found);
            found.iter().map(|it| it.level).collect::<Vec<_>>()
        };
        let rules = [Rule::TransactionStuck, Rule::DiskFull, Rule::PartitionsLeaderless];
        assert_eq!(levels(&rules[..2]), [Level::Critical; 2]);
        assert_eq!(levels(&rules), [Level::Info, Level::Critical, Level::Critical]);
    }
}
