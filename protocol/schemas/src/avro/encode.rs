//! From JSON to Avro's binary encoding. Nothing is rounded or left out, except that a number
//! [may become](Rounding) the nearest float.
//!
//! A value without a tag goes into the branch of a union that keeps it best: see [`Encoder::rank`].
//! That is never a guess between two named types, and never replaces a branch that is [known](Branches).
//! Trying branches and filling in defaults can take exponential time, so both have a budget.

mod losses;

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::decode::deeper;
use super::{AvroSchema, Field, Kind, Logical, Node, NodeId, Record};
use crate::decimal::{self, Misfit};
use crate::error::{excerpt, suggestion};
use crate::limits::Budget;
use crate::tree::Json;
use crate::varint::{put_varint, zigzag};
use crate::{Branches, DataError, Rounding};

/// What making an error costs, in steps of the budget.
const FAILURE_STEPS: usize = 16;

/// The rank of a tag that is the second choice.
const TAG_RANK: u8 = 10;

type Encoded<T = ()> = Result<T, DataError>;

/// The ways to write a value in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// As the crate prints it. Tags are the second choice.
    Plain,
    /// Avro's JSON encoding: tags are the first choice, and bytes are characters.
    Standard,
    /// A default in a schema: no tags, no logical types, and bytes are characters.
    Default,
}

impl AvroSchema {
    pub(crate) fn encode(
        &self,
        json: &[u8],
        dialect: Dialect,
        known: &Branches,
        out: &mut Vec<u8>,
    ) -> Encoded {
        let budget = Budget::for_payload(json.len() + self.source_len / 16);
        Encoder::new(&self.nodes, dialect, known, budget, out).value(
            self.root,
            &Json::parse(json)?,
            0,
        )
    }

    /// The payload of a field that is absent.
    pub(super) fn encode_default(&self, field: &Field, budget: &mut Budget) -> Encoded<Vec<u8>> {
        let mut out = Vec::new();
        let known = Branches::default();
        let lent = std::mem::replace(budget, Budget::for_payload(0));
        let mut encoder = Encoder::new(&self.nodes, Dialect::Default, &known, lent, &mut out);
        let written = encoder.absent(field, 1);
        *budget = encoder.budget;
        written.map(|()| out)
    }
}

/// The type that a value had.
#[derive(Clone, Copy)]
struct Known<'a> {
    name: &'a str,
    /// See [`Branches::sole`].
    is_sole: bool,
}

struct Encoder<'a> {
    nodes: &'a [Node],
    dialect: Dialect,
    budget: Budget,
    out: &'a mut Vec<u8>,
    known: &'a Branches,
    /// The place of the current value, if any branch is known or lost.
    place: String,
    /// Whether a value fits two branches, or would be rounded. No union around it may then try another one.
    is_ambiguous: bool,
    /// That of the current top-level field.
    rounding: Rounding,
}

impl<'a> Encoder<'a> {
    fn new(
        nodes: &'a [Node],
        dialect: Dialect,
        known: &'a Branches,
        budget: Budget,
        out: &'a mut Vec<u8>,
    ) -> Self {
        let place = String::new();
        let rounding = known.rounding_of("");
        Self { nodes, dialect, budget, out, known, place, is_ambiguous: false, rounding }
    }

    /// The type that the current value had, if that is known.
    fn known_type(&self) -> Option<Known<'a>> {
        let known = self.known;
        let (name, is_sole) = match known.names.get(&self.place) {
            Some(name) => (name, false),
            None => (known.sole.get(&self.place)?, true),
        };
        (self.dialect != Dialect::Default).then_some(Known { name, is_sole })
    }

    /// Whether `node` is the known type, or one that Avro resolves it to without a change of the value.
    fn keeps(&self, known: Known<'_>, node: &Node, json: &Json<'_>) -> bool {
        if let Some(named) = &node.named {
            return named.is_called(known.name, known.is_sole || self.known.takes_first);
        }
        let is_exact = |round: fn(i64) -> i128| match json {
            Json::Number(digits) => integer(digits).is_some_and(|it| round(it) == i128::from(it)),
            _ => false,
        };
        match (known.name, &node.kind) {
            // A time stays a time, and a number stays a number.
            ("int", Kind::Long) => node.logical.is_some() == matches!(json, Json::String(_)),
            ("int" | "long", Kind::Float) => is_exact(|it| it as f32 as i128),
            ("int" | "long", Kind::Double) => is_exact(|it| it as f64 as i128),
            ("float", Kind::Double) => true,
            (name, kind) => name == kind.keyword(),
        }
    }

    /// Writes a field, an item, or a value of a map.
    fn member(&mut self, step: &str, id: NodeId, json: &Json<'_>, depth: usize) -> Encoded {
        let length = self.place.len();
        let Branches { names, sole, lost, .. } = self.known;
        if !names.is_empty() || !sole.is_empty() || !lost.is_empty() {
            Branches::descend(&mut self.place, step);
        }
        if depth == 1 {
            self.rounding = self.known.rounding_of(step);
        }
        let written = self.value(id, json, depth).and_then(|()| self.check_source(id, json));
        self.place.truncate(length);
        written
    }

    fn logical(&self, node: &Node) -> Option<Logical> {
        node.logical
            .filter(|logical| self.dialect != Dialect::Default && *logical != Logical::Other)
    }

    fn value(&mut self, id: NodeId, json: &Json<'_>, depth: usize) -> Encoded {
        self.typed_value(id, self.known_type().filter(|it| !it.is_sole), json, depth)
    }

    /// Writes a value that must keep the type `known`. A union checks that itself.
    fn typed_value(
        &mut self,
        id: NodeId,
        known: Option<Known<'_>>,
        json: &Json<'_>,
        depth: usize,
    ) -> Encoded {
        let node = &self.nodes[id];
        self.budget.spend(match json {
            Json::String(text) => 1 + text.len() / 8,
            Json::Number(digits) => 1 + digits.len() / 8,
            _ => 1,
        })?;
        if let Some(known) = known
            && !matches!(node.kind, Kind::Union(_))
            && !matches!(json, Json::Null)
            && !self.keeps(known, node, json)
        {
            let (name, own) = (excerpt(known.name), excerpt(node.full_name()));
            return Err(DataError::new(format!("has the type {name}, and would become {own}")));
        }
        match (&node.kind, json) {
            (Kind::Union(branches), _) => match self.known_branch(node, branches, json)? {
                Some(position) => {
                    self.long(position as i64);
                    self.typed_value(branches[position], self.known_type(), json, depth)
                }
                None => self.union(branches, json, depth),
            },
            // The digits of a float, read as a double, are another number.
            (Kind::Double, Json::Number(digits)) if known.is_some_and(|it| it.name == "float") => {
                let value = digits.parse().ok().filter(|it: &f32| it.is_finite());
                let value = value.ok_or_else(|| self.unexpected(node, json))?;
                self.out.extend(f64::from(value).to_le_bytes());
                Ok(())
            }
            (Kind::Record(record), Json::Object(entries)) => {
                self.record(record, entries, deeper(depth)?)
            }
            (Kind::Array(item), Json::Array(items)) => self.array(*item, items, deeper(depth)?),
            (Kind::Map(value), Json::Object(entries)) => self.map(*value, entries, deeper(depth)?),
            _ => self.scalar(node, json),
        }
    }

    fn scalar(&mut self, node: &Node, json: &Json<'_>) -> Encoded {
        let is_plain = self.dialect == Dialect::Plain;
        match (&node.kind, self.logical(node), json) {
            (Kind::Null, _, Json::Null) => {}
            (Kind::Boolean, _, Json::Bool(value)) => self.out.push((*value).into()),
            (Kind::Int | Kind::Long, _, Json::Number(digits)) => {
                let value = integer(digits)
                    .filter(|it| matches!(node.kind, Kind::Long) || i32::try_from(*it).is_ok());
                self.long(value.ok_or_else(|| self.unexpected(node, json))?);
            }
            (_, Some(Logical::Temporal(temporal)), Json::String(text)) => {
                let count = temporal.parse(text).ok_or_else(|| {
                    temporal.too_precise(text).unwrap_or_else(|| self.unexpected(node, json))
                })?;
                self.long(count);
            }
            (Kind::Float | Kind::Double, _, _) => self.float(node, json)?,
            (Kind::String, _, Json::String(text)) => self.bytes(text.as_bytes()),
            (Kind::Enum(values), _, Json::String(symbol)) => {
                let Some(&position) = values.positions.get(&**symbol) else {
                    self.budget.spend(values.symbols.len().min(256))?;
                    let hint = suggestion(symbol, values.symbols.iter().map(String::as_str));
                    let (symbol, name) = (excerpt(symbol), excerpt(node.full_name()));
                    return Err(DataError::new(format!(
                        "\"{symbol}\" is not a symbol of {name}{hint}"
                    )));
                };
                self.long(position as i64);
            }
            (_, Some(Logical::Decimal { precision, scale }), Json::Number(digits)) => {
                self.decimal(node, digits, precision, scale)?;
            }
            (_, Some(Logical::Decimal { precision, scale }), Json::String(digits)) if is_plain => {
                self.decimal(node, digits, precision, scale)?;
            }
            (_, Some(Logical::Uuid), Json::String(text)) if is_plain || text.len() == 36 => {
                let uuid = uuid::Uuid::try_parse(text).map_err(|_| self.unexpected(node, json))?;
                self.out.extend_from_slice(uuid.as_bytes());
            }
            (Kind::Bytes | Kind::Fixed(_), _, Json::String(text)) => {
                let bytes = if is_plain {
                    STANDARD.decode(&**text).ok()
                } else {
                    text.chars().map(|character| u8::try_from(character).ok()).collect()
                };
                match (&node.kind, bytes) {
                    (Kind::Bytes, Some(bytes)) => self.bytes(&bytes),
                    (Kind::Fixed(size), Some(bytes)) if bytes.len() == *size => {
                        self.out.extend(bytes);
                    }
                    _ => return Err(self.unexpected(node, json)),
                }
            }
            _ => return Err(self.unexpected(node, json)),
        }
        Ok(())
    }

    fn float(&mut self, node: &Node, json: &Json<'_>) -> Encoded {
        let (text, is_finite) = match json {
            Json::Number(digits) => (*digits, true),
            Json::String(text) if matches!(&**text, "NaN" | "Infinity" | "-Infinity") => {
                (&**text, false)
            }
            _ => return Err(self.unexpected(node, json)),
        };
        if let Kind::Float = node.kind {
            let value = text.parse().ok().filter(|it: &f32| it.is_finite() == is_finite);
            self.out.extend(value.ok_or_else(|| self.unexpected(node, json))?.to_le_bytes());
        } else {
            let value = text.parse().ok().filter(|it: &f64| it.is_finite() == is_finite);
            self.out.extend(value.ok_or_else(|| self.unexpected(node, json))?.to_le_bytes());
        }
        if self.dialect == Dialect::Default {
            return Ok(());
        }
        let checked = self.rounding.check(text, matches!(node.kind, Kind::Double));
        checked.inspect_err(|_| self.is_ambiguous = true)
    }

    fn decimal(&mut self, node: &Node, number: &str, precision: u32, scale: u32) -> Encoded {
        let bytes = decimal::parse(number, precision, scale).map_err(|misfit| {
            let reason = match misfit {
                Misfit::Syntax => "is not a number for",
                Misfit::Scale => "has too many digits after the point for",
                Misfit::Precision => "is too large for",
            };
            DataError::new(format!("{} {reason} decimal({precision}, {scale})", excerpt(number)))
        })?;
        self.budget.spend(bytes.len() * bytes.len() / 16)?;
        if let Kind::Fixed(size) = node.kind {
            self.budget.spend(size)?;
            // The precision fits into the size, or this would be no decimal.
            self.out.resize(self.out.len() + size - bytes.len(), decimal::sign(&bytes));
            self.out.extend(bytes);
        } else {
            self.bytes(&bytes);
        }
        Ok(())
    }

    fn array(&mut self, item: NodeId, items: &[Json<'_>], depth: usize) -> Encoded {
        if !items.is_empty() {
            self.long(items.len() as i64);
        }
        for (index, json) in items.iter().enumerate() {
            self.member(itoa::Buffer::new().format(index), item, json, depth)
                .map_err(|error| error.in_item(index))?;
        }
        self.long(0);
        Ok(())
    }

    fn map(
        &mut self,
        value: NodeId,
        entries: &[(Cow<'_, str>, Json<'_>)],
        depth: usize,
    ) -> Encoded {
        if !entries.is_empty() {
            self.long(entries.len() as i64);
        }
        for (key, json) in entries {
            self.budget.spend(key.len() / 8)?;
            self.bytes(key.as_bytes());
            self.member(key, value, json, depth).map_err(|error| error.in_field(key))?;
        }
        self.long(0);
        Ok(())
    }

    fn record(
        &mut self,
        record: &Record,
        entries: &[(Cow<'_, str>, Json<'_>)],
        depth: usize,
    ) -> Encoded {
        self.budget.spend(record.fields.len())?;
        let in_order = entries.len() == record.fields.len()
            && entries.iter().zip(&record.fields).all(|((key, _), field)| *key == field.name);
        let mut values = Vec::new();
        if !in_order {
            values.resize(record.fields.len(), None);
            for (key, json) in entries {
                self.budget.spend(1 + key.len() / 8)?;
                let reason = match record.positions.get(&**key) {
                    Some(&position) if values[position].replace(json).is_none() => continue,
                    Some(_) => "appears twice".to_owned(),
                    None if self.dialect == Dialect::Default => continue,
                    None => {
                        let names = record.fields.iter().map(|field| field.name.as_str());
                        format!("the schema has no such field{}", suggestion(key, names))
                    }
                };
                return Err(DataError::new(reason).in_field(key));
            }
        }
        for (position, field) in record.fields.iter().enumerate() {
            let json = if in_order { Some(&entries[position].1) } else { values[position] };
            let written = match json {
                Some(json) => self.member(&field.name, field.node, json, depth),
                None => self.absent(field, depth),
            };
            written.map_err(|error| error.in_field(&field.name))?;
        }
        Ok(())
    }

    /// Writes the default of `field`, or null if it has none.
    fn absent(&mut self, field: &Field, depth: usize) -> Encoded {
        let text = field.default.as_deref().unwrap_or("null");
        self.budget.spend(text.len())?;
        let default = Json::parse(text.as_bytes())?;
        let dialect = std::mem::replace(&mut self.dialect, Dialect::Default);
        let written = self.value(field.node, &default, depth);
        self.dialect = dialect;
        self.budget.spend(0)?;
        written.map_err(|error| match field.default {
            Some(_) => DataError::new(format!(
                "is missing, and its default is invalid: {}",
                error.reason()
            )),
            None => DataError::new("is missing, and has no default"),
        })
    }

    /// The position of the branch that keeps the type of the current value. `None` if the JSON decides.
    fn known_branch(
        &mut self,
        union: &Node,
        branches: &[NodeId],
        json: &Json<'_>,
    ) -> Encoded<Option<usize>> {
        let Some(known) = self.known_type().filter(|_| !matches!(json, Json::Null)) else {
            return Ok(None);
        };
        self.budget.spend(branches.len() / 4)?;
        let nodes = self.nodes;
        let all = || branches.iter().map(|&id| &nodes[id]).enumerate();
        // An optional field converts a sole type as a required one does.
        if known.is_sole && !union.has_several_branches(nodes) {
            return Ok(None);
        }
        if let Some((position, _)) = all().find(|(_, it)| it.full_name() == known.name) {
            return Ok(Some(position));
        }
        let mut keeping: Vec<_> = all().filter(|(_, it)| self.keeps(known, it, json)).collect();
        keeping.sort_by_key(|(_, it)| self.rank(it, json));
        match keeping[..] {
            [(position, _)] => Ok(Some(position)),
            [(position, best), ..] if best.named.is_none() => Ok(Some(position)),
            _ if known.is_sole && self.known.takes_first => Ok(None),
            _ => Err(DataError::new(format!(
                "has the type {}, which the union lacks",
                excerpt(known.name)
            ))),
        }
    }

    fn union(&mut self, branches: &[NodeId], json: &Json<'_>, depth: usize) -> Encoded {
        // The attempts are made in the order of (rank, position).
        let (mut previous, mut first_error) = (None, None);
        loop {
            self.budget.spend(branches.len() / 4)?;
            let attempts = branches.iter().enumerate().flat_map(|(position, &branch)| {
                let node = &self.nodes[branch];
                let plain = self.rank(node, json).map(|rank| ((rank, position), json));
                let tagged =
                    self.untagged(node, json).map(|(rank, inner)| ((rank, position), inner));
                plain.into_iter().chain(tagged)
            });
            let next = attempts.filter(|(order, _)| Some(*order) > previous).min_by_key(|it| it.0);
            let Some((order @ (_, position), inner)) = next else { break };
            let start = self.out.len();
            self.long(position as i64);
            let error = match self.value(branches[position], inner, depth) {
                Ok(()) if std::ptr::eq(inner, json) => {
                    return self.check_unique(branches, order, json, depth);
                }
                Err(error) if !self.is_ambiguous => error,
                result => return result,
            };
            self.budget.spend(FAILURE_STEPS)?;
            self.out.truncate(start);
            // An error in the value of a tag says more than one about the tag as a field.
            if first_error.is_none() || order.0 >= TAG_RANK {
                first_error = Some(error);
            }
            previous = Some(order);
        }
        Err(first_error.unwrap_or_else(|| {
            let expected = branches.iter().take(8).map(|&it| self.expected(&self.nodes[it]));
            let expected = expected.collect::<Vec<_>>().join(" or ");
            let expected = if branches.is_empty() { "no value" } else { &expected };
            DataError::new(format!("expected {expected}, found {}", found(json)))
        }))
    }

    /// Fails if a value without a tag, which has gone into the branch `chosen`, fits another one as well.
    fn check_unique(
        &mut self,
        branches: &[NodeId],
        chosen: (u8, usize),
        json: &Json<'_>,
        depth: usize,
    ) -> Encoded {
        if self.dialect == Dialect::Default {
            return Ok(());
        }
        let nodes = self.nodes;
        let end = self.out.len();
        let own = &nodes[branches[chosen.1]];
        let is_lost = self.known.lost.iter().any(|it| Branches::within(&self.place, it).is_some());
        for (position, &id) in branches.iter().enumerate() {
            let other = &nodes[id];
            let Some(rank) = self.rank(other, json).filter(|rank| (*rank, position) > chosen)
            else {
                continue;
            };
            let is_tie = rank == chosen.0 && own.named.is_some() && other.named.is_some();
            let is_rival = if is_lost {
                is_tie || self.can_print(other, rank, json)
            } else {
                is_tie && !self.known.takes_first
            };
            if !is_rival || lacks_field(other, json) {
                continue;
            }
            let fits = self.value(id, json, depth).is_ok();
            self.out.truncate(end);
            self.budget.spend(FAILURE_STEPS)?;
            if fits || self.is_ambiguous {
                self.is_ambiguous = true;
                let (own, other) = (excerpt(own.full_name()), excerpt(other.full_name()));
                return Err(DataError::new(format!(
                    "fits both {own} and {other}; name its branch, as in {{\"<type>\": …}}"
                )));
            }
        }
        self.check_source(branches[chosen.1], json)
    }

    /// Fails if a value whose branch is lost has become the record `id`, and may have been another one.
    fn check_source(&self, id: NodeId, json: &Json<'_>) -> Encoded {
        let (Some(sources), Json::Object(entries)) = (&self.known.sources, json) else {
            return Ok(());
        };
        let is_lost = self.known.lost.iter().any(|it| Branches::within(&self.place, it).is_some());
        let is_open = is_lost && self.dialect != Dialect::Default && self.known_type().is_none();
        let Some(named) = self.nodes[id].named.as_ref().filter(|_| is_open) else { return Ok(()) };
        let is_own = |name: &str| named.is_called(name, true);
        let unions = sources.iter().filter(|all| all.keys().any(|name| is_own(name)));
        let other = unions.flatten().find(|(name, fields)| {
            fields.len() == entries.len()
                && !is_own(name)
                && entries.iter().all(|(key, _)| fields.contains(&**key))
        });
        let Some((other, _)) = other else { return Ok(()) };
        let (own, other) = (excerpt(self.nodes[id].full_name()), excerpt(other));
        Err(DataError::new(format!(
            "may have had the type {other}, and would become {own}; give the target a union, and tag the \
             value with its type"
        )))
    }

    /// Whether a branch of this [rank](Self::rank) can have become `json`. The decoder never shows a double
    /// as `5`, or a record without one of its fields.
    fn can_print(&self, branch: &Node, rank: u8, json: &Json<'_>) -> bool {
        match (json, &branch.kind) {
            (Json::Number(_), Kind::Int | Kind::Long) => rank <= 2,
            (Json::Number(digits), Kind::Float | Kind::Double) => {
                self.known.has_trimmed_floats || digits.contains(['.', 'e', 'E'])
            }
            // An older version in a source may lack the fields that have defaults.
            (_, Kind::Record(_)) => {
                rank == 1 || self.known.sources.is_some() && !self.known.takes_first
            }
            _ => true,
        }
    }

    /// The rank and the value inside `json`, if that is tagged with the name of `branch`.
    fn untagged<'j, 't>(&self, branch: &Node, json: &'j Json<'t>) -> Option<(u8, &'j Json<'t>)> {
        let Json::Object(entries) = json else { return None };
        let [(tag, inner)] = &entries[..] else { return None };
        let namespace = branch.full_name().strip_suffix(&**tag)?;
        match (self.dialect, namespace) {
            (Dialect::Standard, "") => Some((0, inner)),
            (Dialect::Plain, "") => Some((TAG_RANK, inner)),
            (Dialect::Default, _) => None,
            _ => namespace.ends_with('.').then_some((TAG_RANK + 1, inner)),
        }
    }

    /// When to try `branch` for `json`, lowest first. `None` if it has another kind of JSON.
    ///
    /// The order keeps as much of the value as possible: a text stays a text, a number keeps its
    /// digits, and an object gets no fields from defaults.
    fn rank(&self, branch: &Node, json: &Json<'_>) -> Option<u8> {
        let rank = match (json, &branch.kind, self.logical(branch)) {
            (Json::Null, Kind::Null, _)
            | (Json::Bool(_), Kind::Boolean, _)
            | (Json::Array(_), Kind::Array(_), _) => 1,
            (Json::Number(digits), kind, logical) => match (kind, logical) {
                (_, Some(Logical::Temporal(_))) => 7,
                (Kind::Int | Kind::Long, _) if digits.contains(['.', 'e', 'E']) => 6,
                (Kind::Int, _) => 1,
                (Kind::Long, _) => 2,
                (_, Some(Logical::Decimal { .. })) => 3,
                (Kind::Double, _) => 4,
                (Kind::Float, _) => 5,
                _ => return None,
            },
            (Json::String(text), kind, logical) => match (kind, logical) {
                (Kind::Enum(_), _) => 1,
                (Kind::String, _) => 2,
                (_, Some(Logical::Decimal { .. })) => 5,
                (_, Some(_)) => 3,
                (Kind::Bytes | Kind::Fixed(_), _) => 4,
                (Kind::Float | Kind::Double, _) if text.ends_with("Infinity") || text == "NaN" => 3,
                _ => return None,
            },
            (Json::Object(entries), kind, _) => match kind {
                Kind::Record(record) if record.fields.len() == entries.len() => 1,
                Kind::Map(_) => 2,
                Kind::Record(_) => 3,
                _ => return None,
            },
            _ => return None,
        };
        // A default belongs to the first branch that matches.
        Some(if self.dialect == Dialect::Default { 1 } else { rank })
    }

    fn expected(&self, node: &Node) -> String {
        let bytes =
            if self.dialect == Dialect::Plain { "in base64" } else { "as characters up to U+00FF" };
        match (&node.kind, self.logical(node)) {
            (_, Some(Logical::Temporal(temporal))) => {
                format!("a {temporal} such as \"{}\"", temporal.example())
            }
            (_, Some(Logical::Decimal { .. })) => "a decimal".to_owned(),
            (_, Some(Logical::Uuid)) => "a UUID".to_owned(),
            (Kind::Null, _) => "null".to_owned(),
            (Kind::Bytes, _) => format!("bytes {bytes}"),
            (Kind::Fixed(size), _) => format!("bytes of length {size} {bytes}"),
            (Kind::Enum(_), _) => format!("a symbol of {}", excerpt(node.full_name())),
            (Kind::Record(_), _) => format!("an object for {}", excerpt(node.full_name())),
            (Kind::Int | Kind::Array(_), _) => format!("an {}", node.kind.keyword()),
            (kind, _) => format!("a {}", kind.keyword()),
        }
    }

    #[cold]
    fn unexpected(&self, node: &Node, json: &Json<'_>) -> DataError {
        DataError::new(format!("expected {}, found {}", self.expected(node), found(json)))
    }

    fn long(&mut self, value: i64) {
        put_varint(zigzag(value), self.out);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.long(bytes.len() as i64);
        self.out.extend_from_slice(bytes);
    }
}

/// Whether an object has a field that a record lacks. This is cheaper than the error of an attempt.
fn lacks_field(node: &Node, json: &Json<'_>) -> bool {
    let (Kind::Record(record), Json::Object(entries)) = (&node.kind, json) else { return false };
    entries.iter().any(|(key, _)| !record.positions.contains_key(&**key))
}

/// Also `1.0` and `1e3`.
fn integer(digits: &str) -> Option<i64> {
    let exact = || decimal::to_i128(&decimal::parse(digits, 19, 0).ok()?)?.try_into().ok();
    digits.parse().ok().or_else(exact)
}

fn found(json: &Json<'_>) -> String {
    match json {
        Json::Number(digits) => excerpt(digits),
        Json::String(text) => format!("{:?}", excerpt(text)),
        _ => json.kind().to_owned(),
    }
}
