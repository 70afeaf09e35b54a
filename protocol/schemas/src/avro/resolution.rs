//! The fields of a record that was written with another version of its schema, or without some of them.

use std::collections::{BTreeMap, HashMap};

use super::{AvroSchema, Field, Kind, Record};
use crate::Resolution;
use crate::limits::{Budget, MAX_JSON_BYTES};

impl AvroSchema {
    fn record(&self) -> Option<&Record> {
        match &self.nodes[self.root].kind {
            Kind::Record(record) => Some(record),
            _ => None,
        }
    }

    pub(crate) fn required(&self) -> Vec<String> {
        let fields = self.record().into_iter().flat_map(|record| &record.fields);
        let columns = self.columns().into_iter().flatten().zip(fields);
        let required =
            columns.filter(|(column, field)| !column.nullable && field.default.is_none());
        required.map(|(column, _)| column.name).collect()
    }

    /// Unlike in the specification, the writer's aliases count too: a reader may be the older one.
    pub(crate) fn resolve(&self, writer: &Self) -> Option<Resolution> {
        let (own, other) = (self.record()?, writer.record()?);
        if !self.is_version_of(writer) {
            return None;
        }
        let spare = other.fields.iter().filter(|it| !own.positions.contains_key(&it.name));
        let by_name: HashMap<_, _> = spare.clone().map(|it| (&it.name, it)).collect();
        let by_alias: HashMap<_, _> =
            spare.flat_map(|it| it.aliases.iter().map(move |alias| (alias, it))).collect();
        let (mut resolution, mut bytes) = (Resolution::default(), 0);
        let mut budget = Budget::for_payload(self.source_len);
        for field in own.fields.iter().filter(|it| !other.positions.contains_key(&it.name)) {
            let sources = field.aliases.iter().filter_map(|alias| by_name.get(alias));
            let mut sources = sources.chain(by_alias.get(&field.name));
            if let Some(source) = sources.find(|it| !resolution.renamed.contains_key(&it.name)) {
                resolution.renamed.insert(source.name.clone(), field.name.clone());
            } else if bytes < MAX_JSON_BYTES
                && let Some((json, types)) =
                    self.default_of(field, &mut budget).filter(|it| it.0 != "null")
            {
                bytes += json.len();
                for (place, name) in types {
                    resolution.types.insert(format!("/{}{place}", field.name), name);
                }
                resolution.defaults.push((field.name.clone(), json));
            }
        }
        Some(resolution)
    }

    pub(crate) fn is_version_of(&self, other: &Self) -> bool {
        self.is_called_like(other) || other.is_called_like(self)
    }

    /// Whether its record has the name of the other's, or that name as an alias.
    fn is_called_like(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|it| it.nodes[it.root].named.as_ref());
        own.zip(other).is_some_and(|(own, other)| {
            own.name.parts().1 == other.name.parts().1 || own.aliases.contains(&other.name)
        })
    }

    /// The default of a field as a payload would show it, and its types, if it has a valid one.
    fn default_of(
        &self,
        field: &Field,
        budget: &mut Budget,
    ) -> Option<(String, BTreeMap<String, String>)> {
        field.default.as_ref()?;
        let (payload, mut json) = (self.encode_default(field, budget).ok()?, Vec::new());
        self.node_to_json(field.node, &payload, &mut json).ok()?;
        // The target is not known here, and may have named its records after their columns.
        let types =
            self.node_types(field.node, &payload, |own| !matches!(own.kind, Kind::Record(_)));
        Some((String::from_utf8(json).ok()?, types.ok()?))
    }
}
