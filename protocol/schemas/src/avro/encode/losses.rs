//! Proves from two schemas that the encoder gives a value its own type, although it sees only the JSON.
//!
//! A type without that proof is a [`Loss`]. This module never chooses a branch, so it cannot change what is
//! written. It can only cause a rejection.

use std::collections::BTreeSet;

use super::{Dialect, Encoder};
use crate::avro::{AvroSchema, Field, Kind, Logical, Node, NodeId, Record};
use crate::error::excerpt;
use crate::flow::NOT_FINITE;
use crate::limits::{Budget, Exhausted};
use crate::tree::Json;
use crate::versions::FieldName;
use crate::{Branches, Flow, Loss, Step};

/// What a loss costs, in steps of the budget. This limits their memory.
const LOSS_STEPS: usize = 256;

/// A place of a schema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place<'s> {
    id: NodeId,
    /// The innermost field.
    field: FieldName<'s>,
    /// Whether a tag names the branch of the value.
    is_tagged: bool,
}

impl AvroSchema {
    /// The types of `source` that could become other ones of this schema. `had_union` tells the fields that
    /// have several types across versions.
    pub(crate) fn losses(
        &self,
        source: &Self,
        flow: &Flow,
        had_union: &dyn Fn(FieldName<'_>) -> bool,
        budget: &mut Budget,
    ) -> Vec<Loss> {
        let known = Branches::default();
        let mut out = Vec::new();
        let encoder =
            Encoder::new(&self.nodes, Dialect::Plain, &known, Budget::for_schemas(), &mut out);
        let mut proof = Proof { source, target: self, flow, had_union, encoder, budget };
        proof.losses().unwrap_or_else(|Exhausted| {
            let all = source.alternatives(source.root).into_iter().map(|id| Loss {
                owner: String::new(),
                field: String::new(),
                type_name: source.nodes[id].full_name().to_owned(),
                problem: "the schemas are too complex to check their branches".to_owned(),
                remedy: "select single fields".to_owned(),
            });
            all.collect()
        })
    }

    /// The places to which steps lead. Only a result has tags.
    fn places(
        &self,
        steps: &[Step],
        has_tags: bool,
        budget: &mut Budget,
    ) -> Result<BTreeSet<Place<'_>>, Exhausted> {
        let mut all = BTreeSet::from([Place { id: self.root, field: ("", ""), is_tagged: false }]);
        let has_one_field =
            matches!(&self.nodes[self.root].kind, Kind::Record(it) if it.fields.len() == 1);
        for step in steps.iter().filter(|it| has_one_field || **it != Step::Key) {
            let mut left: Vec<_> = all.iter().copied().collect();
            all.retain(|_| *step == Step::Deep);
            while let Some(place) = left.pop() {
                let branches = self.alternatives(place.id);
                let takes_tag = has_tags
                    && !place.is_tagged
                    && matches!(self.nodes[place.id].kind, Kind::Union(_))
                    && branches.iter().any(|id| !matches!(self.nodes[*id].kind, Kind::Map(_)));
                if takes_tag && *step == Step::Tag {
                    all.insert(Place { is_tagged: true, ..place });
                    // The key can also name a field of an optional record.
                    if !matches!(branches[..], [id] if matches!(self.nodes[id].kind, Kind::Record(_)))
                    {
                        continue;
                    }
                }
                for id in branches {
                    if takes_tag
                        && matches!(step, Step::Field(tag) if self.nodes[id].full_name().ends_with(tag))
                    {
                        all.insert(Place { id, is_tagged: true, ..place });
                    }
                    let inner = self.members(id, place.field, step).into_iter();
                    budget.spend(1 + inner.len())?;
                    left.extend(inner.filter(|it| all.insert(*it) && *step == Step::Deep));
                }
            }
        }
        Ok(all)
    }

    fn members<'s>(&'s self, id: NodeId, field: FieldName<'s>, step: &Step) -> Vec<Place<'s>> {
        let place = |id, field| Place { id, field, is_tagged: false };
        let of_field = |it: &'s Field| place(it.node, (self.nodes[id].full_name(), &*it.name));
        match (&self.nodes[id].kind, step) {
            (Kind::Record(record), Step::Field(name)) => {
                record.field(name).map(of_field).into_iter().collect()
            }
            (Kind::Record(_) | Kind::Map(_), Step::Item) | (Kind::Array(_), Step::Field(_)) => {
                Vec::new()
            }
            // A record with a field for each type stands for a union.
            (Kind::Record(record), Step::Tag) => {
                let all = record.fields.iter().map(of_field);
                all.map(|it| Place { is_tagged: self.alternatives(it.id).len() == 1, ..it })
                    .collect()
            }
            (Kind::Record(record), _) => record.fields.iter().map(of_field).collect(),
            (Kind::Array(item) | Kind::Map(item), _) => vec![place(*item, field)],
            _ => Vec::new(),
        }
    }

    fn is_nullable(&self, id: NodeId) -> bool {
        match &self.nodes[id].kind {
            Kind::Union(all) => all.iter().any(|it| self.is_nullable(*it)),
            kind => matches!(kind, Kind::Null),
        }
    }
}

struct Proof<'a> {
    source: &'a AvroSchema,
    target: &'a AvroSchema,
    flow: &'a Flow,
    had_union: &'a dyn Fn(FieldName<'_>) -> bool,
    /// It is the same for all flows that are checked together.
    budget: &'a mut Budget,
    /// It gives the order of the branches.
    encoder: Encoder<'a>,
}

/// One type of the source at one place of the target.
#[derive(Clone, Copy)]
struct Pair<'s> {
    own: NodeId,
    from: Place<'s>,
    to: Place<'s>,
    /// Whether it is the whole value of the flow.
    is_top: bool,
}

impl<'a> Proof<'a> {
    fn losses(&mut self) -> Result<Vec<Loss>, Exhausted> {
        let Self { source, target, flow, .. } = *self;
        let mut left = Vec::new();
        let mut seen = BTreeSet::new();
        let mut found = Vec::new();
        let targets = target.places(&flow.to, true, self.budget)?;
        for from in source.places(&flow.from, false, self.budget)? {
            self.budget.spend(targets.len() * size_of::<Pair<'_>>())?;
            left.extend(targets.iter().map(|to| (from, *to, true)));
        }
        while let Some((from, to, is_top)) = left.pop() {
            for own in source.alternatives(from.id) {
                let members = source.members(own, from.field, &Step::Any);
                self.budget.spend(1 + members.len())?;
                let is_left_out =
                    flow.only.as_ref().is_some_and(|it| it != source.nodes[own].full_name());
                if is_top && (is_left_out || flow.is_edited && members.is_empty()) {
                    continue;
                }
                let pair = self.in_key(Pair { own, from, to, is_top });
                for id in self.check(pair, &mut found)? {
                    self.budget.spend(members.len())?;
                    for &member in &members {
                        let step = match (&source.nodes[own].kind, member.field.1.to_owned()) {
                            (Kind::Record(_), name) if is_top && flow.except.contains(&name) => {
                                continue;
                            }
                            (Kind::Record(_), name) => Step::Field(name),
                            (Kind::Array(_), _) => Step::Item,
                            _ => Step::Any,
                        };
                        let inner = target.members(id, to.field, &step).into_iter();
                        left.extend(
                            inner.map(|it| (member, it, false)).filter(|it| seen.insert(*it)),
                        );
                    }
                }
            }
        }
        Ok(found)
    }

    fn is_text(&self, pair: Pair<'_>) -> bool {
        self.flow.is_text
            && pair.is_top
            && matches!(self.flow.to[..], [] | [Step::Tag | Step::Deep])
    }

    /// Whether a value that is no string in JSON reaches the target as one.
    fn is_quoted(&self, pair: Pair<'_>) -> bool {
        self.flow.is_quoted
            && pair.is_top
            && !self.is_text(pair)
            && !matches!(samples(&self.source.nodes[pair.own], true)[0].1, Json::String(_))
    }

    /// The text of a key is the only field of a record, unless it fits that record itself.
    fn in_key(&self, pair: Pair<'a>) -> Pair<'a> {
        let own = &self.source.nodes[pair.own];
        let root = &self.target.nodes[pair.to.id];
        if self.is_text(pair)
            && matches!(root.kind, Kind::Record(_))
            && !self.may_fit(own, root, true)
            && let [to] = self.target.members(pair.to.id, pair.to.field, &Step::Any)[..]
        {
            return Pair { to, ..pair };
        }
        pair
    }

    /// Adds the losses of a pair to `found`. Returns the types that the value may rightly get.
    fn check(&mut self, pair: Pair<'a>, found: &mut Vec<Loss>) -> Result<Vec<NodeId>, Exhausted> {
        let Self { source, target, flow, .. } = *self;
        let own = &source.nodes[pair.own];
        let branches = target.alternatives(pair.to.id);
        let work = 1 + source.members(pair.own, pair.from.field, &Step::Any).len();
        self.budget.spend(work * branches.len())?;
        let is_branch = source.nodes[pair.from.id].has_several_branches(&source.nodes)
            || (self.had_union)(pair.from.field)
            || self.is_quoted(pair) && flow.from == [Step::Key] && source.has_unions;
        let kept = self.kept(own, &branches, is_branch);
        let mut others = branches.iter().map(|id| &target.nodes[*id]);
        if pair.to.is_tagged {
            if let Some(rival) = others.find(|it| branches.len() > 1 && self.hides_tag(pair, it)) {
                found.push(self.loss(pair, own.full_name(), Some(rival))?);
            }
            let is_named = matches!(flow.to.last(), Some(Step::Field(_)));
            return Ok(if is_named { branches } else { kept });
        }
        // Without a choice on either side, a value only has to fit. A worker may compute another scalar.
        let is_computed = flow.is_echo && kept.is_empty() && !matches!(own.kind, Kind::Record(_));
        if !is_branch && (branches.len() < 2 || is_computed) {
            return Ok(branches);
        }
        if self.is_quoted(pair) {
            found.push(self.loss(pair, own.full_name(), None)?);
            return Ok(Vec::new());
        }
        if kept.is_empty() && !flow.is_echo {
            // The encoder itself rejects a value that fits no branch, and only if the value gets there.
            for (name, json) in samples(own, true) {
                if others.clone().any(|it| self.may_take(pair, &json, it)) {
                    found.push(self.loss(pair, name, None)?);
                }
            }
            return Ok(kept);
        }
        let mut sure = None;
        for &id in kept.iter().filter(|_| !(pair.is_top && flow.is_edited)) {
            sure = sure.or(self.always_fits(pair.own, id)?.then_some(&target.nodes[id]));
        }
        let others = branches.iter().filter(|id| !kept.contains(id)).map(|id| &target.nodes[*id]);
        // SQL shows 5.0 as 5, except in a whole record.
        let is_trimmed = !(flow.from.is_empty() && flow.to.is_empty());
        for (name, json) in samples(own, is_trimmed) {
            let rival = others.clone().find(|it| self.is_rival(pair, &json, sure, it));
            found.extend(rival.map(|it| self.loss(pair, name, Some(it))).transpose()?);
        }
        Ok(kept)
    }

    /// The branch with the type `own`, or else those that read it without changing any value.
    fn kept(&self, own: &Node, branches: &[NodeId], is_branch: bool) -> Vec<NodeId> {
        let all = branches.iter().copied();
        let nodes = &self.target.nodes;
        let keeps = |other: &Node| match (&other.named, &own.kind, &other.kind) {
            (Some(named), ..) => named.is_called(own.full_name(), !is_branch),
            (_, Kind::Int, Kind::Long | Kind::Double) => {
                own.logical.is_some() == other.logical.is_some()
            }
            _ => false,
        };
        let same = all.clone().find(|id| nodes[*id].full_name() == own.full_name());
        same.map_or_else(|| all.filter(|id| keeps(&nodes[*id])).collect(), |id| vec![id])
    }

    /// Whether the encoder could put a value like `json` into `other`. The branch `sure` always takes it.
    fn is_rival(&self, pair: Pair<'_>, json: &Json<'_>, sure: Option<&Node>, other: &Node) -> bool {
        let own = &self.source.nodes[pair.own];
        let takes = |json: Json<'_>| self.encoder.rank(other, &json).is_some();
        // The text of a key is first taken for a string, but in a field for JSON.
        let is_misread = match json {
            Json::String(_) => {
                pair.to.id != self.target.root
                    || !matches!(own.kind, Kind::String) && takes(Json::Number("5"))
            }
            Json::Object(_) | Json::Array(_) => matches!(other.kind, Kind::String),
            _ => takes(Json::String("".into())),
        };
        let rank = match (&own.kind, &other.kind) {
            _ if is_misread && self.is_text(pair) => return true,
            // A map can have the keys of any record.
            (Kind::Map(_), Kind::Record(_)) => return true,
            _ => self.encoder.rank(other, json),
        };
        match (rank, sure.and_then(|it| self.encoder.rank(it, json))) {
            (None, _) => false,
            // The encoder rejects a tie of named types itself, so a worker can still tag its result.
            (Some(rank), Some(best))
                if rank == best
                    && self.flow.is_echo
                    && own.named.is_some()
                    && other.named.is_some() =>
            {
                false
            }
            (Some(rank), Some(best)) => rank <= best && self.may_fit(own, other, true),
            (Some(_), None) if self.flow.is_echo => self.may_fit(own, other, true),
            (Some(_), None) => self.may_take(pair, json, other),
        }
    }

    /// False only if `other` takes no value like `json`, even after SQL has left out unknown fields.
    fn may_take(&self, pair: Pair<'_>, json: &Json<'_>, other: &Node) -> bool {
        let is_tag = |field: &Field| other.full_name().rsplit('.').next() == Some(&*field.name);
        match (&self.source.nodes[pair.own].kind, &other.kind) {
            // A row can get further columns, and the text of a key can be read as any type.
            _ if pair.is_top && (self.flow.to.is_empty() || self.flow.is_text) => true,
            // Its key could be taken for a tag, and a string can be "NaN".
            (Kind::Map(_), _) | (Kind::String | Kind::Enum(_), Kind::Float | Kind::Double) => true,
            (Kind::Record(own), _) if own.fields.iter().any(is_tag) => true,
            (Kind::Record(own), Kind::Record(other)) if !self.flow.is_edited => {
                self.fills(own, other)
            }
            _ => self.encoder.rank(other, json).is_some(),
        }
    }

    /// Whether a branch would take the tag of a value for its own content.
    fn hides_tag(&self, pair: Pair<'_>, branch: &Node) -> bool {
        match &branch.kind {
            Kind::Map(_) => true,
            Kind::Record(record) => record.field(self.source.nodes[pair.own].full_name()).is_some(),
            Kind::String => self.is_text(pair),
            _ => false,
        }
    }

    /// False only if `other` takes no value of `own`. With `is_deep`, it also compares the types of fields.
    fn may_fit(&self, own: &Node, other: &Node, is_deep: bool) -> bool {
        let Self { source, target, .. } = *self;
        let overlap = |ours: NodeId, theirs: NodeId| match (
            &source.alternatives(ours)[..],
            &target.alternatives(theirs)[..],
        ) {
            ([own], [other]) if is_deep && !source.is_nullable(ours) => {
                self.may_fit(&source.nodes[*own], &target.nodes[*other], false)
            }
            _ => true,
        };
        match (&own.kind, &other.kind) {
            (Kind::Record(own), Kind::Record(other)) => {
                own.fields.iter().all(|field| {
                    other.field(&field.name).is_some_and(|it| overlap(field.node, it.node))
                }) && self.fills(own, other)
            }
            (Kind::Enum(own), Kind::Enum(other)) => {
                own.symbols.iter().any(|it| other.positions.contains_key(it))
            }
            _ => samples(own, true).iter().any(|it| self.encoder.rank(other, &it.1).is_some()),
        }
    }

    /// Whether `own` has all fields that `other` requires.
    fn fills(&self, own: &Record, other: &Record) -> bool {
        let is_optional = |it: &Field| it.default.is_some() || self.target.is_nullable(it.node);
        other.fields.iter().all(|it| own.field(&it.name).is_some() || is_optional(it))
    }

    /// True only if `other` takes every value of `own`, so that the encoder never tries a later branch.
    fn always_fits(&mut self, own: NodeId, other: NodeId) -> Result<bool, Exhausted> {
        let Self { source, target, .. } = *self;
        let mut left = vec![(own, other)];
        let mut seen = BTreeSet::new();
        while let Some((ours, theirs)) = left.pop() {
            let branches = target.alternatives(theirs);
            if source.is_nullable(ours) && !target.is_nullable(theirs) {
                return Ok(false);
            }
            for id in source.alternatives(ours).into_iter().filter(|id| seen.insert((*id, theirs)))
            {
                self.budget.spend(1 + branches.len())?;
                let own = &source.nodes[id];
                let Some(&other) = self.kept(own, &branches, false).first() else {
                    return Ok(false);
                };
                let other = &target.nodes[other];
                let fits = match (&own.kind, &other.kind) {
                    (Kind::Record(ours), Kind::Record(theirs)) => {
                        let fields = ours.fields.iter();
                        left.extend(
                            fields.filter_map(|it| Some((it.node, theirs.field(&it.name)?.node))),
                        );
                        self.may_fit(own, other, false)
                    }
                    (Kind::Array(ours), Kind::Array(theirs))
                    | (Kind::Map(ours), Kind::Map(theirs)) => {
                        left.push((*ours, *theirs));
                        true
                    }
                    (Kind::Enum(ours), Kind::Enum(theirs)) => {
                        ours.symbols.iter().all(|it| theirs.positions.contains_key(it))
                    }
                    (Kind::Fixed(ours), Kind::Fixed(theirs)) => ours == theirs,
                    _ => own.named.is_none(),
                };
                if !fits || own.logical != other.logical {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn loss(
        &mut self,
        pair: Pair<'_>,
        type_name: &str,
        rival: Option<&Node>,
    ) -> Result<Loss, Exhausted> {
        let ((owner, field), shown) = (pair.from.field, excerpt(type_name));
        self.budget.spend(LOSS_STEPS + owner.len() + field.len() + type_name.len())?;
        let part = if field.is_empty() {
            "the record".to_owned()
        } else {
            format!("the field {}", excerpt(field))
        };
        let problem = match rival.map(|it| excerpt(it.full_name())) {
            Some(rival) => format!(
                "{shown} in {part} could become {rival}, because the statement does not keep its branch"
            ),
            None if self.is_quoted(pair) => format!("{shown} in {part} is only a text in _key"),
            None => format!("{shown} in {part} has no branch in the target"),
        };
        let owner = owner.into();
        let field = field.into();
        let type_name = type_name.into();
        Ok(Loss { owner, field, type_name, problem, remedy: self.remedy(pair) })
    }

    fn remedy(&self, pair: Pair<'_>) -> String {
        let name = self.source.nodes[pair.own].full_name();
        let branches = self.target.alternatives(pair.to.id);
        let mut branches = branches.iter().map(|id| &self.target.nodes[*id]);
        let is_lacking = branches.clone().all(|it| it.full_name() != name);
        let names = self.flow.from.iter().map(|step| match step {
            Step::Field(name) => Some(name.as_str()),
            _ => None,
        });
        let path = names.collect::<Option<Vec<_>>>().filter(|it| pair.is_top && !it.is_empty());
        match path.map(|names| names.join(".")) {
            // In a field, the text of a key is read as JSON, so a cast would not make it a string.
            _ if self.is_text(pair) && pair.to.id != self.target.root => {
                "build the whole key with jsonb_build_object, or use keys without a union".to_owned()
            }
            _ if self.is_text(pair) => {
                "cast the key to text to write it as a string, or use keys without a union"
                    .to_owned()
            }
            _ if self.flow.is_quoted => "choose its type with a cast, such as _key::text".to_owned(),
            _ if is_lacking && self.flow.is_echo => format!(
                "add {} to the target, or cast the input to jsonb if the worker never returns it",
                excerpt(name)
            ),
            _ if is_lacking => {
                format!(
                    "add {} to the target, or leave such records out with WHERE and type_of",
                    excerpt(name)
                )
            }
            Some(_) if self.flow.to.last() == Some(&Step::Tag) && !pair.to.is_tagged => {
                "give the object a constant key, and tag the value with its type".to_owned()
            }
            Some(path) if !self.flow.is_edited && !branches.any(|it| self.hides_tag(pair, it)) => {
                // A constant tag would give one name to all branches.
                let is_sole = self.source.alternatives(pair.from.id).len() == 1;
                let tag = excerpt(if is_sole { name } else { "<type>" });
                format!(
                    "tag it where its topic is read: CASE WHEN {path} IS NOT NULL THEN \
                     jsonb_build_object(type_of({path}), {path}) END; for min or max, tag the result \
                     instead, as in jsonb_build_object('{tag}', max({path}))"
                )
            }
            _ => "select the whole field as it is, from a topic whose subject has this schema, or cast the \
                  value to jsonb to let its JSON choose the branch"
                .to_owned(),
        }
    }
}

/// A value for each form of JSON that a type has, with the type name under which it is visited.
fn samples(node: &Node, is_trimmed: bool) -> Vec<(&str, Json<'_>)> {
    let name = node.full_name();
    let json = match (&node.kind, node.logical) {
        (Kind::Float | Kind::Double, _) => {
            let number = Json::Number(if is_trimmed { "5" } else { "5.0" });
            return vec![(name, number), (NOT_FINITE, Json::String("NaN".into()))];
        }
        (_, Some(Logical::Decimal { .. }))
        | (Kind::Int | Kind::Long, None | Some(Logical::Other)) => Json::Number("5"),
        (Kind::Boolean, _) => Json::Bool(true),
        (Kind::Array(_), _) => Json::Array(Vec::new()),
        (Kind::Map(_), _) => Json::Object(Vec::new()),
        (Kind::Record(record), _) => {
            Json::Object(vec![("".into(), Json::Null); record.fields.len()])
        }
        _ => Json::String("".into()),
    };
    vec![(name, json)]
}
