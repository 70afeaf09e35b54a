//! Applies the records of users, ACLs and quotas.

use std::sync::Arc;

use super::MetadataImage;
use crate::quotas::{QuotaEntity, QuotaValues};
use crate::security::acl::AclBinding;
use crate::security::credentials::User;

impl MetadataImage {
    pub(super) fn change_acls(&mut self, removed: &[AclBinding], added: Vec<AclBinding>) {
        let acls = Arc::make_mut(&mut self.acls);
        for rule in removed {
            acls.remove(rule);
        }
        for rule in added {
            acls.insert(rule);
        }
    }

    pub(super) fn set_quotas(&mut self, entity: QuotaEntity, values: QuotaValues) {
        if self.quotas.get(&entity) != Some(&values) {
            Arc::make_mut(&mut self.quotas).set(entity, values);
        }
    }

    /// Adds, changes or deletes a user. An unchanged one keeps its `Arc`, so that it does not look changed.
    pub(super) fn set_user(&mut self, name: String, user: User) {
        if self.users.get(&name).is_some_and(|known| **known == user) {
            return;
        }
        let users = Arc::make_mut(&mut self.users);
        if user.credentials.is_empty() {
            users.remove(&name);
        } else {
            users.insert(name, Arc::new(user));
        }
    }
}
