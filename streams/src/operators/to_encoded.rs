//! Writes records with schemas to a topic: the end of a stream.

use std::sync::Arc;

use super::{Next, Operator};
use crate::format::Format;
use crate::format::decoded::Form;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::schemas::encoder::{Encoding, OutputSchema, RecordEncoder};
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::stream::{End, Stream};

impl<C: Chain> Stream<C> {
    /// Like [`Stream::to`], but encodes keys and values with schemas of the subjects `<topic>-key` and
    /// `<topic>-value`. It takes all that [`decoded`](crate::decoded()) gives, and the messages of
    /// [`protobuf`](crate::protobuf()). A null stays a null. A record fails if it does not match.
    ///
    /// The pipeline does not start if the registry rejects a schema: see [`RunError`](crate::RunError).
    ///
    /// ```
    /// use vltava_streams::testing::{TestDriver, TestRecord};
    /// use vltava_streams::{Encoding, SchemaType, Topology, decoded, json, utf8};
    ///
    /// const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"cents","type":"long"}]}"#;
    ///
    /// let app = Topology::new("large");
    /// app.stream("orders", (utf8(), decoded(json())))
    ///     .filter(|order| order.value.get("cents").and_then(|it| it.as_i64()) > Some(1000))
    ///     .to_encoded("large", (Encoding::unchanged(), Encoding::avro(ORDER)));
    ///
    /// let mut driver = TestDriver::new(app.build()?);
    /// driver.register("orders-value", SchemaType::Avro, ORDER);
    /// driver.send("orders", TestRecord::new("o-1", driver.encode("orders-value", r#"{"cents":1200}"#)));
    /// let large = driver.read("large").remove(0).value.unwrap();
    /// assert_eq!(driver.decode(&large), r#"{"cents":1200}"#);
    /// # Ok::<(), vltava_streams::BuildError>(())
    /// ```
    #[track_caller]
    pub fn to_encoded(self, topic: &str, (key, value): (Encoding, Encoding)) -> End {
        let [key, value] = [("key", key), ("value", value)].map(|(part, encoding)| {
            let schema = Arc::new(OutputSchema::new(format!("{topic}-{part}"), encoding)?);
            self.node.plan.lock().output_schemas.push(schema.clone());
            Some(schema)
        });
        let formats = self.chain.formats();
        let encoder = RecordEncoder::new([
            (key, Form::of(formats.0), formats.0.decodes_to().is_some()),
            (value, Form::of(formats.1), formats.1.decodes_to().is_some()),
        ]);
        self.end(
            OperatorKind::To,
            Some(topic),
            ToEncoded { topic: topic.to_owned(), output: None, encoder },
        )
    }
}

#[derive(Clone, Debug)]
struct ToEncoded {
    topic: String,
    output: Option<OutputId>,
    encoder: RecordEncoder,
}

impl<K: Format, V: Format> Operator<K, V> for ToEncoded {
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.output = Some(task.outputs.open(&self.topic));
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let output = self.output.expect("`init` has opened it");
        match self.encoder.encode(record.raw(), &cx.origin, &cx.task.schemas) {
            Ok(encoded) => cx.task.write(output, &encoded).map_err(|cause| next.fault(cause)),
            Err(reason) => Err(cx.task.failures.of_closure(next.node, reason)),
        }
    }
}
