//! The fields of a record that was written with another version of its schema, or without some of them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::{AvroSchema, Field, Kind, Node, NodeId, Record};
use crate::limits::{Budget, MAX_DEPTH, MAX_JSON_BYTES};
use crate::{Branches, Resolution, UnionRecords};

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
        let Resolution { renamed, types, .. } = &mut resolution;
        // A named type can be used many times. This keeps the result linear in the size of the schema.
        let budget = Budget::for_payload(writer.source_len / 64);
        let mut changes = Changes { reader: self, writer, path: Vec::new(), budget, types };
        for field in &other.fields {
            let name = renamed.get(&field.name).unwrap_or(&field.name);
            changes.compare("", (own, name.as_str()), field.node);
        }
        Some(resolution)
    }

    pub(crate) fn unmatched(
        &self,
        writer: &Self,
        is_read: &dyn Fn(&str) -> bool,
    ) -> Option<BTreeSet<String>> {
        let (root, renamed) = (self.record()?, self.resolve(writer)?.renamed);
        let mut left: Vec<(NodeId, NodeId)> = Vec::new();
        for field in writer.record()?.fields.iter().filter(|it| is_read(&it.name)) {
            let position = root.positions.get(renamed.get(&field.name).unwrap_or(&field.name));
            left.extend(position.map(|at| (root.fields[*at].node, field.node)));
        }
        let (mut names, mut seen) = (BTreeSet::new(), HashSet::new());
        while let Some((ours, theirs)) = left.pop() {
            match (&self.nodes[ours].kind, &writer.nodes[theirs].kind) {
                (_, Kind::Union(all)) => left.extend(all.iter().map(|id| (ours, *id))),
                (Kind::Union(all), _) => {
                    let has_choice = self.nodes[ours].has_several_branches(&self.nodes);
                    let name = writer.nodes[theirs].full_name();
                    let fits = |id: &&NodeId| {
                        let named = self.nodes[**id].named.as_ref();
                        !has_choice || named.is_none_or(|it| it.is_called(name, true))
                    };
                    left.extend(all.iter().filter(fits).map(|id| (*id, theirs)));
                }
                (Kind::Array(own), Kind::Array(other)) | (Kind::Map(own), Kind::Map(other)) => {
                    left.push((*own, *other));
                }
                (Kind::Record(own), Kind::Record(other)) if !seen.contains(&theirs) => {
                    seen.insert(theirs);
                    let lacking =
                        own.fields.iter().filter(|it| !other.positions.contains_key(&it.name));
                    let aliases: HashSet<&String> = lacking.flat_map(|it| &it.aliases).collect();
                    let is_lacking = |name: &String| {
                        own.positions.contains_key(name) && !other.positions.contains_key(name)
                    };
                    for field in &other.fields {
                        if let Some(&position) = own.positions.get(&field.name) {
                            left.push((own.fields[position].node, field.node));
                        } else if aliases.contains(&field.name)
                            || field.aliases.iter().any(is_lacking)
                        {
                            names.insert(field.name.clone());
                        }
                    }
                }
                _ => {}
            }
        }
        Some(names)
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

    /// The type of all values of `id` that are not null. `None` for a union with a choice.
    fn sole_type(&self, id: NodeId) -> Option<&Node> {
        let node = &self.nodes[id];
        let Kind::Union(branches) = &node.kind else { return Some(node) };
        let mut all = branches.iter().map(|&id| &self.nodes[id]);
        let first = all.find(|it| !matches!(it.kind, Kind::Null));
        first.filter(|_| !node.has_several_branches(&self.nodes))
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
        let types = self.node_types(field.node, &payload, true);
        Some((String::from_utf8(json).ok()?, types.ok()?))
    }
}

/// Finds the fields in which a writer has a type that would change its values if it were taken for the
/// reader's. Such a type counts as a branch, so a target must have it.
struct Changes<'a> {
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    /// The writer's types that contain the current field.
    path: Vec<NodeId>,
    budget: Budget,
    types: &'a mut BTreeMap<String, String>,
}

impl Changes<'_> {
    /// Compares the field `name` of the reader's `record`, which is at `outer`, with the writer's type `id`.
    fn compare(&mut self, outer: &str, (record, name): (&Record, &str), id: NodeId) {
        let (reader, writer) = (self.reader, self.writer);
        let (Some(&position), Some(theirs)) = (record.positions.get(name), writer.sole_type(id))
        else {
            return;
        };
        let steps = 1 + (outer.len() + name.len() + theirs.full_name().len()) / 8;
        if self.budget.spend(steps).is_err() {
            return;
        }
        let mut place = outer.to_owned();
        Branches::descend(&mut place, name);
        let own = reader.sole_type(record.fields[position].node);
        let reads = |one: &Node, other: &Node| {
            one.named.as_ref().is_some_and(|it| it.is_called(other.full_name(), true))
        };
        let has_name = own.is_some_and(|own| reads(own, theirs) || reads(theirs, own));
        match (own.map(|it| &it.kind), &theirs.kind) {
            (Some(Kind::Record(inner)), Kind::Record(other)) if has_name => {
                if self.path.len() < MAX_DEPTH && !self.path.contains(&id) {
                    self.path.push(id);
                    for field in &other.fields {
                        self.compare(&place, (&**inner, field.name.as_str()), field.node);
                    }
                    self.path.pop();
                }
            }
            (None, _)
            | (Some(Kind::Record(_)), Kind::Record(_))
            | (Some(Kind::Float), Kind::Double)
            | (Some(Kind::String), Kind::Bytes)
            | (Some(Kind::Bytes), Kind::String) => {
                self.types.insert(place, theirs.full_name().to_owned());
            }
            _ => {}
        }
    }
}
