//! Writes one record for the console, with the encodings, the quotas and the appends of this API.

use std::sync::Arc;

use serde_json::Value;
use vltava_access::Access;
use vltava_access::schema_decoder::Side;
use vltava_access::schemas::SubjectVersion;
use vltava_metadata::image::TopicImage;
use vltava_metadata::quotas::QuotaKey;
use vltava_schemas::Branches;

use super::encoding::{Choice, Encoding, Source};
use super::error::RestError;
use super::json::Format;
use super::produce::{Draft, Outcome, produce};
use super::strict::Number;
use super::{Api, SealedTopics};
use crate::http::HttpShutdown;

/// Encodes and writes records. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RecordWriter(Api);

/// Selects the schema of a key or a value. By default, it is the latest one of the topic, if it has any.
#[derive(Clone, Debug, Default)]
pub(crate) struct SchemaChoice {
    pub(crate) subject: Option<String>,
    pub(crate) version: Option<i32>,
    /// The full name of a Protobuf message.
    pub(crate) message: Option<String>,
}

/// The bytes of a key or a value, and the version whose schema they have.
pub(crate) type Encoded = (Vec<u8>, Option<Arc<SubjectVersion>>);

impl RecordWriter {
    pub(crate) fn new(access: Access, sealed: SealedTopics) -> Self {
        Self(Api::new(access, sealed, HttpShutdown::default()))
    }

    /// The same writer for one request, with the permissions and the quotas of its caller.
    pub(crate) async fn admit(&self, access: &Access) -> Result<Self, RestError> {
        let api = Api { access: access.clone(), usage: Arc::default(), ..self.0.clone() };
        api.usage.admit(access, QuotaKey::RequestPercentage).await?;
        api.usage.admit(access, QuotaKey::ProducerByteRate).await?;
        Ok(Self(api))
    }

    /// Whether the values of a topic are encrypted before they are written.
    pub(crate) fn is_sealed(&self, topic: &str) -> bool {
        self.0.sealed.contains_key(topic)
    }

    /// Encodes a text as `vltava produce` does: it is JSON if there is a schema, but needs no quotes for one
    /// such as `"string"`. Without a schema, it stays as it is.
    pub(crate) async fn encode(
        &self,
        topic: &str,
        side: Side,
        text: String,
        SchemaChoice { subject, version, message }: SchemaChoice,
    ) -> Result<Encoded, RestError> {
        let source = version.map(|number| Source::Version(Number(number)));
        let plain = Choice::new(side, None, Format::String);
        let choice = Choice { subject, source, message, is_standard: false, ..plain };
        let encoding = self.0.usage.metered(choice.encoding(&self.0, topic, true)).await?;
        let Encoding::Schema { version, schema, message, .. } = &encoding else {
            return Ok((text.into_bytes(), None));
        };
        let version = version.clone();
        let is_record = schema.columns(*message).is_some();
        let schema = Arc::clone(schema);
        let message = *message;
        // A value that only lacks its tag must not become a string.
        let lacks_tag = move |text: &str| {
            let any = Branches { takes_first: true, ..Branches::default() };
            schema.has_unions()
                && schema.encode_typed(message, text.as_bytes(), &any, &mut Vec::new()).is_ok()
        };
        let encode = move || match encoding.bytes(text.as_bytes(), None) {
            Err(error) if !is_record && !lacks_tag(&text) => {
                encoding.bytes(Value::from(text).to_string().as_bytes(), None).map_err(|_| error)
            }
            encoded => encoded,
        };
        Ok((self.0.usage.metered(self.0.compute(encode)).await?, Some(version)))
    }

    /// Writes a record, and waits until it is committed.
    pub(crate) async fn write(&self, topic: &TopicImage, draft: Draft) -> Outcome {
        let mut outcomes = produce(&self.0, topic, vec![Ok(draft)], None).await;
        outcomes.pop().expect("each record has an outcome")
    }
}
