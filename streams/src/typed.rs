//! Records as the user's own types.

use std::fmt;
use std::marker::PhantomData;

use serde::Deserializer;
use serde::de::{DeserializeOwned, Error, Visitor};

use crate::format::json::Json;
use crate::format::{Borrowed, Format, Malformed, json};

/// See [`typed`].
pub struct Typed<T>(PhantomData<fn() -> T>);

/// JSON that must be a valid `T`. A closure gets the value with [`Parsed::get`].
///
/// The text is decoded once to validate it, and again for each `get`. Where speed matters, use
/// [`json`](crate::json()) and read single fields.
pub fn typed<T: DeserializeOwned + 'static>() -> Typed<T> {
    Typed(PhantomData)
}

/// A value of [`typed`] JSON.
pub struct Parsed<'a, T> {
    json: Json<'a>,
    of: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Parsed<'_, T> {
    /// The value.
    pub fn get(self) -> T {
        self.json.parse().expect("it was checked")
    }
}

impl<'a, T> Parsed<'a, T> {
    /// The original JSON.
    pub fn json(self) -> Json<'a> {
        self.json
    }
}

impl<T: DeserializeOwned + 'static> Format for Typed<T> {
    type View<'a> = Parsed<'a, T>;

    const NAME: &'static str = "json";

    /// Contains the names of the fields, but not the type's name or module.
    fn shape(self) -> String {
        let mut fields = fields_of::<T>().to_vec();
        fields.sort_unstable();
        if fields.is_empty() { "json".to_owned() } else { format!("json{{{}}}", fields.join(",")) }
    }

    fn view(self, bytes: Option<&[u8]>) -> Result<Parsed<'_, T>, Malformed> {
        let json = json().view(bytes)?;
        json.parse::<T>()?;
        Ok(Parsed { json, of: PhantomData })
    }

    fn shorten<'short, 'long: 'short>(view: Self::View<'long>) -> Self::View<'short> {
        view
    }
}

impl<T: DeserializeOwned + 'static> Borrowed for Typed<T> {
    fn bytes(view: Self::View<'_>) -> Option<&[u8]> {
        Some(view.json.text().as_bytes())
    }
}

/// The fields that a type requests when it is deserialized, if it is a struct.
fn fields_of<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut fields: &'static [&'static str] = &[];
    // There is no input: the type only requests its fields.
    T::deserialize(FieldCollector(&mut fields)).err();
    fields
}

struct FieldCollector<'f>(&'f mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldCollector<'_> {
    type Error = serde::de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(Self::Error::custom("there is no value"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

// Written by hand, because the derived implementations would require the same traits of `T`.
impl<T> Clone for Typed<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Typed<T> {}

impl<T> fmt::Debug for Typed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Typed")
    }
}

impl<T> Clone for Parsed<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Parsed<'_, T> {}

impl<T> fmt::Debug for Parsed<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Parsed").field(&self.json).finish()
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize)]
    #[allow(dead_code)] // Only their names are used.
    struct Total {
        sum: i64,
        #[serde(default)]
        count: i64,
    }

    #[derive(Deserialize)]
    #[allow(dead_code)]
    struct Wrapped(Total);

    #[test]
    fn a_shape_has_the_fields_and_no_other_name() {
        assert_eq!(typed::<Total>().shape(), "json{count,sum}");
        assert_eq!(typed::<Wrapped>().shape(), "json{count,sum}");
        assert_eq!(typed::<Vec<Total>>().shape(), "json");
    }
}
