//! The syntax tree of a `.proto` file. It keeps what the canonical text shows, and no comments.

/// The highest number of a field, which `max` stands for in a range.
pub(super) const MAX_FIELD_NUMBER: i32 = (1 << 29) - 1;

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    /// `None` means proto2.
    pub syntax: Option<Syntax>,
    pub package: String,
    pub imports: Vec<String>,
    pub public_imports: Vec<String>,
    pub options: Vec<Assignment>,
    pub scope: Scope,
    pub services: Vec<Service>,
    /// Whether the body of a group has other statements than fields.
    pub has_extended_groups: bool,
}

impl File {
    pub(super) fn is_proto3(&self) -> bool {
        self.syntax == Some(Syntax::Proto3)
    }

    pub(super) fn all_imports(&self) -> impl Iterator<Item = &String> {
        self.imports.iter().chain(&self.public_imports)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    Proto2,
    Proto3,
}

impl Syntax {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Proto2 => "proto2",
            Self::Proto3 => "proto3",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Proto2, Self::Proto3].into_iter().find(|syntax| syntax.name() == name)
    }
}

/// What both a file and a message can declare.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope {
    pub messages: Vec<Message>,
    pub enums: Vec<Enum>,
    pub extends: Vec<Extend>,
}

impl Scope {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.enums.is_empty() && self.extends.is_empty()
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Message {
    pub name: String,
    /// One list for each `reserved` statement.
    pub reserved: Vec<Vec<Range>>,
    pub options: Vec<Assignment>,
    /// Those that are in no `oneof`.
    pub fields: Vec<Field>,
    pub oneofs: Vec<Oneof>,
    pub extensions: Vec<Extensions>,
    pub scope: Scope,
    /// Not declared as a message, but implied by a map or a group. Message indexes do not count it.
    pub implied: bool,
}

impl Message {
    /// Whether this is the entry of a map, spelled out as descriptors have it.
    pub(super) fn is_map_entry(&self) -> bool {
        flag(&self.options, "map_entry") == Some(true)
    }

    /// All fields, each with the index of its `oneof`.
    pub(super) fn all_fields(&self) -> impl Iterator<Item = (&Field, Option<usize>)> {
        let oneofs = self.oneofs.iter().enumerate();
        let members = oneofs.flat_map(|(i, oneof)| oneof.fields.iter().map(move |f| (f, Some(i))));
        self.fields.iter().map(|field| (field, None)).chain(members)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Field {
    pub label: Option<Label>,
    pub kind: FieldKind,
    pub name: String,
    pub number: i32,
    /// `default` and `json_name` are last, in this order.
    pub options: Vec<Assignment>,
}

#[derive(Clone, Debug)]
pub(super) enum FieldKind {
    /// A scalar type, a message or an enum, as it is written.
    Named(String),
    Map {
        key: String,
        value: String,
    },
    /// The body of a group is a message with the name of the field.
    Group(Box<Message>),
    /// A group whose fields have become the message with this name.
    ExpandedGroup(String),
}

/// The values are those of `FieldDescriptorProto.Label`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Label {
    Optional = 1,
    Required = 2,
    Repeated = 3,
}

impl Label {
    pub(super) const ALL: [Self; 3] = [Self::Optional, Self::Required, Self::Repeated];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Optional => "optional",
            Self::Required => "required",
            Self::Repeated => "repeated",
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Oneof {
    pub name: String,
    pub options: Vec<Assignment>,
    pub fields: Vec<Field>,
}

/// An item of `reserved` or `extensions`. The order is that of the normalized text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Range {
    /// The first number, and the last one if it is written.
    Numbers(i32, Option<i32>),
    Name(String),
}

#[derive(Clone, Debug)]
pub(super) struct Extensions {
    pub ranges: Vec<Range>,
    pub options: Vec<Assignment>,
}

#[derive(Clone, Debug)]
pub(super) struct Extend {
    pub message: String,
    pub fields: Vec<Field>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Enum {
    pub name: String,
    pub reserved: Vec<Vec<Range>>,
    pub options: Vec<Assignment>,
    pub constants: Vec<Constant>,
}

#[derive(Clone, Debug)]
pub(super) struct Constant {
    pub name: String,
    pub number: i32,
    pub options: Vec<Assignment>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Service {
    pub name: String,
    pub options: Vec<Assignment>,
    pub methods: Vec<Method>,
}

#[derive(Clone, Debug)]
pub(super) struct Method {
    pub name: String,
    /// The request and the response: a type, and whether it is a stream.
    pub messages: [(String, bool); 2],
    pub options: Vec<Assignment>,
}

/// An option: `name = value`, or `(name).path = value` for a custom one.
#[derive(Clone, Debug)]
pub(super) struct Assignment {
    pub name: String,
    pub custom: bool,
    pub path: Vec<String>,
    pub value: Value,
}

impl Assignment {
    pub(super) fn standard(name: &str, value: Value) -> Self {
        Self { name: name.to_owned(), custom: false, path: Vec::new(), value }
    }

    /// Roughly the bytes that it takes.
    pub(super) fn size(&self) -> usize {
        self.name.len() + self.nested_value().size()
    }

    /// The value, with one map around it for each step of the path.
    pub(super) fn nested_value(&self) -> Value {
        let wrap = |value, step: &String| Value::Map(vec![(step.clone(), value)]);
        self.path.iter().rev().fold(self.value.clone(), wrap)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Value {
    Text(String),
    /// A number, a boolean or the name of a constant, as it is written.
    Word(String),
    Map(Vec<(String, Value)>),
    List(Vec<Value>),
}

impl Value {
    /// The items of a list, or this value alone: a repeated field can be written in both ways.
    pub(super) fn items(&self) -> &[Value] {
        match self {
            Self::List(items) => items,
            single => std::slice::from_ref(single),
        }
    }

    fn size(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(text) | Self::Word(text) => text.len(),
                Self::Map(entries) => entries.iter().map(|(key, v)| key.len() + v.size()).sum(),
                Self::List(items) => items.iter().map(Self::size).sum(),
            }
    }

    pub(super) fn into_items(self) -> Vec<Value> {
        match self {
            Self::List(items) => items,
            single => vec![single],
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        let Self::Map(entries) = self else { return None };
        entries.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::Word(text) => Some(text),
            Self::Map(_) | Self::List(_) => None,
        }
    }
}

/// The value of a standard option.
pub(super) fn option<'a>(options: &'a [Assignment], name: &str) -> Option<&'a str> {
    options.iter().rfind(|option| !option.custom && option.name == name)?.value.as_str()
}

pub(super) fn flag(options: &[Assignment], name: &str) -> Option<bool> {
    option(options, name)?.parse().ok()
}

/// A decimal, hexadecimal or octal integer.
pub(super) fn integer(word: &str) -> Option<i128> {
    let (sign, digits) = word.strip_prefix('-').map_or((1, word), |digits| (-1, digits));
    let (radix, digits) = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &digits[2..]),
        [b'0', _, ..] => (8, digits),
        _ => (10, digits),
    };
    Some(sign * i128::from(u64::from_str_radix(digits, radix).ok()?))
}

pub(super) fn is_identifier(word: &str) -> bool {
    word.starts_with(|c: char| !c.is_ascii_digit())
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Groups values by their keys, in the order in which the keys first appear.
pub(super) fn group_by_key<T>(pairs: Vec<(String, T)>) -> Vec<(String, Vec<T>)> {
    let mut positions = std::collections::HashMap::new();
    let mut groups: Vec<(String, Vec<T>)> = Vec::new();
    for (key, value) in pairs {
        let position = *positions.entry(key.clone()).or_insert(groups.len());
        if position == groups.len() {
            groups.push((key, Vec::new()));
        }
        groups[position].1.push(value);
    }
    groups
}

/// The name of a field in Protobuf's own JSON, unless it has a `json_name`.
pub(super) fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| name + &capitalize(word))
}

/// `name` is ASCII.
pub(super) fn capitalize(name: &str) -> String {
    let (first, rest) = name.split_at(name.len().min(1));
    first.to_ascii_uppercase() + rest
}

/// The full name of `name` in a package or message.
pub(super) fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") }
}
