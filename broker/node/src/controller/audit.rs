//! Puts the audit events of a change into the metadata log, next to its records.

use std::sync::Arc;

use serde_json::json;
use vltava_client::security::random;
use vltava_metadata::MetadataImage;
use vltava_metadata::audit::{Event, Outcome};
use vltava_metadata::decide::{ControlError, Decision, restore};
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::security::acl::AclBinding;
use vltava_metadata::security::credentials::Secret;

use super::Controller;
use crate::audit::details;

/// The most ACL rules in one event.
const ACLS_PER_EVENT_MAX: usize = 100;

/// The records of a change, and the result of each of its items.
type Decided<T> = (Vec<MetadataRecord>, Vec<Result<T, ControlError>>);

impl Controller {
    /// The same controller, for one change with an event for each item. Those of the items that succeed are
    /// committed with them.
    #[must_use]
    pub fn auditing(&self, events: Vec<Event>) -> Self {
        Self { events: Arc::new(events), ..self.clone() }
    }

    /// Removes the events up to the one with this id from the outbox.
    pub async fn remove_audit_events(&self, last: &str) -> Result<(), ControlError> {
        let copied = |through| MetadataRecord::AuditCopied { through };
        self.change(|image| vec![Ok((image.audit.number_of(last).map(copied), ()))])
            .await?
            .remove(0)
    }

    /// Decides on a change, based on this image. The last decisions are those on its items, except for the
    /// records of new owners. It adds a new login secret if one is due. Fails if the change must wait for a
    /// restore.
    pub(super) fn decided<T>(
        &self,
        image: &MetadataImage,
        decide: impl Fn(&MetadataImage) -> Vec<Decision<T>>,
    ) -> Result<Decided<T>, ControlError> {
        let decisions = decide(image);
        let is_owner =
            |it: &&Decision<T>| matches!(it, Ok((Some(MetadataRecord::Owned { .. }), _)));
        let owners = decisions.iter().rev().take_while(is_owner).count();
        let preparing = (decisions.len() - owners).saturating_sub(self.events.len());
        let (mut records, mut number) = (Vec::new(), image.audit.next_number());
        let answer = |(at, decision): (usize, Decision<T>)| {
            let (record, answer) = decision?;
            let event = at.checked_sub(preparing).and_then(|item| self.events.get(item));
            let events = event.map_or_default(|it| events_of(it, record.as_ref()));
            records.extend(record);
            for event in events {
                records.push(MetadataRecord::Audit { number, event: Box::new(event) });
                number += 1;
            }
            Ok(answer)
        };
        let answers = decisions.into_iter().enumerate().map(answer).collect();
        restore::check_allowed(image, &records)?;
        if image.needs_login_secret(&records) {
            records.insert(0, MetadataRecord::LoginSecret(Secret(random::<32>().to_vec())));
        }
        Ok((records, answers))
    }
}

/// Splits records into batches: each record with its events, and with the records that continue it.
pub(super) fn batches(mut records: &[MetadataRecord]) -> impl Iterator<Item = &[MetadataRecord]> {
    std::iter::from_fn(move || {
        let (first, rest) = records.split_first()?;
        records.split_off(..=rest.iter().take_while(|next| next.continues(first)).count())
    })
}

/// The events of an item. Those of ACLs list all rules that were changed, since a request may only have a
/// filter, and too many rules for one event.
fn events_of(event: &Event, record: Option<&MetadataRecord>) -> Vec<Event> {
    let Some(MetadataRecord::Acls { removed, added }) = record else { return vec![event.clone()] };
    let chunks = removed.chunks(ACLS_PER_EVENT_MAX).chain(added.chunks(ACLS_PER_EVENT_MAX));
    let part = |(at, rules): (usize, &[AclBinding])| {
        let rules: Vec<_> = rules.iter().map(AclBinding::to_string).collect();
        let details = details::limited(details::members(json!({ "acls": rules })), Outcome::Ok);
        let id = if at == 0 { event.id.clone() } else { format!("{}-{at}", event.id) };
        Event { id, details, ..event.clone() }
    };
    chunks.enumerate().map(part).collect()
}
