//! The types of result columns and of parameters, for clients that need them before the first row.

use std::sync::Arc;

use vltava_schemas::Type;

use crate::ast::{Name, TypeName};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::CastType;
use crate::value::{OwnedValue, Value, with_arena};

/// A type of PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are SQL's")]
pub enum ColumnType {
    Boolean,
    SmallInt,
    Integer,
    BigInt,
    Real,
    Double,
    Numeric,
    Text,
    Date,
    Timestamp,
    TimestampTz,
    Interval,
    Jsonb,
    /// Only a parameter has this type. An array in a result is `Jsonb`.
    Array(&'static ColumnType),
}

/// Each type with its name, its OID, and the OID of its arrays.
static TYPES: [(ColumnType, &str, u32, u32); 13] = [
    (ColumnType::Jsonb, "jsonb", 3802, 3807),
    (ColumnType::Boolean, "boolean", 16, 1000),
    (ColumnType::SmallInt, "smallint", 21, 1005),
    (ColumnType::Integer, "integer", 23, 1007),
    (ColumnType::BigInt, "bigint", 20, 1016),
    (ColumnType::Real, "real", 700, 1021),
    (ColumnType::Double, "double precision", 701, 1022),
    (ColumnType::Numeric, "numeric", 1700, 1231),
    (ColumnType::Text, "text", 25, 1009),
    (ColumnType::Date, "date", 1082, 1182),
    (ColumnType::Timestamp, "timestamp without time zone", 1114, 1115),
    (ColumnType::TimestampTz, "timestamp with time zone", 1184, 1185),
    (ColumnType::Interval, "interval", 1186, 1187),
];

impl ColumnType {
    /// All types but the arrays.
    pub fn scalars() -> impl Iterator<Item = Self> {
        TYPES.iter().map(|row| row.0)
    }

    /// An array has the row of `jsonb`, which is what its values are.
    fn row(self) -> &'static (Self, &'static str, u32, u32) {
        TYPES.iter().find(|row| row.0 == self).unwrap_or(&TYPES[0])
    }

    /// Its number in PostgreSQL's catalog.
    pub fn oid(self) -> u32 {
        if let Self::Array(element) = self { element.row().3 } else { self.row().2 }
    }

    /// The inverse of [`Self::oid`].
    pub fn from_oid(oid: u32) -> Option<Self> {
        Self::scalars().flat_map(|ty| [ty, ty.array()]).find(|ty| ty.oid() == oid)
    }

    /// Its name in a cast, which is also the name that PostgreSQL prints. An array is cast to `jsonb`.
    pub fn name(self) -> &'static str {
        self.row().1
    }

    /// Its name in `pg_type`.
    pub fn internal_name(self) -> &'static str {
        match self {
            Self::Boolean => "bool",
            Self::SmallInt => "int2",
            Self::Integer => "int4",
            Self::BigInt => "int8",
            Self::Real => "float4",
            Self::Double => "float8",
            Self::Timestamp => "timestamp",
            Self::TimestampTz => "timestamptz",
            _ => self.name(),
        }
    }

    /// A type for the values of both, if there is one.
    pub(crate) fn wider(self, other: Self) -> Option<Self> {
        let numbers =
            [Self::SmallInt, Self::Integer, Self::BigInt, Self::Numeric, Self::Real, Self::Double];
        if self == other {
            return Some(self);
        }
        let [own, other] = [self, other].map(|ty| numbers.iter().position(|it| *it == ty));
        let wider = numbers[own?.max(other?)];
        Some(if wider == Self::Real { Self::Double } else { wider })
    }

    /// The type of its arrays.
    #[must_use]
    pub fn array(self) -> Self {
        Self::Array(&self.row().0)
    }

    /// The type of a cast's result. `None` if there is no such type.
    pub(crate) fn named(written: &TypeName) -> Option<Self> {
        if let Some(element) = written.element() {
            return Self::named(&element).map(Self::array);
        }
        Some(match CastType::named(written).ok()? {
            CastType::Bool => Self::Boolean,
            CastType::Integer(16) => Self::SmallInt,
            CastType::Integer(32) => Self::Integer,
            CastType::Integer(_) => Self::BigInt,
            CastType::Decimal(_) => match written.name.text.as_str() {
                "decimal" | "numeric" | "dec" => Self::Numeric,
                "real" | "float4" => Self::Real,
                _ => Self::Double,
            },
            CastType::Text(_) => Self::Text,
            CastType::Instant => Self::TimestampTz,
            CastType::Local => Self::Timestamp,
            CastType::Date => Self::Date,
            CastType::Interval => Self::Interval,
            CastType::Json => Self::Jsonb,
        })
    }

    /// The type of a field of a schema.
    pub(crate) fn of_schema(ty: &Type) -> Self {
        match ty {
            Type::Boolean => Self::Boolean,
            Type::Int => Self::Integer,
            Type::Long => Self::BigInt,
            Type::Float => Self::Real,
            Type::Double => Self::Double,
            Type::Decimal { .. } => Self::Numeric,
            Type::Text | Type::Bytes | Type::Time => Self::Text,
            Type::Date => Self::Date,
            Type::Timestamp => Self::TimestampTz,
            Type::Array(_) | Type::Map(_) | Type::Record(_) | Type::Any => Self::Jsonb,
        }
    }
}

/// What is known of the values of a column, and of their parts. It is cheap to clone.
#[derive(Clone, Debug)]
pub enum Shape {
    /// They may have any type.
    Unknown,
    /// NULL, or a parameter without a type. It takes the type of the values beside it.
    Null,
    /// Values of one type.
    Scalar(ColumnType),
    /// Arrays or maps with such elements.
    Collection(Arc<Shape>),
    /// Objects.
    Object {
        /// Their fields, in order.
        fields: Arc<[(String, Shape)]>,
        /// Whether `*` may stand for these fields.
        is_complete: bool,
    },
}

impl Shape {
    pub(crate) fn of_type(ty: ColumnType) -> Self {
        if let ColumnType::Array(element) = ty {
            Self::Scalar(*element).array()
        } else {
            Self::Scalar(ty)
        }
    }

    pub(crate) fn of_schema(ty: &Type) -> Self {
        match ty {
            Type::Any => Self::Unknown,
            Type::Array(element) | Type::Map(element) => Self::of_schema(element).array(),
            Type::Record(columns) => Self::Object {
                fields: columns
                    .iter()
                    .map(|it| (it.name.clone(), Self::of_schema(&it.ty)))
                    .collect(),
                is_complete: !columns.is_empty(),
            },
            _ => Self::Scalar(ColumnType::of_schema(ty)),
        }
    }

    /// The type of a result column with these values.
    pub fn column_type(&self) -> ColumnType {
        match self {
            Self::Null => ColumnType::Text,
            Self::Scalar(ty) => *ty,
            _ => ColumnType::Jsonb,
        }
    }

    pub(crate) fn known_type(&self) -> Option<ColumnType> {
        (!matches!(self, Self::Unknown | Self::Null)).then(|| self.column_type())
    }

    pub(crate) fn array(self) -> Self {
        Self::Collection(Arc::new(self))
    }

    pub(crate) fn element(&self) -> Self {
        if let Self::Collection(element) = self { Self::clone(element) } else { Self::Unknown }
    }

    pub(crate) fn field(&self, name: &str) -> Self {
        let Self::Object { fields, .. } = self else { return self.element() };
        fields.iter().find(|it| it.0 == name).map_or(Self::Unknown, |it| it.1.clone())
    }

    /// The shape of the values of both.
    pub(crate) fn unite(self, other: Self) -> Self {
        match (self, other) {
            (Self::Null, shape) | (shape, Self::Null) => shape,
            (Self::Scalar(one), Self::Scalar(other)) => {
                one.wider(other).map_or(Self::Unknown, Self::Scalar)
            }
            _ => Self::Unknown,
        }
    }
}

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The name that the client sees. Several columns may have the same one.
    pub name: String,
    /// Its member in the JSON object of a row. A row without that member has NULL.
    pub field: String,
    /// Values are not converted to it. The front end must reject one that does not fit.
    pub ty: ColumnType,
}

impl Column {
    /// A column that is named like its field.
    pub fn new(name: &str, ty: ColumnType) -> Self {
        Self { name: name.to_owned(), field: name.to_owned(), ty }
    }
}

/// The value of a parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Argument {
    /// The type of the parameter.
    pub ty: ColumnType,
    /// A text that the cast to `ty` accepts, or `None` for NULL. An array is a JSON array, whose numbers and
    /// booleans have no quotes.
    pub text: Option<String>,
}

impl Argument {
    /// Its value as an element of an array.
    pub fn to_json(&self) -> Result<String, SqlError> {
        let value = self.value()?;
        with_arena(|arena| value.get().to_json(arena).map(str::to_owned)).map_err(|failure| {
            SqlError::new(Span::default(), failure, "send a smaller value")
                .with_state(SqlState::ProgramLimitExceeded)
        })
    }

    /// Casts the text to the type.
    pub(crate) fn value(&self) -> Result<OwnedValue, SqlError> {
        let Some(text) = &self.text else { return Ok(OwnedValue::new(Value::Null)) };
        let name = Name { text: self.ty.name().to_owned(), span: Span::default() };
        let to = CastType::named(&TypeName { name, args: Vec::new() })?;
        let value =
            with_arena(|arena| to.cast(Value::Text(text), false, arena).map(OwnedValue::new));
        value.map_err(|failure| {
            SqlError::new(
                Span::default(),
                format!("invalid parameter: {failure}"),
                "correct its value",
            )
            .with_state(failure.state())
        })
    }
}
