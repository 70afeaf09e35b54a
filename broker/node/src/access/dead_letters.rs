//! The rights with which records are copied to the dead letter topic of a share group.
//!
//! A copy reveals a record to the readers of another topic. So it is made on behalf of the *owner*, the user
//! who has set that topic, and only while that user may read the source and write to the target.

use vltava_metadata::config::resource::{DEAD_LETTER_OWNER, DEAD_LETTER_TOPIC, ResourceKind};
use vltava_metadata::security::{Caller, Operation, Principal};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::TopicId;

use super::{Access, Group};

/// Why a record must not be copied to a dead letter topic.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CopyDenied {
    #[error("it is no longer the group's dead letter topic")]
    Changed,
    #[error("the user who has set {DEAD_LETTER_TOPIC} no longer exists: set it again")]
    NoOwner,
    #[error(
        "{0}, who has set {DEAD_LETTER_TOPIC}, may not read the source or write to the target \
         ({1}): grant the right, or set it again as another user"
    )]
    Unauthorized(Principal, ErrorCode),
}

impl Group<'_> {
    /// The access with which one record of the topic `from` is copied to the dead letter topic `to`.
    pub fn dead_letter_access(&self, from: TopicId, to: &str) -> Result<Access, CopyDenied> {
        // One image for both keys: the owner of a newer topic must not authorize a copy to an older one.
        let image = self.metadata();
        let config = image.resource_configs.get(&(ResourceKind::Group, self.id.to_owned()));
        let setting = |key: &str| config?.get(key).map(String::as_str);
        if setting(DEAD_LETTER_TOPIC) != Some(to) {
            return Err(CopyDenied::Changed);
        }
        let exists = |owner: &Caller| match &owner.principal {
            Principal::User(name) => image.users.contains_key(&**name) || !self.access.refuses(),
            Principal::Anonymous | Principal::System(_) => true,
        };
        let owner = setting(DEAD_LETTER_OWNER).and_then(Caller::from_setting).filter(exists);
        let access = self.access.acting_as(owner.ok_or(CopyDenied::NoOwner)?);
        let denied = |code| CopyDenied::Unauthorized(access.caller.principal.clone(), code);
        access.topic(Operation::Read, from).map_err(denied)?;
        access.topic(Operation::Write, to).map_err(denied)?;
        Ok(access)
    }
}
