//! Applies `user.max.schema.bytes`. A record is charged to the user who wrote it last.
//!
//! The owner is a field of the record, so the usage survives compaction and failovers. The records of super
//! users, of release 1.0 and of other registries have no owner.

use vltava_metadata::decide::limits::Limited;
use vltava_metadata::limits::{Limit, Usage};

use super::records::{Key, memory_bytes, with_owner};
use super::{Decision, Registry, RegistryError};

impl Registry {
    /// Makes a user the owner of a decision's records. Errors: `NotPermitted` if they add something beyond
    /// the user's limit. A deletion or the change of an existing mode is never rejected, since it makes room.
    pub fn charge(&self, by: Limited<'_>, decision: &mut Decision) -> Result<(), RegistryError> {
        let mut used = self.bytes_by_owner.get(by.user).copied().unwrap_or(0);
        let mut grows = false;
        for (form, value) in &mut decision.records {
            let (Ok(Some(key)), Some(value)) = (Key::decode(form), value) else { continue };
            *value = with_owner(value, by.user);
            let bytes = memory_bytes(form, value);
            let old = self.forms.get(&key).and_then(|forms| forms.last());
            let own = old.filter(|old| old.owner.as_deref() == Some(by.user));
            used = used + bytes - own.map_or(0, |own| own.bytes);
            grows |= match key {
                Key::Schema(..) | Key::Mode(_) | Key::Context(_) => old.is_none(),
                Key::Config(_) => old.is_none_or(|old| bytes > old.bytes),
                Key::DeleteSubject(_) | Key::ClearSubject(_) => false,
            };
        }
        if !grows {
            return Ok(());
        }
        let checked = by.limits.check(Limit::SchemaBytes, by.user, used);
        checked.map_err(|exceeded| RegistryError::NotPermitted(exceeded.to_string()))
    }

    /// The usage of each user who has written a record.
    pub fn usage(&self) -> Vec<Usage> {
        let usage = self.bytes_by_owner.iter().map(|(user, used)| Usage {
            limit: Limit::SchemaBytes,
            user: user.as_str().into(),
            used: *used,
        });
        usage.collect()
    }
}
