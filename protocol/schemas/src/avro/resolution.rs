//! The fields of a record that was written with another version of its schema, or without some of them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::{AvroSchema, Field, Kind, Logical, Node, NodeId, Record};
use crate::limits::{Budget, MAX_JSON_BYTES};
use crate::versions::{Change, FieldChange, FieldName};
use crate::{Resolution, UnionRecords};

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
        let mut resolution = Resolution::default();
        let mut bytes = 0;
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

    pub(crate) fn changes(
        &self,
        writer: &Self,
        is_read: &dyn Fn(&str) -> bool,
    ) -> Option<BTreeSet<FieldChange>> {
        let mut found = BTreeSet::new();
        let mut seen = HashSet::new();
        // The reader's type, the writer's type, and the writer's name of their field.
        let mut left: Vec<(NodeId, NodeId, FieldName<'_>)> = Vec::new();
        if self.record().is_none() && writer.record().is_none() {
            left.push((self.root, writer.root, ("", "")));
        } else {
            let root = self.record()?;
            let renamed = self.resolve(writer)?.renamed;
            for field in &writer.record()?.fields {
                let name = renamed.get(&field.name).unwrap_or(&field.name);
                let Some(&at) = root.positions.get(name).filter(|_| is_read(name)) else {
                    continue;
                };
                let theirs = (writer.name()?, field.name.as_str());
                if *name != field.name {
                    found.insert(FieldChange::new(Change::Renamed, theirs, ""));
                }
                left.push((root.fields[at].node, field.node, theirs));
            }
        }
        while let Some((ours, theirs, name)) = left.pop() {
            let (ours, theirs) = (self.alternatives(ours), writer.alternatives(theirs));
            if ours.len() > 1 && theirs.len() == 1 {
                found.insert(FieldChange::new(Change::NoUnion, name, ""));
            }
            for &id in &theirs {
                let other = &writer.nodes[id];
                let all = || ours.iter().map(|at| &self.nodes[*at]);
                let same = all().find(|it| it.full_name() == other.full_name());
                let same = same.or_else(|| all().find(|it| are_called_alike(it, other)));
                if same.is_none() && theirs.len() > 1 {
                    found.insert(FieldChange::new(Change::Branch, name, other.full_name()));
                    continue;
                }
                let Some(own) = same.or(all().next().filter(|_| ours.len() == 1)) else { continue };
                if let Some(change) = type_change(own, other) {
                    found.insert(FieldChange::new(change, name, other.full_name()));
                }
                match (&own.kind, &other.kind) {
                    (Kind::Array(own), Kind::Array(other)) | (Kind::Map(own), Kind::Map(other)) => {
                        left.push((*own, *other, name));
                    }
                    (Kind::Record(own), Kind::Record(other)) if !seen.contains(&id) => {
                        seen.insert(id);
                        let owner = writer.nodes[id].full_name();
                        for field in &other.fields {
                            if let Some(&at) = own.positions.get(&field.name) {
                                left.push((own.fields[at].node, field.node, (owner, &field.name)));
                            }
                        }
                        let renamed = renamed_fields(own, other).map(|it| (owner, it));
                        found.extend(renamed.map(|it| FieldChange::new(Change::Unmatched, it, "")));
                    }
                    _ => {}
                }
            }
        }
        Some(found)
    }

    pub(crate) fn has_choice_at(&self, place: &str) -> bool {
        let id = place.split('/').skip(1).try_fold(self.root, |id, step| {
            let all = self.alternatives(id);
            let [only] = all[..] else { return None };
            match &self.nodes[only].kind {
                Kind::Record(record) => Some(record.fields[*record.positions.get(step)?].node),
                Kind::Array(item) | Kind::Map(item) => Some(*item),
                _ => None,
            }
        });
        id.is_some_and(|id| self.nodes[id].has_several_branches(&self.nodes))
    }

    pub(crate) fn union_records(&self) -> Vec<UnionRecords> {
        // A record can be in many unions. Each set of records is listed once.
        let mut unions: BTreeSet<Vec<NodeId>> = BTreeSet::new();
        for node in &self.nodes {
            let Kind::Union(all) = &node.kind else { continue };
            let is_record = |id: &NodeId| matches!(self.nodes[*id].kind, Kind::Record(_));
            unions.insert(all.iter().copied().filter(is_record).collect());
        }
        let entry = |id: &NodeId| {
            let Kind::Record(record) = &self.nodes[*id].kind else { return None };
            let fields: BTreeSet<String> = record.fields.iter().map(|it| it.name.clone()).collect();
            Some((self.nodes[*id].full_name().to_owned(), fields))
        };
        let several = unions.iter().filter(|all| all.len() > 1);
        several.map(|all| all.iter().filter_map(entry).collect()).collect()
    }

    /// The types that a value of `id` can have, except null.
    pub(super) fn alternatives(&self, id: NodeId) -> Vec<NodeId> {
        let mut all =
            if let Kind::Union(all) = &self.nodes[id].kind { all.clone() } else { vec![id] };
        all.retain(|at| !matches!(self.nodes[*at].kind, Kind::Null));
        all
    }

    pub(crate) fn is_version_of(&self, other: &Self) -> bool {
        self.is_called_like(other) || other.is_called_like(self)
    }

    /// Whether its type, or a branch of that, has this full name or alias.
    pub(crate) fn has_root_called(&self, name: &str) -> bool {
        let all = self.alternatives(self.root);
        all.iter()
            .filter_map(|id| self.nodes[*id].named.as_ref())
            .any(|it| it.is_called(name, false))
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
        let payload = self.encode_default(field, budget).ok()?;
        let mut json = Vec::new();
        self.node_to_json(field.node, &payload, &mut json).ok()?;
        let types = self.node_types(field.node, &payload, true);
        Some((String::from_utf8(json).ok()?, types.ok()?))
    }
}

/// Whether one of two named types reads the other.
fn are_called_alike(one: &Node, other: &Node) -> bool {
    let reads = |reader: &Node, writer: &Node| {
        reader.named.as_ref().is_some_and(|it| it.is_called(writer.full_name(), true))
    };
    reads(one, other) || reads(other, one)
}

/// Any other difference between two types keeps a value, or fails when that value is encoded.
fn type_change(reader: &Node, writer: &Node) -> Option<Change> {
    let has_nanos =
        |node: &Node| matches!(node.logical, Some(Logical::Temporal(it)) if it.nanos(1) == 1);
    match (&reader.kind, &writer.kind) {
        // A named column would be cut to microseconds.
        _ if has_nanos(writer) && !has_nanos(reader) => Some(Change::Type),
        (Kind::Float, Kind::Double) => Some(Change::Precision),
        // The shortest digits of a large float are those of another integer.
        (Kind::Long, Kind::Float | Kind::Double) => Some(Change::Type),
        (Kind::Record(_), Kind::Record(_)) if !are_called_alike(reader, writer) => {
            Some(Change::Type)
        }
        _ => (reader.is_base64() != writer.is_base64()).then_some(Change::Type),
    }
}

/// The names of the fields of `writer` that `reader` has only by an alias.
fn renamed_fields<'a>(reader: &'a Record, writer: &'a Record) -> impl Iterator<Item = &'a str> {
    let lacking = reader.fields.iter().filter(|it| !writer.positions.contains_key(&it.name));
    let aliases: HashSet<&String> = lacking.flat_map(|it| &it.aliases).collect();
    let is_lacking = move |name: &String| {
        reader.positions.contains_key(name) && !writer.positions.contains_key(name)
    };
    let spare = writer.fields.iter().filter(move |it| !reader.positions.contains_key(&it.name));
    spare
        .filter(move |it| aliases.contains(&it.name) || it.aliases.iter().any(is_lacking))
        .map(|it| it.name.as_str())
}
