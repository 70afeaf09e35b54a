//! The messages and enums of a file and its imports, linked by index: what payloads and comparisons use.

use std::collections::HashMap;

use super::Parsed;
use super::scalar::Scalar;
use super::syntax::{self, FieldKind, File, Label, Scope, Value, camel_case, flag, join, option};
use super::well_known::WellKnown;
use super::wire::{Item, Reader, WireType};
use crate::error::excerpt;
use crate::varint::{put_varint, unzigzag, zigzag};
use crate::{DataError, SchemaError};

/// The most required fields of one message, so that a check can mark them on the stack.
pub(super) const MAX_REQUIRED: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Model {
    /// The first one is the first message of the first file.
    pub messages: Vec<Message>,
    pub enums: Vec<Enum>,
    /// By full name.
    pub types: HashMap<String, Kind>,
    /// The top-level messages of the first file.
    pub roots: Vec<usize>,
    /// The fields that `extend` declares, by full name: the type, and whether it is repeated.
    pub extensions: HashMap<String, (Kind, bool)>,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    pub name: String,
    /// Where the name continues behind the package.
    local_start: usize,
    /// The message indexes as a payload has them. Empty if no payload can be this message.
    pub indexes: Vec<u8>,
    /// The messages that are declared in it.
    pub nested: Vec<usize>,
    /// In the order of their numbers.
    pub fields: Vec<Field>,
    /// Also by their names in Protobuf's own JSON.
    pub by_name: HashMap<String, usize>,
    /// The fields that have a value even if they are absent, in ascending order.
    pub defaulted: Vec<usize>,
    pub required: Vec<usize>,
    pub oneofs: Vec<String>,
    /// It has a key and a value, and is marked as the entry of a map.
    pub is_entry: bool,
    pub well_known: Option<WellKnown>,
}

#[derive(Debug)]
pub(super) struct Field {
    pub name: String,
    pub number: u32,
    pub kind: Kind,
    /// As it is written.
    pub label: Option<Label>,
    pub shape: Shape,
    pub oneof: Option<usize>,
    /// The index of the first field of its `oneof`, or its own. Fields of one slot replace each other.
    pub slot: usize,
    /// Its position in [`Message::required`].
    pub required: Option<usize>,
    /// How one value is written.
    pub wire_type: WireType,
    /// The other way in which it may be read.
    pub alternative: Option<WireType>,
    /// The precision and scale that `confluent.field_meta` gives a decimal.
    pub decimal: Option<(u32, u32)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Scalar(Scalar),
    Enum(usize),
    Message(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// Absent means zero or empty.
    Implicit,
    /// Absent means null.
    Optional,
    List {
        packed: bool,
    },
    /// With the message of its entries.
    Map(usize),
}

#[derive(Debug)]
pub(super) struct Enum {
    pub name: String,
    /// Of several names for one number, the first.
    pub names: HashMap<i32, String>,
    pub numbers: HashMap<String, i32>,
}

/// The syntax of each message and each extension, until all names are known.
#[derive(Default)]
struct Declared<'a> {
    messages: Vec<(&'a syntax::Message, &'a File)>,
    extensions: Vec<(String, &'a syntax::Field)>,
}

impl Model {
    /// `files` are qualified and expanded. Of two files that define a name, the first counts. Message indexes
    /// refer to the first file.
    pub(super) fn new(files: &[File]) -> Parsed<Self> {
        let mut model = Self::default();
        let mut declared = Declared::default();
        for (i, file) in files.iter().enumerate() {
            let mut types = HashMap::new();
            let roots =
                model.declare(file, &file.package, &file.scope, &mut types, &mut declared)?;
            if i == 0 {
                model.assign_indexes(&roots, &mut Vec::new());
                model.roots = roots;
            }
            for (name, kind) in types {
                model.types.entry(name).or_insert(kind);
            }
        }
        for (name, field) in declared.extensions {
            let extension = (model.kind_of(field)?, field.label == Some(Label::Repeated));
            model.extensions.entry(name).or_insert(extension);
        }
        for (index, (message, file)) in declared.messages.into_iter().enumerate() {
            model.link(index, message, file)?;
        }
        for index in 0..model.messages.len() {
            model.find_maps(index)?;
        }
        for index in 0..model.messages.len() {
            model.messages[index].well_known = WellKnown::of(&model, &model.messages[index]);
        }
        Ok(model)
    }

    /// Returns the messages that `scope` declares.
    fn declare<'a>(
        &mut self,
        file: &'a File,
        at: &str,
        scope: &'a Scope,
        types: &mut HashMap<String, Kind>,
        declared: &mut Declared<'a>,
    ) -> Parsed<Vec<usize>> {
        let mut indexes = Vec::new();
        for message in &scope.messages {
            let name = join(at, &message.name);
            let index = self.messages.len();
            if types.insert(name.clone(), Kind::Message(index)).is_some() {
                return Err(twice("type", &name));
            }
            let local_start = file.package.len() + usize::from(!file.package.is_empty());
            self.messages.push(Message { name: name.clone(), local_start, ..Message::default() });
            declared.messages.push((message, file));
            self.messages[index].nested =
                self.declare(file, &name, &message.scope, types, declared)?;
            if !message.implied {
                indexes.push(index);
            }
        }
        for enumeration in &scope.enums {
            let name = join(at, &enumeration.name);
            if types.insert(name.clone(), Kind::Enum(self.enums.len())).is_some() {
                return Err(twice("type", &name));
            }
            self.enums.push(Enum::new(name, enumeration)?);
        }
        let extensions = scope.extends.iter().flat_map(|extend| &extend.fields);
        declared.extensions.extend(extensions.map(|field| (join(at, &field.name), field)));
        Ok(indexes)
    }

    fn assign_indexes(&mut self, messages: &[usize], path: &mut Vec<usize>) {
        for (position, &index) in messages.iter().enumerate() {
            path.push(position);
            let indexes = &mut self.messages[index].indexes;
            if *path == [0] {
                indexes.push(0);
            } else {
                for &number in [path.len()].iter().chain(&*path) {
                    put_varint(zigzag(number as i64), indexes);
                }
            }
            self.assign_indexes(&self.messages[index].nested.clone(), path);
            path.pop();
        }
    }

    fn link(&mut self, index: usize, source: &syntax::Message, file: &File) -> Parsed<()> {
        let mut declared: Vec<_> = source.all_fields().collect();
        declared.sort_by_key(|(field, _)| field.number);
        let fields = declared.iter().map(|(field, oneof)| self.field(field, *oneof, file));
        let mut fields = fields.collect::<Parsed<Vec<_>>>()?;
        let message = &mut self.messages[index];
        if let Some([first, second]) = fields.windows(2).find(|f| f[0].number == f[1].number) {
            return Err(SchemaError::invalid(format!(
                "the fields {} and {} of {} have the same number, {}",
                excerpt(&first.name),
                excerpt(&second.name),
                excerpt(&message.name),
                first.number
            )));
        }
        let mut slots = vec![None; source.oneofs.len()];
        for (i, field) in fields.iter_mut().enumerate() {
            if message.by_name.insert(field.name.clone(), i).is_some() {
                return Err(twice("field", &join(&message.name, &field.name)));
            }
            field.slot = field.oneof.map_or(i, |oneof| *slots[oneof].get_or_insert(i));
            if field.label == Some(Label::Required) {
                field.required = Some(message.required.len());
                message.required.push(i);
            }
            if field.shape != Shape::Optional {
                message.defaulted.push(i);
            }
        }
        if message.required.len() > MAX_REQUIRED {
            let name = excerpt(&message.name);
            let sentence = format!("{name} has more than {MAX_REQUIRED} required fields");
            return Err(SchemaError::invalid(sentence));
        }
        for (i, (field, _)) in declared.iter().enumerate() {
            let json_name = option(&field.options, "json_name").map(str::to_owned);
            message
                .by_name
                .entry(json_name.unwrap_or_else(|| camel_case(&field.name)))
                .or_insert(i);
        }
        message.is_entry = source.is_map_entry();
        if message.is_entry && !is_key_and_value(&fields) {
            let name = excerpt(&source.name);
            let sentence = format!("the map entry {name} must have only a key = 1 and a value = 2");
            return Err(SchemaError::invalid(sentence));
        }
        message.oneofs = source.oneofs.iter().map(|oneof| oneof.name.clone()).collect();
        message.fields = fields;
        Ok(())
    }

    fn field(&self, field: &syntax::Field, oneof: Option<usize>, file: &File) -> Parsed<Field> {
        let kind = self.kind_of(field)?;
        let is_group = matches!(field.kind, FieldKind::ExpandedGroup(_));
        let wire_type = match kind {
            Kind::Scalar(scalar) => scalar.wire_type(),
            Kind::Enum(_) => WireType::Varint,
            Kind::Message(_) if is_group => WireType::Group,
            Kind::Message(_) => WireType::Bytes,
        };
        let is_message = matches!(kind, Kind::Message(_));
        let packable = field.label == Some(Label::Repeated)
            && !matches!(wire_type, WireType::Bytes | WireType::Group);
        let shape = match field.label {
            Some(Label::Repeated) => {
                let packed = flag(&field.options, "packed").unwrap_or(file.is_proto3());
                Shape::List { packed: packed && packable }
            }
            None if oneof.is_none() && !is_message => Shape::Implicit,
            _ => Shape::Optional,
        };
        // The text of a descriptor shows a group as a message.
        let may_be_group = is_message && !file.is_proto3();
        let alternative =
            if packable { Some(WireType::Bytes) } else { may_be_group.then_some(WireType::Group) };
        Ok(Field {
            name: field.name.clone(),
            number: field.number as u32,
            kind,
            label: field.label,
            shape,
            oneof,
            slot: 0,
            required: None,
            wire_type,
            alternative,
            decimal: precision_and_scale(field),
        })
    }

    pub(super) fn kind_of(&self, field: &syntax::Field) -> Parsed<Kind> {
        let kind = match &field.kind {
            FieldKind::Named(name) | FieldKind::ExpandedGroup(name) => self.kind_named(name),
            FieldKind::Map { .. } | FieldKind::Group(_) => None,
        };
        let unknown = || format!("the type of the field {} is unknown", excerpt(&field.name));
        kind.ok_or_else(|| SchemaError::invalid(unknown()))
    }

    /// A scalar, or a full name with a leading dot.
    pub(super) fn kind_named(&self, name: &str) -> Option<Kind> {
        match name.strip_prefix('.') {
            Some(full) => self.types.get(full).copied(),
            None => Scalar::named(name).map(Kind::Scalar),
        }
    }

    fn find_maps(&mut self, index: usize) -> Parsed<()> {
        for i in 0..self.messages[index].fields.len() {
            let field = &self.messages[index].fields[i];
            if let Kind::Message(entry) = field.kind
                && self.messages[entry].is_entry
            {
                if !field.is_repeated() {
                    let name = excerpt(&field.name);
                    let sentence = format!("the field {name} is a map entry, and must be repeated");
                    return Err(SchemaError::invalid(sentence));
                }
                self.messages[index].fields[i].shape = Shape::Map(entry);
            }
        }
        Ok(())
    }

    /// The key and the value of a map's entry.
    pub(super) fn entry(&self, entry: usize) -> (&Field, &Field) {
        let fields = &self.messages[entry].fields;
        (&fields[0], &fields[1])
    }

    pub(super) fn type_name(&self, kind: Kind) -> &str {
        match kind {
            Kind::Scalar(scalar) => scalar.name(),
            Kind::Enum(index) => &self.enums[index].name,
            Kind::Message(index) => &self.messages[index].name,
        }
    }

    /// Reads the message indexes: their count and each one as zigzag varints, or 0 for the first message.
    /// Returns the message that they name, and the bytes of its fields.
    #[inline]
    pub(super) fn split(&self, payload: &[u8]) -> Result<(usize, Item), DataError> {
        let mut reader = Reader::new(payload);
        match self.follow_indexes(&mut reader) {
            Some(message) => Ok((message, reader.rest())),
            None => {
                Err(DataError::new("does not begin with the indexes of a message of its schema"))
            }
        }
    }

    fn follow_indexes(&self, reader: &mut Reader<'_>) -> Option<usize> {
        let mut number = || usize::try_from(unzigzag(reader.varint().ok()?)).ok();
        let count = number()?;
        let mut found = *self.roots.get(if count == 0 { 0 } else { number()? })?;
        for _ in 1..count {
            found = *self.messages[found].nested.get(number()?)?;
        }
        Some(found)
    }
}

impl Message {
    /// The name without the package.
    pub(super) fn local_name(&self) -> &str {
        &self.name[self.local_start..]
    }

    /// The index of the field with this number.
    #[inline]
    pub(super) fn position(&self, number: u32) -> Option<usize> {
        // Most messages count their fields from 1, without gaps.
        let guess = (number as usize).wrapping_sub(1);
        if self.fields.get(guess).is_some_and(|field| field.number == number) {
            return Some(guess);
        }
        self.fields.binary_search_by_key(&number, |field| field.number).ok()
    }
}

impl Field {
    pub(super) fn is_repeated(&self) -> bool {
        matches!(self.shape, Shape::List { .. } | Shape::Map(_))
    }
}

impl Enum {
    fn new(name: String, source: &syntax::Enum) -> Parsed<Self> {
        let mut names = HashMap::new();
        let mut numbers = HashMap::new();
        for constant in &source.constants {
            if numbers.insert(constant.name.clone(), constant.number).is_some() {
                return Err(twice("constant", &join(&name, &constant.name)));
            }
            names.entry(constant.number).or_insert_with(|| constant.name.clone());
        }
        Ok(Self { name, names, numbers })
    }
}

fn is_key_and_value(fields: &[Field]) -> bool {
    let [key, value] = fields else { return false };
    (key.number, value.number) == (1, 2)
        && matches!(key.kind, Kind::Scalar(scalar) if scalar.is_key())
        && fields.iter().all(|f| !f.is_repeated() && f.oneof.is_none() && f.required.is_none())
}

fn precision_and_scale(field: &syntax::Field) -> Option<(u32, u32)> {
    let is_meta = |option: &&syntax::Assignment| option.name.ends_with("confluent.field_meta");
    let metas: Vec<_> =
        field.options.iter().filter(is_meta).map(syntax::Assignment::nested_value).collect();
    let parameter = |key: &str| {
        let mut all = metas.iter().filter_map(|meta| meta.get("params")).flat_map(Value::items);
        let found = all.find(|pair| pair.get("key").and_then(Value::as_str) == Some(key))?;
        found.get("value")?.as_str()?.parse::<u32>().ok()
    };
    let (precision, scale) = (parameter("precision")?, parameter("scale")?);
    (precision > 0 && scale <= precision).then_some((precision, scale))
}

fn twice(what: &str, name: &str) -> SchemaError {
    SchemaError::invalid(format!("the {what} {} is defined twice", excerpt(name)))
}
