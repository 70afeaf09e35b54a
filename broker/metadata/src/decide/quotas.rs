//! Decisions on [quotas](crate::quotas), with the messages of Kafka's `ClientQuotaControlManager`.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use super::{ControlError, Decision};
use crate::MetadataImage;
use crate::quotas::{NAME_BYTES_MAX, Name, QuotaEntity, QuotaKey, QuotaValues, Rate};
use crate::records::MetadataRecord;

/// The most entities with quotas. Kafka has no limit, but every node keeps all of them in memory.
const ENTITIES_MAX: usize = 100_000;
/// A whole number may be off by this much.
const FRACTION_MAX: f64 = 1e-6;

/// The change of one entity, as a request describes it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct QuotaChange {
    /// Entity types and their names; `None` is the default.
    pub entity: Vec<(String, Option<String>)>,
    /// Keys and their new values; `None` removes one.
    pub values: Vec<(String, Option<f64>)>,
}

/// Decides on each change on its own. An entity that occurs twice is not changed.
pub fn alter(image: &MetadataImage, changes: &[QuotaChange]) -> Vec<Decision<()>> {
    let entities: Vec<_> = changes.iter().map(|change| entity(&change.entity)).collect();
    let mut counts: HashMap<&QuotaEntity, usize> = HashMap::new();
    for entity in entities.iter().flatten() {
        *counts.entry(entity).or_default() += 1;
    }
    let mut free = ENTITIES_MAX.saturating_sub(image.quotas.len());
    let decide = |(change, entity): (&QuotaChange, &Result<QuotaEntity, String>)| {
        let entity = entity.as_ref().map_err(Clone::clone)?;
        if counts[entity] > 1 {
            return Err(format!("Ignoring duplicate entity {entity}"));
        }
        let before = image.quotas.get(entity).cloned().unwrap_or_default();
        let values = changed(entity, before.clone(), &change.values)?;
        if values == before {
            return Ok((None, ()));
        }
        if before.is_empty() {
            let full = || format!("a cluster can have quotas for at most {ENTITIES_MAX} entities");
            free = free.checked_sub(1).ok_or_else(full)?;
        }
        Ok((Some(MetadataRecord::Quota { entity: entity.clone(), values }), ()))
    };
    let decisions = changes.iter().zip(&entities).map(decide);
    decisions.map(|decision| decision.map_err(ControlError::Request)).collect()
}

/// Checks the entity of a request. The error is the message for the client.
pub fn entity(parts: &[(String, Option<String>)]) -> Result<QuotaEntity, String> {
    if parts.is_empty() {
        return Err("Invalid empty client quota entity".to_owned());
    }
    let mut entity = QuotaEntity::default();
    for (kind, name) in parts {
        let unknown = || format!("Unhandled client quota entity type: {kind}");
        let part = entity.part_mut(kind).ok_or_else(unknown)?;
        match name.as_deref().map(str::len) {
            Some(0) => return Err(format!("Empty {kind} not supported")),
            Some(bytes) if bytes > NAME_BYTES_MAX => {
                return Err(format!("a {kind} with a quota has at most {NAME_BYTES_MAX} bytes"));
            }
            _ => {}
        }
        if part.replace(Name::of(name.as_deref())).is_some() {
            return Err(format!("Invalid client quota entity, duplicate entity entry {kind}"));
        }
    }
    if entity.ip.is_some() && parts.len() > 1 {
        // With Kafka's missing space.
        let message = "Invalid quota entity combination, IP entity shouldnot be combined with \
                       User or ClientId";
        return Err(message.to_owned());
    }
    if let Some(Name::Exact(name)) = &mut entity.ip {
        let invalid = || format!("{name} is not a valid IP address. Host names are not resolved.");
        *name = canonical_address(name).ok_or_else(invalid)?;
    }
    Ok(entity)
}

/// The one text of an address that has several, such as `::1` for `[0:0:0:0:0:0:0:1]`.
pub fn canonical_address(text: &str) -> Option<String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    Some(bare.parse::<IpAddr>().ok()?.to_canonical().to_string())
}

fn changed(
    entity: &QuotaEntity,
    mut values: QuotaValues,
    changes: &[(String, Option<f64>)],
) -> Result<QuotaValues, String> {
    let mut seen = HashSet::new();
    for (name, value) in changes {
        if !seen.insert(name) {
            return Err(format!("Duplicate quota key {name} not updating quota for this entity"));
        }
        let fits =
            |key: &QuotaKey| (*key == QuotaKey::ConnectionCreationRate) == entity.ip.is_some();
        match (QuotaKey::named(name).filter(fits), value) {
            (Some(key), Some(value)) => drop(values.insert(key, rate(key, *value)?)),
            (Some(key), None) => drop(values.remove(&key)),
            (None, Some(_)) => return Err(format!("Invalid configuration key {name}")),
            // Kafka does not check the keys that are removed.
            (None, None) => {}
        }
    }
    Ok(values)
}

fn rate(key: QuotaKey, value: f64) -> Result<Rate, String> {
    let name = key.name();
    if value <= 0.0 {
        return Err(format!("Quota {name} must be greater than 0"));
    }
    let integer = match key {
        QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => {
            Some((i64::MAX as f64, "a LONG"))
        }
        QuotaKey::ConnectionCreationRate => Some((f64::from(i32::MAX), "an INT")),
        QuotaKey::RequestPercentage | QuotaKey::ControllerMutationRate => None,
    };
    match integer {
        Some((most, kind)) if value > most => {
            Err(format!("Proposed value for {name} is too large for {kind}."))
        }
        Some(_) if value < 1.0 || value.fract() > FRACTION_MAX => {
            Err(format!("{name} cannot be a fractional value."))
        }
        _ => Rate::new(value).ok_or_else(|| format!("Quota {name} must be a finite number")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(entity: &[(&str, &str)], values: &[(&str, Option<f64>)]) -> QuotaChange {
        let part = |(kind, name): &(&str, &str)| ((*kind).to_owned(), Some((*name).to_owned()));
        QuotaChange {
            entity: entity.iter().map(part).collect(),
            values: values.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect(),
        }
    }

    /// Returns whether there was a record.
    fn apply(image: &mut MetadataImage, change: QuotaChange) -> bool {
        let (record, ()) = alter(image, &[change]).remove(0).unwrap();
        record.map(|record| image.apply(image.applied, record).unwrap()).is_some()
    }

    #[test]
    fn invalid_change_is_rejected() {
        let user = &[("user", "ada")][..];
        let ip = &[("ip", "10.0.0.1")][..];
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        for (entity, key, value, expected) in [
            (&[][..], "request_percentage", 1.0, "empty client quota entity"),
            (&[("group", "g")], "request_percentage", 1.0, "Unhandled"),
            (&[("user", "")], "request_percentage", 1.0, "Empty user"),
            (&[("user", &long)], "request_percentage", 1.0, "at most 1024 bytes"),
            (&[("user", "a"), ("user", "b")], "request_percentage", 1.0, "duplicate"),
            (&[("user", "a"), ("ip", "::1")], "request_percentage", 1.0, "combination"),
            (&[("ip", "localhost")], "connection_creation_rate", 1.0, "not a valid IP"),
            (user, "connection_creation_rate", 1.0, "Invalid configuration key"),
            (ip, "producer_byte_rate", 1.0, "Invalid configuration key"),
            (user, "producer_byte_rate", 0.0, "greater than 0"),
            (user, "producer_byte_rate", 1.5, "fractional"),
            (user, "producer_byte_rate", 1e-9, "fractional"),
            (user, "producer_byte_rate", 1e19, "too large for a LONG"),
            (ip, "connection_creation_rate", 3e9, "too large for an INT"),
            (user, "producer_byte_rate", f64::NAN, "finite"),
            (user, "request_percentage", f64::INFINITY, "finite"),
        ] {
            let decided =
                alter(&MetadataImage::default(), &[change(entity, &[(key, Some(value))])]);
            let error = decided[0].clone().unwrap_err().to_string();
            assert!(error.contains(expected), "{entity:?} {key}={value}: {error}");
        }
    }

    #[test]
    fn repeated_entity_is_rejected_and_others_are_changed() {
        let of = |name| change(&[("user", name)], &[("request_percentage", Some(1.0))]);
        let decided = alter(&MetadataImage::default(), &[of("a"), of("b"), of("a")]);
        assert_eq!(decided.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, true, false]);
    }

    #[test]
    fn address_has_one_entity_in_all_its_forms_and_survives_a_snapshot() {
        let mut image = MetadataImage::default();
        let key = "connection_creation_rate";
        assert!(apply(&mut image, change(&[("ip", "[::ffff:10.0.0.1]")], &[(key, Some(5.0))])));
        assert!(!apply(&mut image, change(&[("ip", "10.0.0.1")], &[(key, Some(5.0))])));
        let mut restored = MetadataImage::default();
        for record in image.snapshot() {
            let record = MetadataRecord::decode(&record.encode()).unwrap();
            restored.apply(restored.applied, record).unwrap();
        }
        let quota = restored.quotas.of_address("10.0.0.1".parse().unwrap());
        assert_eq!(quota.map(|quota| quota.rate), Rate::new(5.0));
        assert!(apply(&mut image, change(&[("ip", "10.0.0.1")], &[(key, None)])));
        assert!(image.quotas.is_empty());
    }
}
