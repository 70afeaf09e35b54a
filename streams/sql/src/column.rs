//! The types of result columns and of parameters, for clients that need them before the first row.

use std::sync::Arc;

use vltava_schemas::Type;

use crate::ast::{Name, TypeName};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Cast, CastType};
use crate::value::{OwnedValue, Value, with_arena};

const INT2VECTOR_OID: u32 = 22;
const NAME_ARRAY_OID: u32 = 1003;
const VARCHAR_OID: u32 = 1043;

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
    Uuid,
    /// It has one dimension. An array of JSON is `Jsonb`, and so is each array in a result before dialect 3.
    Array(&'static ColumnType),
}

/// A type with its name, the name of its arrays, its OID, and the OID of its arrays.
type Row = (ColumnType, &'static str, &'static str, u32, u32);

#[rustfmt::skip]
static TYPES: [Row; 14] = [
    (ColumnType::Jsonb, "jsonb", "jsonb[]", 3802, 3807),
    (ColumnType::Boolean, "boolean", "boolean[]", 16, 1000),
    (ColumnType::SmallInt, "smallint", "smallint[]", 21, 1005),
    (ColumnType::Integer, "integer", "integer[]", 23, 1007),
    (ColumnType::BigInt, "bigint", "bigint[]", 20, 1016),
    (ColumnType::Real, "real", "real[]", 700, 1021),
    (ColumnType::Double, "double precision", "double precision[]", 701, 1022),
    (ColumnType::Numeric, "numeric", "numeric[]", 1700, 1231),
    (ColumnType::Text, "text", "text[]", 25, 1009),
    (ColumnType::Date, "date", "date[]", 1082, 1182),
    (ColumnType::Timestamp, "timestamp without time zone", "timestamp without time zone[]", 1114, 1115),
    (ColumnType::TimestampTz, "timestamp with time zone", "timestamp with time zone[]", 1184, 1185),
    (ColumnType::Interval, "interval", "interval[]", 1186, 1187),
    (ColumnType::Uuid, "uuid", "uuid[]", 2950, 2951),
];

impl ColumnType {
    /// All types but the arrays.
    pub fn scalars() -> impl Iterator<Item = Self> {
        TYPES.iter().map(|row| row.0)
    }

    /// An array has the row of its elements.
    fn row(self) -> &'static Row {
        TYPES.iter().find(|row| row.0 == self.element()).unwrap_or(&TYPES[0])
    }

    /// The type of the elements of an array, or else the type itself.
    #[must_use]
    pub fn element(self) -> Self {
        if let Self::Array(element) = self { *element } else { self }
    }

    pub(crate) fn is_integer(self) -> bool {
        matches!(self, Self::SmallInt | Self::Integer | Self::BigInt)
    }

    pub(crate) fn is_number(self) -> bool {
        self.is_integer() || matches!(self, Self::Numeric | Self::Real | Self::Double)
    }

    /// Whether it is a date or a timestamp.
    pub(crate) fn is_time(self) -> bool {
        matches!(self, Self::Date | Self::Timestamp | Self::TimestampTz)
    }

    /// Its number in PostgreSQL's catalog.
    pub fn oid(self) -> u32 {
        if let Self::Array(_) = self { self.row().4 } else { self.row().3 }
    }

    /// The inverse of [`Self::oid`].
    pub fn from_oid(oid: u32) -> Option<Self> {
        Self::scalars().flat_map(|ty| [ty, ty.array()]).find(|ty| ty.oid() == oid)
    }

    /// Its name in a cast, which is also the name that PostgreSQL prints.
    pub fn name(self) -> &'static str {
        if let Self::Array(_) = self { self.row().2 } else { self.row().1 }
    }

    /// Its name, as if it were written at a place.
    pub(crate) fn written(self, span: Span) -> TypeName {
        TypeName { name: Name { text: self.name().to_owned(), span }, args: Vec::new() }
    }

    /// The cast to it.
    pub(crate) fn cast(self) -> Cast {
        Cast::named(&self.written(Span::default())).expect("each type has a cast")
    }

    /// Its name in `pg_type`, or that of its elements.
    pub fn internal_name(self) -> &'static str {
        match self.element() {
            Self::Boolean => "bool",
            Self::SmallInt => "int2",
            Self::Integer => "int4",
            Self::BigInt => "int8",
            Self::Real => "float4",
            Self::Double => "float8",
            Self::Timestamp => "timestamp",
            Self::TimestampTz => "timestamptz",
            other => other.name(),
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

    /// The type to which PostgreSQL casts both, if there is one.
    pub(crate) fn common(self, other: Self) -> Option<Self> {
        match (self, other) {
            (Self::Array(own), Self::Array(other)) => own.common(*other).map(Self::array),
            (Self::Real, ty) | (ty, Self::Real) if ty.is_number() && ty != Self::Double => {
                Some(Self::Real)
            }
            (Self::Date, ty) | (ty, Self::Date) if ty.is_time() => Some(ty),
            _ if self != other && self.is_time() && other.is_time() => Some(Self::TimestampTz),
            _ => self.wider(other),
        }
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
            CastType::Uuid => Self::Uuid,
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
    /// They may have any type of JSON.
    Unknown,
    /// They may also be times, because they are computed from such values.
    Uncertain,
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
        (!matches!(self, Self::Unknown | Self::Uncertain | Self::Null)).then(|| self.column_type())
    }

    pub(crate) fn scalar(&self) -> Option<ColumnType> {
        if let Self::Scalar(ty) = self { Some(*ty) } else { None }
    }

    /// Whether a value may be a date, a timestamp or an interval.
    pub(crate) fn may_be_time(&self) -> bool {
        let is_time = |ty: ColumnType| ty.is_time() || ty == ColumnType::Interval;
        matches!(self, Self::Uncertain) || self.scalar().is_some_and(is_time)
    }

    pub(crate) fn array(self) -> Self {
        Self::Collection(Arc::new(self))
    }

    pub(crate) fn element(&self) -> Self {
        match self {
            Self::Collection(element) => Self::clone(element),
            Self::Scalar(ColumnType::Array(element)) => Self::Scalar(**element),
            _ => Self::Unknown,
        }
    }

    pub(crate) fn field(&self, name: &str) -> Self {
        let Self::Object { fields, .. } = self else { return self.element() };
        fields.iter().find(|it| it.0 == name).map_or(Self::Unknown, |it| it.1.clone())
    }

    /// An estimate of its memory, in bytes.
    pub fn bytes(&self) -> usize {
        let parts = match self {
            Self::Collection(element) => element.bytes(),
            Self::Object { fields, .. } => {
                fields.iter().map(|(name, it)| size_of::<String>() + name.len() + it.bytes()).sum()
            }
            _ => 0,
        };
        size_of::<Self>() + parts
    }

    /// The shape of the values of both.
    pub(crate) fn unite(self, other: Self) -> Self {
        let open =
            if self.may_be_time() || other.may_be_time() { Self::Uncertain } else { Self::Unknown };
        match (self, other) {
            (Self::Null, shape) | (shape, Self::Null) => shape,
            (Self::Scalar(one), Self::Scalar(other)) => one.wider(other).map_or(open, Self::Scalar),
            _ => open,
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
    /// What else is known of its values.
    pub modifier: Modifier,
}

/// What a client learns of a column in addition to its type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are SQL's")]
pub enum Modifier {
    #[default]
    None,
    /// Of a `numeric(precision, scale)`.
    Digits { precision: u32, scale: u32 },
    /// The text is a `varchar`, with its greatest length if it has one.
    Varying(Option<u32>),
    /// The text is a `time`. Clients do not learn that.
    Clock,
    /// The array is an `int2vector` of the catalog.
    Vector,
    /// The array is a `name[]` of the catalog.
    Names,
}

impl Modifier {
    /// The modifier of a type as it is written.
    pub(crate) fn of(written: &TypeName) -> Self {
        match (written.name.text.as_str(), &written.args[..]) {
            ("decimal" | "numeric" | "dec", &[precision, ref scale @ ..]) => {
                Self::Digits { precision, scale: scale.first().copied().unwrap_or(0) }
            }
            ("varchar" | "character varying", length) => Self::Varying(length.first().copied()),
            ("time", _) => Self::Clock,
            _ => Self::None,
        }
    }

    /// Removes it unless it belongs to this type. Only a dialect with typed values has `varchar`.
    pub(crate) fn fitting(self, ty: ColumnType, has_typed_values: bool) -> Self {
        match (self, ty, has_typed_values) {
            (Self::Digits { .. }, ColumnType::Numeric, _)
            | (Self::Varying(_), ColumnType::Text, true) => self,
            _ => Self::None,
        }
    }

    /// The modifier of a union of columns with both.
    pub(crate) fn common(self, other: Self) -> Self {
        match (self, other) {
            _ if self == other => self,
            (Self::Varying(_), Self::Varying(_)) => Self::Varying(None),
            _ => Self::None,
        }
    }

    /// Its number in PostgreSQL's catalog and protocol.
    pub fn number(self) -> i32 {
        match self {
            Self::Digits { precision, scale } => ((precision << 16) + scale + 4) as i32,
            Self::Varying(Some(length)) => length.saturating_add(4).try_into().unwrap_or(i32::MAX),
            Self::None | Self::Varying(None) | Self::Clock | Self::Vector | Self::Names => -1,
        }
    }
}

impl Column {
    /// A column that is named like its field.
    pub fn new(name: &str, ty: ColumnType) -> Self {
        Self { name: name.to_owned(), field: name.to_owned(), ty, modifier: Modifier::None }
    }

    /// The number of its type in PostgreSQL's catalog.
    pub fn type_oid(&self) -> u32 {
        match self.modifier {
            Modifier::Varying(_) => VARCHAR_OID,
            Modifier::Vector => INT2VECTOR_OID,
            Modifier::Names => NAME_ARRAY_OID,
            Modifier::None | Modifier::Digits { .. } | Modifier::Clock => self.ty.oid(),
        }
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
        let to =
            if let ColumnType::Array(_) = self.ty { ColumnType::Jsonb } else { self.ty }.cast();
        let value =
            with_arena(|arena| to.apply(Value::Text(text), false, arena).map(OwnedValue::new));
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
