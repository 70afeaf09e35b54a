//! Decodes consumed records with the schemas of the cluster's registry.

use std::collections::HashSet;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vltava_access::schema_calls::{Call, Complete};
use vltava_access::schema_decoder::{Decoder, Encoded, NotDecoded, Side};
use vltava_client::{Client, ConsumedRecord};

use super::registry::{self, UsedSchema};
use crate::{CommandError, output};

/// After this time, a schema that was missing is looked up again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Decodes the records of one topic, and warns once of each reason for which it does not.
pub(crate) struct RecordDecoder {
    topic: String,
    /// `None` once the broker has turned out to have no registry.
    decoder: Option<Decoder>,
    retry_at: Option<Instant>,
    warned: HashSet<Discriminant<NotDecoded>>,
}

impl RecordDecoder {
    /// `subjects` count as those of the topic.
    pub(crate) fn new(topic: &str, subjects: Vec<String>) -> Self {
        let decoder = Some(Decoder::new(topic, subjects));
        Self { topic: topic.to_owned(), decoder, retry_at: None, warned: HashSet::new() }
    }

    /// Replaces the key or the value with its JSON, and returns its schema, if it has one. Fails if the
    /// registry does not respond.
    pub(crate) async fn decode(
        &mut self,
        client: &mut Client,
        record: &mut ConsumedRecord,
        side: Side,
    ) -> Result<Option<UsedSchema>, CommandError> {
        let data = if side == Side::Key { &mut record.key } else { &mut record.value };
        let headers = record.headers.iter().map(|(name, value)| (&name[..], value.as_deref()));
        let encoded = data.as_deref().and_then(|data| Encoded::of(side, data, headers));
        let (Some(encoded), Some(decoder)) = (encoded, &mut self.decoder) else { return Ok(None) };
        if self.retry_at.take_if(|at| *at <= Instant::now()).is_some() {
            decoder.forget();
        }
        if let Some((key, subject)) = decoder.missing(&encoded) {
            let call = Call::ForReading { key, subject };
            let fetched = match registry::call::<Complete>(client, &call).await {
                Ok(found) => registry::parse(&found).map(|it| (Arc::new(it), found.stored.usages)),
                Err(CommandError::Registry(error)) if !error.is_retriable() => Err(error),
                Err(error) if registry::is_absent(&error) => {
                    self.decoder = None;
                    return Ok(None);
                }
                Err(error) => return Err(error),
            };
            decoder.insert(key, fetched);
        }
        let mut json = Vec::new();
        let (message, branches) = decoder.types(&encoded);
        let reason = match decoder.decode(&encoded, &mut json) {
            Ok(it) => {
                let used = UsedSchema {
                    branches,
                    id: it.id,
                    message,
                    subject: it.subject.clone(),
                    version: it.version,
                };
                *data = Some(json);
                return Ok(Some(used));
            }
            Err(reason) => reason,
        };
        self.retry_at.get_or_insert_with(|| Instant::now() + RETRY_INTERVAL);
        if !encoded.may_be_number() && self.warned.insert(discriminant(&reason)) {
            let side = side.name();
            let topic = &self.topic;
            let at = format!("{topic}-{}:{}", record.partition, record.offset);
            output::warn(&format!("the {side} at {at} {reason}; such {side}s are not decoded"));
        }
        Ok(None)
    }
}
