//! Generates the values of a type, by answering the questions of its `Deserialize`.
//!
//! The first value is *complete*: each option is set, each list and map has one element, and each enum has
//! its first variant. Every other variant gets a value of its own, which is complete inside that variant and
//! as empty as possible around it.
//!
//! `values.txt`, next to the samples, has what `Deserialize` does not reveal. A line `TYPE JSON` is a variant
//! of a type that serde buffers, such as one with `flatten`. The lines `* JSON` are tried in order for a
//! text, until its type accepts one.

use std::any::type_name;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::LazyLock;

use serde::Deserializer;
use serde::de::value::{MapDeserializer, SeqDeserializer, StrDeserializer};
use serde::de::{
    DeserializeSeed, EnumAccess, Error as _, IntoDeserializer, VariantAccess, Visitor,
};
use serde_json::{Error, Result};

static VALUES: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string(crate::releases().join("values.txt")).expect("the values can be read")
});

/// The field of the tests' own cluster version, which no release writes.
const NEXT: &str = "next_version";

/// The names of the fields, elements and variants that lead to a value, each followed by a dot.
type Path = String;

/// What the generators of one type share.
#[derive(Default)]
struct Search {
    /// The path of the variant that the current value is for; empty for the first value.
    target: RefCell<Path>,
    targets: RefCell<VecDeque<Path>>,
    /// The enums whose variants are in `targets`, or were.
    enums: RefCell<BTreeSet<&'static str>>,
    /// How many texts were rejected at each path.
    rejected: RefCell<BTreeMap<Path, usize>>,
    /// The path of the last text, which is the likely cause of an error.
    last_text: Cell<Option<Path>>,
}

/// Generates the value at one path.
pub(crate) struct Generator<'a> {
    search: &'a Search,
    path: Path,
    /// The structs and enums around the value.
    outer: Vec<&'static str>,
    /// One of them contains itself.
    is_recursive: bool,
}

/// All values that `encode` makes of a generator. Each has the path of its variant, with a leading dot.
pub(crate) fn values(
    encode: &dyn Fn(Generator<'_>) -> Result<String>,
) -> Vec<(String, Result<String>)> {
    let search = Search::default();
    let mut values = Vec::new();
    loop {
        let path = Path::new();
        let outer = Vec::new();
        let json = encode(Generator { search: &search, path, outer, is_recursive: false });
        if let (Err(_), Some(path)) = (&json, search.last_text.take()) {
            let mut rejected = search.rejected.borrow_mut();
            let count = rejected.entry(path).or_default();
            if *count + 1 < listed("*").len() {
                *count += 1;
                continue;
            }
        }
        let name = format!(".{}", search.target.borrow());
        values.push((name.trim_end_matches('.').to_owned(), json));
        let Some(next) = search.targets.borrow_mut().pop_front() else { return values };
        search.target.replace(next);
    }
}

/// The values of a type in `values.txt`.
fn listed(name: &str) -> Vec<&'static str> {
    VALUES.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).collect()
}

fn parser(json: &'static str) -> serde_json::Deserializer<serde_json::de::StrRead<'static>> {
    serde_json::Deserializer::from_str(json)
}

impl Generator<'_> {
    fn child(&self, name: impl std::fmt::Display) -> Self {
        Self { path: format!("{}{name}.", self.path), outer: self.outer.clone(), ..*self }
    }

    fn enter<T>(mut self) -> Self {
        self.is_recursive |= self.outer.contains(&type_name::<T>());
        self.outer.push(type_name::<T>());
        self
    }

    fn is_complete(&self) -> bool {
        !self.is_recursive && self.path.starts_with(&*self.search.target.borrow())
    }

    /// Whether an option, a list or a map has an element.
    fn is_filled(&self) -> bool {
        self.is_complete() || self.search.target.borrow().starts_with(&self.path)
    }

    /// Chooses one of the variants of `T`. The others become targets, unless they already were elsewhere.
    fn choose<T>(&self, variants: &[&str]) -> usize {
        let paths: Vec<_> = variants.iter().map(|variant| self.child(variant).path).collect();
        if self.is_complete() && self.search.enums.borrow_mut().insert(type_name::<T>()) {
            self.search.targets.borrow_mut().extend(paths.iter().skip(1).cloned());
        }
        let target = self.search.target.borrow();
        paths.iter().position(|path| target.starts_with(path)).unwrap_or(0)
    }

    /// A value of `T` from `values.txt`, if it has one.
    fn listed<T>(&self) -> Option<&'static str> {
        let values = listed(type_name::<T>());
        let numbers: Vec<_> = (0..values.len()).map(|number| number.to_string()).collect();
        let numbers: Vec<_> = numbers.iter().map(String::as_str).collect();
        (!values.is_empty()).then(|| values[self.choose::<T>(&numbers)])
    }

    fn text(&self) -> &'static str {
        self.search.last_text.set(Some(self.path.clone()));
        listed("*")[self.search.rejected.borrow().get(&self.path).copied().unwrap_or(0)]
    }
}

impl IntoDeserializer<'static, Error> for Generator<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Methods that all have the same body.
macro_rules! methods {
    ($($method:ident)*, $generator:pat, $visitor:ident => $body:expr) => {$(
        fn $method<V: Visitor<'static>>(self, $visitor: V) -> Result<V::Value> {
            let $generator = self;
            $body
        }
    )*};
}

impl Deserializer<'static> for Generator<'_> {
    type Error = Error;

    methods!(deserialize_bool, _, to => to.visit_bool(true));
    methods!(deserialize_char, _, to => to.visit_char('c'));
    methods!(deserialize_f32 deserialize_f64, _, to => to.visit_f64(0.5));
    methods!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64, _, to => to.visit_i64(1));
    methods!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64, _, to => to.visit_u64(2));
    methods!(deserialize_i128 deserialize_u128, _, to => to.visit_u64(3));
    methods!(deserialize_bytes deserialize_byte_buf, _, to => to.visit_bytes(b"b"));
    methods!(deserialize_unit deserialize_ignored_any, _, to => to.visit_unit());
    methods!(deserialize_str deserialize_string deserialize_identifier, it, to => it.deserialize_any(to));

    fn deserialize_any<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value> {
        let json = self.listed::<V::Value>().unwrap_or_else(|| self.text());
        let at =
            |error| Error::custom(format!("{}{}: {error}", self.path, type_name::<V::Value>()));
        parser(json).deserialize_any(visitor).map_err(at)
    }

    fn deserialize_option<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value> {
        if self.is_filled() { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_seq<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value> {
        let length = self.is_filled().into();
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_tuple<V: Visitor<'static>>(self, length: usize, visitor: V) -> Result<V::Value> {
        let elements: Vec<_> = (0..length).map(|at| self.child(at)).collect();
        visitor.visit_seq(SeqDeserializer::new(elements.into_iter()))
    }

    fn deserialize_map<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value> {
        if let Some(json) = self.listed::<V::Value>() {
            return parser(json).deserialize_map(visitor);
        }
        let name = type_name::<V::Value>();
        if name.starts_with("vltava") {
            return Err(Error::custom(format!("values.txt lacks {name}")));
        }
        let entry = self.is_filled().then(|| (self.child("key"), self.child("value")));
        visitor.visit_map(MapDeserializer::new(entry.into_iter()))
    }

    fn deserialize_struct<V: Visitor<'static>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        if let Some(json) = self.listed::<V::Value>() {
            return parser(json).deserialize_map(visitor);
        }
        let inner = self.enter::<V>();
        let fields = fields.iter().filter(|field| **field != NEXT);
        let entries: Vec<_> = fields.map(|field| (*field, inner.child(field))).collect();
        visitor.visit_map(MapDeserializer::new(entries.into_iter()))
    }

    fn deserialize_enum<V: Visitor<'static>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let inner = self.enter::<V>();
        let name = variants[inner.choose::<V::Value>(variants)];
        visitor.visit_enum(Variant(name, inner.child(name)))
    }

    fn deserialize_newtype_struct<V: Visitor<'static>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        if name.ends_with("::RawValue") {
            return parser("{}").deserialize_newtype_struct(name, visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_unit_struct<V: Visitor<'static>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_tuple_struct<V: Visitor<'static>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_tuple(length, visitor)
    }
}

/// The name of a variant, and the generator of its content.
struct Variant<'a>(&'static str, Generator<'a>);

impl EnumAccess<'static> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.0))?, self))
    }
}

impl VariantAccess<'static> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.1)
    }

    fn tuple_variant<V: Visitor<'static>>(self, length: usize, visitor: V) -> Result<V::Value> {
        self.1.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'static>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.1.deserialize_struct("", fields, visitor)
    }
}
