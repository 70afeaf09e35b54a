//! Client quotas: the rates that are set for users, client ids and addresses, and which of them applies to a
//! client (KIP-13, KIP-55, KIP-124, KIP-599, KIP-612).

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Kafka's names of the entity types.
pub const USER: &str = "user";
pub const CLIENT_ID: &str = "client-id";
pub const IP: &str = "ip";
/// The longest user name or client id of an entity.
pub const NAME_BYTES_MAX: usize = 1024;

/// What a quota limits. Each applies to every node separately.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaKey {
    /// Bytes of Produce requests per second.
    ProducerByteRate,
    /// Bytes of Fetch and ShareFetch responses per second.
    ConsumerByteRate,
    /// Processing time, in percent of one core.
    RequestPercentage,
    /// Partitions that are created or deleted per second.
    ControllerMutationRate,
    /// New connections per second. The only key of an address.
    ConnectionCreationRate,
}

/// The value of a quota: finite and positive. It is text in a record, so that every digit is kept.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rate(f64);

/// A user, client id or address, or the default for each one that has no quota of its own.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Name {
    Default,
    Exact(String),
}

/// What quotas are set for: a user, a client id, both, or an address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct QuotaEntity {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<Name>,
    /// In the canonical form of [`IpAddr`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip: Option<Name>,
}

/// The quotas of one entity.
pub type QuotaValues = BTreeMap<QuotaKey, Rate>;

/// All quotas of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Quotas(BTreeMap<QuotaEntity, QuotaValues>);

/// A quota that applies to a client. All clients that agree in the parts which `entity` has share it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quota {
    pub entity: QuotaEntity,
    pub rate: Rate,
}

impl QuotaKey {
    pub const ALL: [Self; 5] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::RequestPercentage,
        Self::ControllerMutationRate,
        Self::ConnectionCreationRate,
    ];

    /// Kafka's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::RequestPercentage => "request_percentage",
            Self::ControllerMutationRate => "controller_mutation_rate",
            Self::ConnectionCreationRate => "connection_creation_rate",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.name() == name)
    }
}

impl Rate {
    pub fn new(value: f64) -> Option<Self> {
        (value.is_finite() && value > 0.0).then_some(Self(value))
    }

    pub fn get(self) -> f64 {
        self.0
    }
}

impl Eq for Rate {}

impl From<Rate> for String {
    fn from(rate: Rate) -> Self {
        rate.0.to_string()
    }
}

impl TryFrom<String> for Rate {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().ok().and_then(Self::new).ok_or("a quota is a positive number")
    }
}

impl Name {
    /// From the name in a request, where null is the default.
    pub fn of(name: Option<&str>) -> Self {
        name.map_or(Self::Default, |name| Self::Exact(name.to_owned()))
    }

    /// The inverse of [`Name::of`].
    pub fn exact(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::Exact(name) => Some(name),
        }
    }
}

impl QuotaEntity {
    /// The entity types that it has, and their names.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, &Name)> {
        let parts = [(USER, &self.user), (CLIENT_ID, &self.client_id), (IP, &self.ip)];
        parts.into_iter().filter_map(|(kind, name)| Some((kind, name.as_ref()?)))
    }

    /// The part of this entity type; `None` if there is no such type.
    pub fn part_mut(&mut self, kind: &str) -> Option<&mut Option<Name>> {
        match kind {
            USER => Some(&mut self.user),
            CLIENT_ID => Some(&mut self.client_id),
            IP => Some(&mut self.ip),
            _ => None,
        }
    }
}

/// Such as `user=ada client-id=<default>`.
impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (kind, name)) in self.parts().enumerate() {
            let space = if at == 0 { "" } else { " " };
            write!(f, "{space}{kind}={}", name.exact().unwrap_or("<default>"))?;
        }
        Ok(())
    }
}

impl Quotas {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, entity: &QuotaEntity) -> Option<&QuotaValues> {
        self.0.get(entity)
    }

    pub fn entries(&self) -> impl Iterator<Item = (&QuotaEntity, &QuotaValues)> {
        self.0.iter()
    }

    /// Replaces all quotas of an entity.
    pub fn set(&mut self, entity: QuotaEntity, values: QuotaValues) {
        if values.is_empty() {
            self.0.remove(&entity);
        } else {
            self.0.insert(entity, values);
        }
    }

    /// The quotas of this key that apply to a client: none, or the most specific one in Kafka's order
    /// (`ClientQuotaManager.DefaultQuotaCallback`).
    ///
    /// A client chooses its id, so a quota for each default client id does not limit its user. If that user
    /// part has a quota of its own too, which Kafka ignores, it follows as the total of all these client ids.
    /// It is raised to the first one, so a single client gets what it would get from Kafka.
    pub fn of_client(&self, key: QuotaKey, user: &str, client_id: &str) -> Vec<Quota> {
        let levels = |name| [Some(Name::of(Some(name))), Some(Name::Default), None];
        let mut entities = levels(user).into_iter().flat_map(|user| {
            levels(client_id).map(|id| QuotaEntity { user: user.clone(), client_id: id, ip: None })
        });
        let Some(first) = entities.find_map(|entity| self.quota(key, entity)) else {
            return Vec::new();
        };
        let total = (first.entity.client_id == Some(Name::Default))
            .then(|| self.quota(key, QuotaEntity { client_id: None, ..first.entity.clone() }))
            .flatten()
            .map(|total| Quota { rate: Rate(total.rate.0.max(first.rate.0)), ..total });
        std::iter::once(first).chain(total).collect()
    }

    /// The most that all clients of a user get together, if that has a limit: the quota of the user, plus
    /// those that are set for single client ids.
    pub fn of_user(&self, key: QuotaKey, user: &str) -> Option<Quota> {
        let mut of_client_ids = 0.0;
        for name in [Name::of(Some(user)), Name::Default] {
            let entity = QuotaEntity { user: Some(name), ..QuotaEntity::default() };
            let entries =
                self.0.range(entity.clone()..).take_while(|(it, _)| it.user == entity.user);
            let values = entries.filter(|(it, _)| matches!(it.client_id, Some(Name::Exact(_))));
            of_client_ids += values.filter_map(|(_, it)| it.get(&key)).map(|it| it.0).sum::<f64>();
            let each =
                self.quota(key, QuotaEntity { client_id: Some(Name::Default), ..entity.clone() });
            if let Some(total) = self.quota(key, entity) {
                let rate = total.rate.0.max(each.map_or(0.0, |it| it.rate.0));
                return Some(Quota { rate: Rate(rate + of_client_ids), ..total });
            }
            if each.is_some() {
                break;
            }
        }
        None
    }

    /// The `connection_creation_rate` of an address.
    pub fn of_address(&self, address: IpAddr) -> Option<Quota> {
        let names = [Name::Exact(address.to_canonical().to_string()), Name::Default];
        names.into_iter().find_map(|name| {
            let entity = QuotaEntity { ip: Some(name), ..QuotaEntity::default() };
            self.quota(QuotaKey::ConnectionCreationRate, entity)
        })
    }

    fn quota(&self, key: QuotaKey, entity: QuotaEntity) -> Option<Quota> {
        let rate = *self.0.get(&entity)?.get(&key)?;
        Some(Quota { entity, rate })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: QuotaKey = QuotaKey::ProducerByteRate;

    /// The order of Kafka's documentation, for the user `u` and the client id `c`. `*` is the default.
    const ORDER: [(&str, &str); 8] = [
        ("u", "c"),
        ("u", "*"),
        ("u", ""),
        ("*", "c"),
        ("*", "*"),
        ("*", ""),
        ("", "c"),
        ("", "*"),
    ];

    fn entity((user, client_id): (&str, &str)) -> QuotaEntity {
        let name = |name: &str| (!name.is_empty()).then(|| Name::of((name != "*").then_some(name)));
        QuotaEntity { user: name(user), client_id: name(client_id), ip: None }
    }

    #[test]
    fn first_level_applies_in_every_combination_of_levels() {
        for (levels, is_rising) in (0..256).flat_map(|levels| [(levels, true), (levels, false)]) {
            let has = |level: usize| levels & (1 << level) != 0;
            let rate = |level: usize| if is_rising { level + 1 } else { 8 - level } as f64;
            let mut quotas = Quotas::default();
            for other in [("v", "c"), ("v", "*"), ("v", ""), ("u", "d"), ("*", "d"), ("", "d")] {
                quotas.set(entity(other), [(KEY, Rate(99.0))].into());
            }
            for (level, names) in ORDER.into_iter().enumerate() {
                let key = if has(level) { KEY } else { QuotaKey::ConsumerByteRate };
                quotas.set(entity(names), [(key, Rate(rate(level)))].into());
            }
            let quota = |level, rate| Quota { entity: entity(ORDER[level]), rate: Rate(rate) };
            let expected = match (0..8).find(|level| has(*level)) {
                None => vec![],
                Some(level @ (1 | 4)) if has(level + 1) => vec![
                    quota(level, rate(level)),
                    quota(level + 1, rate(level).max(rate(level + 1))),
                ],
                Some(level) => vec![quota(level, rate(level))],
            };
            assert_eq!(quotas.of_client(KEY, "u", "c"), expected, "{levels:08b}");
        }
    }

    #[test]
    fn rate_keeps_every_digit_in_json() {
        for value in [0.1 + 0.2, 1e-300, 1_048_576.0, f64::MAX] {
            let json = serde_json::to_string(&Rate(value)).unwrap();
            assert_eq!(serde_json::from_str::<Rate>(&json).unwrap(), Rate(value));
        }
        assert!(serde_json::from_str::<Rate>("\"NaN\"").is_err());
    }
}
