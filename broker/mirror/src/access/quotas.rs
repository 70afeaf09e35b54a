//! Copies quotas, each value on its own. A value that someone has set in the target stays as it is: quotas
//! apply to each broker, so another cluster may need other numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vltava_client::quotas::QuotaEntity as Entity;
use vltava_findings::text::{plain_list, plural};

use super::ledger::{Hash, Ledger, report_doubts};
use super::{Failure, Pass, failure, first_lines, is_general};
use crate::environment::warn;

/// An entity, and the name of one of its quotas.
type Key = (Entity, String);
type Values = BTreeMap<Key, f64>;

/// Returns how many values of the source the target has.
pub(super) async fn copy(pass: &mut Pass<'_>, ledger: &mut Ledger) -> Result<usize, Failure> {
    let (from, to) = (pass.from, pass.to);
    let unreadable = |cluster| failure("read the quotas of", cluster, "describe-configs");
    let source = values(pass.source.quotas().await.map_err(unreadable(from))?);
    let target = values(pass.target.quotas().await.map_err(unreadable(to))?);
    let hashes = |values: &Values| values.iter().map(hash).collect::<BTreeSet<_>>();
    ledger.load(pass, &hashes(&source), &hashes(&target)).await?;

    let differing = target.iter().filter(|(key, value)| source.get(key) != Some(value));
    let (own, foreign): (Values, Values) = differing
        .map(|(key, value)| (key.clone(), *value))
        .partition(|(key, value)| ledger.contains(hash((key, value))));
    let is_set = |key: &Key| !target.contains_key(key) || own.contains_key(key);
    let set: Vec<_> = source.iter().filter(|(key, _)| is_set(key)).collect();
    ledger.save(pass, set.iter().copied().map(hash).collect()).await?;
    let removed = own.keys().filter(|key| !source.contains_key(key)).map(|key| (key, None));
    let changes = set.into_iter().map(|(key, value)| (key, Some(*value))).chain(removed);
    alter(pass, changes.collect()).await?;

    let shown =
        |((entity, name), value): (&Key, &f64)| format!("[{} {name}={value}]", shown(entity));
    let (doubtful, foreign): (Vec<_>, Vec<_>) =
        foreign.iter().partition(|it| ledger.is_doubtful(hash(*it)));
    report_doubts(pass, &doubtful.into_iter().map(shown).collect::<Vec<_>>());
    if !foreign.is_empty() {
        let quotas = plain_list(&foreign.iter().copied().map(shown).collect::<Vec<_>>());
        let count = plural(foreign.len(), "quota");
        pass.status
            .warnings
            .push(format!("{to} keeps {count} that {from} does not have: {quotas}"));
    }
    pass.named.extend(source.keys().filter_map(|(entity, _)| entity.get("user")?.clone()));
    Ok(source.iter().filter(|(key, value)| target.get(key) == Some(value)).count())
}

/// Sets values, or removes those that are `None`.
async fn alter(pass: &mut Pass<'_>, changes: Vec<(&Key, Option<f64>)>) -> Result<(), Failure> {
    let failure = failure("change quotas in", pass.to, "alter-configs");
    let mut rejected = Vec::new();
    for ((entity, name), value) in changes {
        let quota = format!("[{} {name}]", shown(entity));
        match pass.target.alter_quotas(entity, &[(name.clone(), value)], false).await {
            Ok(()) => {
                pass.has_changed = true;
                if value.is_none() {
                    warn(&format!("removed the copy of {quota} from {}", pass.to));
                }
            }
            Err(error) if is_general(&error) => return Err(failure(error)),
            Err(error) => rejected.push(format!("{quota} is not copied: {error}")),
        }
    }
    pass.status.problems.extend(first_lines(rejected, "quota"));
    Ok(())
}

/// Each cluster has its own spelling of IPv6 addresses.
fn values(quotas: BTreeMap<Entity, BTreeMap<String, f64>>) -> Values {
    let of_entity = |(mut entity, values): (Entity, BTreeMap<String, f64>)| {
        if let Some(Some(name)) = entity.get_mut("ip")
            && let Ok(address) = name.parse::<IpAddr>()
        {
            *name = address.to_canonical().to_string();
        }
        values.into_iter().map(move |(name, value)| ((entity.clone(), name), value))
    };
    quotas.into_iter().flat_map(of_entity).collect()
}

fn hash((key, value): (&Key, &f64)) -> Hash {
    Hash::of(&(key, value.to_bits()))
}

fn shown(entity: &Entity) -> String {
    let part = |(kind, name): (&String, &Option<String>)| {
        format!("{kind}={}", name.as_deref().unwrap_or("<default>"))
    };
    entity.iter().rev().map(part).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_matches_its_sample() {
        let entity = [("user".to_owned(), Some("ada".to_owned())), ("client-id".to_owned(), None)];
        let key = (entity.into(), "producer_byte_rate".to_owned());
        let mut samples = vltava_samples::Samples::new("mirror-quotas");
        samples.text("hash", hash((&key, &1000.0)));
        samples.check();
    }
}
