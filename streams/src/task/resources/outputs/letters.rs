//! Writes dead letters and rejected records, and counts them at their outlets.

use vltava_protocol::record::record::{Header, Headers};

use super::{OutputId, RECORD_HEADER_BYTES};
use crate::buffer::Buffer;
use crate::operator_kind::OperatorKind;
use crate::record::RawRecord;
use crate::schemas::encoded::ORIGIN_HEADER;
use crate::task::processor::{Meter, ProcessorId};
use crate::task::resources::Resources;

/// The most bytes of the reason in a dead letter. A reason may quote a record of any size.
const REASON_BYTES_MAX: usize = 2000;

/// The header of a dead letter or a rejected record that contains the reason.
pub const REASON_HEADER: &str = "vltava.reason";
/// The header that names the node where the record failed or was rejected.
pub const NODE_HEADER: &str = "vltava.node";

/// A node that sets a record aside, and the operator that stands for such records, such as `late`.
pub(crate) type Outlet = (ProcessorId, OperatorKind);

impl Resources {
    /// Adds a failed or rejected record: its bytes unchanged, plus headers with the reason.
    pub(crate) fn write_dead_letter(
        &mut self,
        id: OutputId,
        record: &RawRecord<'_>,
        outlet: Outlet,
        reason: &str,
    ) {
        let at = self.write_untraced_letter(id, record, outlet, reason);
        self.trace.note_written(self.outputs.newest(id, at));
    }

    /// Like [`Self::write_dead_letter`], for something that was made from earlier records. Returns its slot.
    pub(crate) fn write_untraced_letter(
        &mut self,
        id: OutputId,
        record: &RawRecord<'_>,
        outlet: Outlet,
        reason: &str,
    ) -> usize {
        self.count_at(outlet, record);
        let (mut key, mut value) = (Buffer::default(), Buffer::default());
        if let Some(rewrite) = &self.failures.rewrite {
            rewrite(record, &mut key, &mut value);
        }
        let record = record.with(key.get().or(record.key), value.get().or(record.value));
        let seal = self.failures.seal.as_ref();
        let sealed = seal.zip(record.value).and_then(|(seal, value)| seal(value));
        let record = record.with(record.key, sealed.as_deref().map(str::as_bytes).or(record.value));
        let nodes = self.nodes.clone();
        let source = record.source;
        let origin = format!("{}/{}/{}", source.topic, source.partition, record.offset);
        // A compacted topic takes no record without a key.
        let spare_key = self.outputs.topics[id.0].needs_keys.then_some(origin.as_bytes());
        let record = record.with(record.key.or(spare_key), record.value);
        let added = [
            (REASON_HEADER, &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)]),
            (NODE_HEADER, nodes[outlet.0.0].name.as_str()),
            (ORIGIN_HEADER, origin.as_str()),
        ];
        let added =
            added.map(|(key, value)| Header { key: key.as_bytes(), value: Some(value.as_bytes()) });
        let most = self.outputs.topics[id.0].batch_bytes_max;
        let lengths = added.map(|header| header.key.len() + header.value.map_or(0, <[u8]>::len));
        let record_bytes = record.key.map_or(0, <[u8]>::len)
            + record.value.map_or(0, <[u8]>::len)
            + record.headers.bytes();
        let content = record_bytes + lengths.iter().sum::<usize>() + RECORD_HEADER_BYTES;
        self.outputs.bytes += content;
        let at = self.outputs.topics[id.0].slots_of(record.key).start;
        let builder = self.outputs.builder(id, at, record.timestamp, content);
        let before = builder.mark();
        // A record that cannot fit is not copied: it may have millions of headers.
        let may_fit = record_bytes <= most;
        if may_fit {
            let mut encoded = Vec::new();
            let headers = Headers::write_all(record.headers.iter().chain(added), &mut encoded);
            builder.append_encoded(record.timestamp, record.key, record.value, headers);
        }
        if !may_fit || builder.bytes() > most {
            // The topic would reject it every time. Write only the headers, which name its origin.
            builder.truncate(before);
            builder.append(record.timestamp, spare_key, None, &added);
        }
        at
    }

    /// Counts a record that is set aside.
    pub(crate) fn count_at(&mut self, (from, operator): Outlet, record: &RawRecord<'_>) {
        let input = (operator != OperatorKind::DeadLetters).then_some(from);
        let at = self.nodes.iter().position(|it| it.input == input && it.operator == operator);
        #[cfg(test)]
        assert!(at.is_some(), "{} has no outlet {operator}", self.nodes[from.0].name);
        if let Some(at) = at {
            self.outlets[at].count(record);
        }
    }

    /// Moves the counters of the outlets to `meters`, indexed by node.
    pub(crate) fn report_outlets(&mut self, meters: &mut [Meter]) {
        self.outlets.iter_mut().zip(meters).for_each(|(meter, sum)| meter.drain_to(sum));
    }
}
